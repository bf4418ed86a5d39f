// Arguments of Web Crypto, and the encodings of keys.

/** An algorithm with its parameters. */
export interface Named {
  name: string;
  hash?: string | Named;
  namedCurve?: string;
  saltLength?: number;
}

export type Verifier = (algorithm: Named, signature: Uint8Array, data: Uint8Array) => Promise<boolean>;

export const invalidKey = (reason: string): Error => new DOMException(`invalid public key: ${reason}`, 'DataError');
export const unsupported = (message: string): Error => new DOMException(message, 'NotSupportedError');

export const named = (algorithm: string | Named): Named =>
  typeof algorithm === 'string' ? { name: algorithm } : algorithm;

export function hashName(hash: Named['hash']): string {
  const name = named(hash ?? '').name.toUpperCase();
  if (!/^SHA-(256|384|512)$/.test(name)) throw unsupported(`unsupported hash ${name}: use SHA-256, SHA-384 or SHA-512`);
  return name;
}

export const digest = async (hash: string, data: Uint8Array): Promise<Uint8Array> =>
  new Uint8Array(await crypto.subtle.digest(hash, data as Uint8Array<ArrayBuffer>));

/** Copies a `BufferSource`, which its owner may change later. */
export function copy(source: unknown): Uint8Array {
  if (source instanceof ArrayBuffer) return new Uint8Array(source.slice(0));
  if (ArrayBuffer.isView(source)) return new Uint8Array(source.buffer, source.byteOffset, source.byteLength).slice();
  throw new TypeError('expected an ArrayBuffer or a typed array');
}

const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, '0'));

export function hex(bytes: Uint8Array): string {
  let text = '';
  for (let at = 0; at < bytes.length; at++) text += HEX[bytes[at]];
  return text;
}

/** Decodes a base64url member of a JWK. */
export function member(jwk: JsonWebKey, name: 'n' | 'e' | 'x' | 'y'): Uint8Array {
  const value = jwk[name];
  if (typeof value !== 'string' || !/^[\w-]+={0,2}$/.test(value)) throw invalidKey(`"${name}" must be base64url`);
  const binary = atob(value.replaceAll('-', '+').replaceAll('_', '/'));
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}

export const INTEGER = 0x02;
export const BIT_STRING = 0x03;
export const SEQUENCE = 0x30;

/** Returns the contents of consecutive DER elements, which must have these tags and fill `der`. */
export function elements(der: Uint8Array, ...tags: number[]): Uint8Array[] {
  let at = 0;
  const contents = tags.map((tag) => {
    if (der[at++] !== tag) throw invalidKey('malformed DER');
    let length = der[at++];
    if (length === 0x81) length = der[at++];
    else if (length === 0x82) length = der[at++] * 256 + der[at++];
    else if (length >= 0x80) throw invalidKey('malformed DER');
    at += length;
    return der.subarray(at - length, at);
  });
  if (at !== der.length) throw invalidKey('malformed DER');
  return contents;
}

/** Returns the key in a SubjectPublicKeyInfo. `algorithm` is the expected AlgorithmIdentifier's contents, in hex. */
export function subjectPublicKey(spki: Uint8Array, algorithm: string): Uint8Array {
  const [identifier, bits] = elements(elements(spki, SEQUENCE)[0], SEQUENCE, BIT_STRING);
  if (hex(identifier) !== algorithm) throw invalidKey('it is for another algorithm or curve');
  if (bits[0] !== 0) throw invalidKey('malformed DER');
  return bits.subarray(1);
}
