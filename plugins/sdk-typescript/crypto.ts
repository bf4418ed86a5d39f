// `crypto.subtle` on the node's algorithms, with workarounds for the rest of it in ComponentizeJS 0.23.

import { AesKey } from './crypto/aes.ts';
import { type Named, copy, nameOf, named, unsupported, view } from './crypto/encoding.ts';
import { HkdfKey, derivedKeyBits } from './crypto/hkdf.ts';
import * as host from './crypto/host.ts';
import { type ImportArguments, Key, algorithmName } from './crypto/key.ts';
import { PrivateKey, isPrivateKey } from './crypto/private-key.ts';
import { PublicKey } from './crypto/public-key.ts';

/** Above the size that the engine stores inside the array object, where a garbage collection moves it. */
const OUT_OF_LINE = 1024;

/** Without this, valid signatures sporadically fail to verify. */
function pinned(value: unknown): unknown {
  if (!(value instanceof Uint8Array) || value.length >= OUT_OF_LINE) return value;
  const copy = new Uint8Array(new ArrayBuffer(OUT_OF_LINE), 0, value.length);
  copy.set(value);
  return copy;
}

const subtle = crypto.subtle as unknown as Record<string, (...args: unknown[]) => unknown>;
for (const name of ['digest', 'importKey', 'sign', 'verify']) {
  const native = subtle[name];
  subtle[name] = (...args) => native.apply(subtle, args.map(pinned));
}

const HOST_HASHES = new Set(['SHA-1', 'SHA-256', 'SHA-384', 'SHA-512']);

/** The engine does not reveal the bytes of its keys. */
const hmacKeys = new WeakMap<object, { hash: string; secret: Uint8Array; usages: string[] }>();

/** Returns undefined if the engine must handle the call, or reject it. */
function hmacKey(algorithm: unknown, key: unknown, usage: string) {
  const found = hmacKeys.get(key as object);
  return host.hasHost() && nameOf(algorithm) === 'HMAC' && found?.usages.includes(usage) ? found : undefined;
}

const { digest, exportKey, importKey, sign, verify } = subtle;

subtle.digest = async (algorithm, data) => {
  const hash = nameOf(algorithm);
  return host.hasHost() && HOST_HASHES.has(hash) ? host.digest(hash, view(data)) : digest(algorithm, data);
};

subtle.importKey = async (...args) => {
  const [format, data, algorithm, , usages] = args as ImportArguments;
  const name = algorithmName(algorithm);
  // The engine traps on RSA and EC keys at run time, and lacks RSA-PSS and Ed25519.
  if (name) return new (isPrivateKey(format, data) ? PrivateKey : PublicKey)(name, args as ImportArguments);
  if (nameOf(algorithm) === 'AES-GCM') return new AesKey(args as ImportArguments);
  if (nameOf(algorithm) === 'HKDF') return new HkdfKey(args as ImportArguments);
  const hash = nameOf(named(algorithm)?.hash);
  const secret = format === 'raw' && nameOf(algorithm) === 'HMAC' && HOST_HASHES.has(hash) && copy(data);
  const key = (await importKey(...args)) as object;
  if (secret) hmacKeys.set(key, { hash, secret, usages: [...usages] });
  return key;
};

subtle.exportKey = async (format, key) => {
  if (key instanceof Key || key instanceof AesKey) return key.export(format);
  if (!exportKey) throw unsupported('only RSA, EC, Ed25519 and AES-GCM keys can be exported');
  return exportKey.call(subtle, format, key);
};

subtle.sign = async (algorithm, key, data) => {
  if (key instanceof PrivateKey) return key.sign(algorithm as Named, data);
  const found = hmacKey(algorithm, key, 'sign');
  return found ? host.hmac(found.hash, found.secret, view(data)) : sign(algorithm, key, data);
};

subtle.verify = async (algorithm, key, signature, data) => {
  if (key instanceof PublicKey) return key.verify(algorithm as Named, signature, data);
  const found = hmacKey(algorithm, key, 'verify');
  return found
    ? host.verifyHmac(found.hash, found.secret, view(data), view(signature))
    : verify(algorithm, key, signature, data);
};

function aesKey(algorithm: unknown, key: unknown): AesKey {
  if (nameOf(algorithm) !== 'AES-GCM') throw unsupported(`unsupported cipher ${nameOf(algorithm)}: use AES-GCM`);
  if (!(key instanceof AesKey)) throw new DOMException('the key was not imported for AES-GCM', 'InvalidAccessError');
  return key;
}

subtle.encrypt = async (algorithm, key, data) => aesKey(algorithm, key).encrypt(algorithm as AesGcmParams, data);

subtle.decrypt = async (algorithm, key, data) => aesKey(algorithm, key).decrypt(algorithm as AesGcmParams, data);

function hkdfKey(algorithm: unknown, key: unknown): HkdfKey {
  if (nameOf(algorithm) !== 'HKDF') throw unsupported(`unsupported key derivation ${nameOf(algorithm)}: use HKDF`);
  if (!(key instanceof HkdfKey)) throw new DOMException('the key was not imported for HKDF', 'InvalidAccessError');
  return key;
}

subtle.deriveBits = async (algorithm, key, bits) =>
  hkdfKey(algorithm, key).derive('deriveBits', algorithm as HkdfParams, bits).buffer;

subtle.deriveKey = async (algorithm, key, target, extractable, usages) => {
  const secret = hkdfKey(algorithm, key).derive('deriveKey', algorithm as HkdfParams, derivedKeyBits(target));
  return subtle.importKey('raw', secret, target, extractable, usages);
};
