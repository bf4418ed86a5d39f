// `importKey`, `exportKey`, `encrypt` and `decrypt` of Web Crypto for AES-GCM, which the node computes.

import { base64url, checkJwk, copy, invalidKey, member, unsupported, view } from './encoding.ts';
import * as host from './host.ts';
import type { ImportArguments } from './key.ts';
import { SecretKey } from './secret-key.ts';

/** Libraries often ask for all four, although this SDK cannot wrap keys. */
const USAGES = ['encrypt', 'decrypt', 'wrapKey', 'unwrapKey'];
const IV_BYTES = 12;
const TAG_BITS = 128;

const joseName = (secret: Uint8Array): string => `A${8 * secret.length}GCM`;

function readSecret([format, data, , extractable, usages]: ImportArguments): Uint8Array {
  if (format === 'raw') return checkLength(copy(data));
  if (format !== 'jwk') throw unsupported(`unsupported format ${format} for an AES-GCM key: use raw or jwk`);
  const jwk = data as JsonWebKey;
  const secret = checkLength(member(jwk, 'k'));
  for (const usage of usages) checkJwk(jwk, usage, 'oct', undefined, [joseName(secret)]);
  if (extractable && jwk.ext === false) throw invalidKey('"ext" forbids an extractable key');
  return secret;
}

function checkLength(secret: Uint8Array): Uint8Array {
  if (secret.length === 24) throw unsupported('unsupported AES-GCM key of 192 bits: use 128 or 256');
  if (secret.length !== 16 && secret.length !== 32) throw invalidKey(`it has ${secret.length} bytes: expected 16 or 32`);
  return secret;
}

/** Returns the nonce and the additional data. */
function readParameters({ iv, additionalData, tagLength = TAG_BITS }: AesGcmParams): [Uint8Array, Uint8Array] {
  const nonce = view(iv);
  if (nonce.length !== IV_BYTES) throw unsupported(`unsupported AES-GCM iv of ${nonce.length} bytes: use ${IV_BYTES}`);
  if (tagLength !== TAG_BITS) throw unsupported(`unsupported AES-GCM tagLength of ${tagLength}: use ${TAG_BITS}`);
  return [nonce, additionalData === undefined ? new Uint8Array() : view(additionalData)];
}

export class AesKey extends SecretKey<AesKeyAlgorithm> {
  readonly #secret: Uint8Array;

  constructor(args: ImportArguments) {
    const [, , , extractable, usages] = args;
    const secret = readSecret(args);
    super({ name: 'AES-GCM', length: 8 * secret.length }, extractable, usages, USAGES);
    this.#secret = secret;
  }

  encrypt(parameters: AesGcmParams, data: unknown): ArrayBufferLike {
    this.checkUsage('encrypt');
    const [nonce, aad] = readParameters(parameters);
    return host.encrypt(joseName(this.#secret), this.#secret, nonce, aad, view(data));
  }

  decrypt(parameters: AesGcmParams, data: unknown): ArrayBufferLike {
    this.checkUsage('decrypt');
    const [nonce, aad] = readParameters(parameters);
    const plaintext = host.decrypt(joseName(this.#secret), this.#secret, nonce, aad, view(data));
    if (!plaintext) throw new DOMException('the data is not authentic', 'OperationError');
    return plaintext;
  }

  export(format: unknown): JsonWebKey | ArrayBufferLike {
    if (!this.extractable) throw new DOMException('the key is not extractable', 'InvalidAccessError');
    if (format === 'raw') return this.#secret.slice().buffer;
    if (format !== 'jwk') throw unsupported(`cannot export an AES-GCM key as ${format}: use raw or jwk`);
    return { kty: 'oct', alg: joseName(this.#secret), k: base64url(this.#secret), key_ops: [...this.usages], ext: true };
  }
}
