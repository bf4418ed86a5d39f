// `importKey`, `deriveBits` and `deriveKey` of Web Crypto for HKDF (RFC 5869), on the node's HMAC.

import { type Named, concat, copy, hashName, nameOf, named, unsupported, view } from './encoding.ts';
import * as host from './host.ts';
import type { ImportArguments } from './key.ts';
import { SecretKey } from './secret-key.ts';

/** Each block of the output is numbered with one byte (RFC 5869, section 2.3). */
const MAX_BLOCKS = 255;

const hmac = (hash: string, key: Uint8Array, data: Uint8Array): Uint8Array => new Uint8Array(host.hmac(hash, key, data));

export class HkdfKey extends SecretKey<KeyAlgorithm> {
  readonly #secret: Uint8Array;

  constructor([format, data, , extractable, usages]: ImportArguments) {
    if (format !== 'raw') throw unsupported(`unsupported format ${format} for an HKDF key: use raw`);
    if (extractable) throw new DOMException('an HKDF key cannot be extractable', 'SyntaxError');
    super({ name: 'HKDF' }, false, usages, ['deriveBits', 'deriveKey']);
    this.#secret = copy(data);
  }

  derive(usage: 'deriveBits' | 'deriveKey', { hash, salt, info }: HkdfParams, bits: unknown): Uint8Array {
    this.checkUsage(usage);
    if (!host.hasHost()) throw new Error('cannot derive a key at build time: do it in a hook');
    const name = hashName(hash);
    const maxBits = MAX_BLOCKS * Number(name.slice(-3));
    if (typeof bits !== 'number' || bits < 0 || bits > maxBits || bits % 8 !== 0) {
      throw new DOMException(`cannot derive ${bits} bits: expected a multiple of 8, up to ${maxBits}`, 'OperationError');
    }
    const key = hmac(name, view(salt), this.#secret);
    const output = new Uint8Array(bits / 8);
    let block: Uint8Array = new Uint8Array();
    for (let at = 0, number = 1; at < output.length; at += block.length, number++) {
      block = hmac(name, key, concat(block, view(info), Uint8Array.of(number)));
      output.set(block.subarray(0, output.length - at), at);
    }
    return output;
  }
}

/** Returns the size of the key that `deriveKey` makes for an algorithm. */
export function derivedKeyBits(algorithm: unknown): number | undefined {
  const name = nameOf(algorithm);
  if (name !== 'AES-GCM' && name !== 'HMAC') throw unsupported(`cannot derive a key for ${name}: use AES-GCM or HMAC`);
  const { hash, length } = named(algorithm as Named) as Named & { length?: number };
  if (name === 'AES-GCM' || length !== undefined) return length;
  // An HMAC key defaults to the block size of its hash.
  return hashName(hash) === 'SHA-256' ? 512 : 1024;
}
