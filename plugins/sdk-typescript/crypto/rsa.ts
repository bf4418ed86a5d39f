// RSA verification. The node does it, except with a short modulus or a PSS salt of another size than the hash.

import { INTEGER, SEQUENCE, type Verifier, element, encodeSpki, invalidKey, unhex } from './encoding.ts';
import { hasHost, hostVerifier } from './host.ts';
import * as fallback from './rsa-fallback.ts';

export const RSA_ENCRYPTION = unhex('06092a864886f70d0101010500');

const MIN_HOST_BITS = 2048;
// These bound the time that one verification takes.
const MAX_MODULUS_BITS = 8192;
const MAX_EXPONENT = 2 ** 33;
const ZERO = new Uint8Array(1);

export interface RsaKey extends fallback.Key {
  spki: Uint8Array;
}

export function withoutLeadingZeros(bytes: Uint8Array): Uint8Array {
  let at = 0;
  while (bytes[at] === 0) at++;
  return bytes.subarray(at);
}

export const encodeInteger = (bytes: Uint8Array): Uint8Array =>
  bytes[0] & 0x80 ? element(INTEGER, ZERO, bytes) : element(INTEGER, bytes);

export function rsaKey(modulus: Uint8Array, exponent: Uint8Array): RsaKey {
  const n = withoutLeadingZeros(modulus);
  const bits = 8 * n.length - (Math.clz32(n[0]) - 24);
  if (!(n[n.length - 1] & 1) || bits > MAX_MODULUS_BITS) {
    throw invalidKey(`the modulus must be odd and have at most ${MAX_MODULUS_BITS} bits`);
  }
  const e = exponent.reduce((value, byte) => 256 * value + byte, 0);
  if (e % 2 === 0 || e < 3 || e > MAX_EXPONENT) throw invalidKey('the exponent must be odd, from 3 to 2^33');
  const integers = element(SEQUENCE, encodeInteger(n), encodeInteger(withoutLeadingZeros(exponent)));
  return { n, e, bits, spki: encodeSpki(RSA_ENCRYPTION, integers) };
}

const suitsHost = (key: RsaKey): boolean => hasHost() && key.bits >= MIN_HOST_BITS;

export function pkcs1Verifier(key: RsaKey, hash: string): Verifier {
  const inHost = hostVerifier(`RS${hash.slice(-3)}`, key.spki);
  const inScript = fallback.pkcs1Verifier(key, hash);
  return (algorithm, signature, data) => (suitsHost(key) ? inHost : inScript)(algorithm, signature, data);
}

export function pssVerifier(key: RsaKey, hash: string): Verifier {
  const inHost = hostVerifier(`PS${hash.slice(-3)}`, key.spki);
  const inScript = fallback.pssVerifier(key, hash);
  const hashLength = Number(hash.slice(-3)) / 8;
  return (algorithm, signature, data) =>
    (suitsHost(key) && algorithm.saltLength === hashLength ? inHost : inScript)(algorithm, signature, data);
}
