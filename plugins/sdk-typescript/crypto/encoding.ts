// Arguments of Web Crypto, and the encodings of keys.

/** An algorithm with its parameters. */
export interface Named {
  name: string;
  hash?: string | Named;
  namedCurve?: string;
  saltLength?: number;
}

export type Verifier = (algorithm: Named, signature: Uint8Array, data: Uint8Array) => boolean | Promise<boolean>;

export const invalidKey = (reason: string): Error => new DOMException(`invalid key: ${reason}`, 'DataError');
export const unsupported = (message: string): Error => new DOMException(message, 'NotSupportedError');

export const named = (algorithm: string | Named): Named =>
  typeof algorithm === 'string' ? { name: algorithm } : algorithm;

/** The name of an algorithm or a hash, in uppercase. */
export const nameOf = (algorithm: unknown): string => String(named(algorithm as Named)?.name).toUpperCase();

export function hashName(hash: Named['hash']): string {
  const name = named(hash ?? '').name.toUpperCase();
  if (!/^SHA-(256|384|512)$/.test(name)) throw unsupported(`unsupported hash ${name}: use SHA-256, SHA-384 or SHA-512`);
  return name;
}

export const digest = async (hash: string, data: Uint8Array): Promise<Uint8Array> =>
  new Uint8Array(await crypto.subtle.digest(hash, data as Uint8Array<ArrayBuffer>));

/** The bytes of a `BufferSource`. */
export function view(source: unknown): Uint8Array {
  if (source instanceof Uint8Array) return source;
  if (source instanceof ArrayBuffer) return new Uint8Array(source);
  if (ArrayBuffer.isView(source)) return new Uint8Array(source.buffer, source.byteOffset, source.byteLength);
  throw new TypeError('expected an ArrayBuffer or a typed array');
}

/** Copies a `BufferSource`, which its owner may change later. */
export const copy = (source: unknown): Uint8Array => new Uint8Array(view(source));

export function concat(...parts: Uint8Array[]): Uint8Array {
  const joined = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    joined.set(part, at);
    at += part.length;
  }
  return joined;
}

const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, '0'));

export function hex(bytes: Uint8Array): string {
  let text = '';
  for (let at = 0; at < bytes.length; at++) text += HEX[bytes[at]];
  return text;
}

export const unhex = (text: string): Uint8Array =>
  Uint8Array.from(text.match(/../g) ?? [], (digits) => parseInt(digits, 16));

// The engine has these methods of ES2026.
const decoding = Uint8Array as unknown as { fromBase64(text: string, options: { alphabet: string }): Uint8Array };
type Encoding = { toBase64(options: { alphabet: string; omitPadding: boolean }): string };

/** The members of a JWK that hold key material. */
export type Member = 'n' | 'e' | 'd' | 'p' | 'q' | 'dp' | 'dq' | 'qi' | 'x' | 'y' | 'k';

export const base64url = (bytes: Uint8Array): string =>
  (bytes as unknown as Encoding).toBase64({ alphabet: 'base64url', omitPadding: true });

/** Decodes a base64url member of a JWK. */
export function member(jwk: JsonWebKey, name: Member): Uint8Array {
  const value = jwk[name];
  if (typeof value !== 'string' || !/^[\w-]+={0,2}$/.test(value)) throw invalidKey(`"${name}" must be base64url`);
  return decoding.fromBase64(value, { alphabet: 'base64url' });
}

/** Checks the members that restrict a JWK's use. `algs` are the JOSE names of the algorithm. */
export function checkJwk(jwk: JsonWebKey, usage: string, kty: string, crv: string | undefined, algs: string[]): void {
  if (jwk.kty !== kty) throw invalidKey(`"kty" must be ${kty}`);
  if (crv && jwk.crv !== crv) throw invalidKey(`"crv" must be ${crv}`);
  if (jwk.alg !== undefined && !algs.includes(jwk.alg)) throw invalidKey(`"alg" must be ${algs.join(' or ')}`);
  const use = usage === 'sign' || usage === 'verify' ? 'sig' : 'enc';
  if (jwk.use !== undefined && jwk.use !== use) throw invalidKey(`"use" must be ${use}`);
  if (jwk.key_ops !== undefined && !jwk.key_ops.includes(usage)) throw invalidKey(`"key_ops" must include ${usage}`);
}

export const INTEGER = 0x02;
export const BIT_STRING = 0x03;
export const OCTET_STRING = 0x04;
export const SEQUENCE = 0x30;

/** Returns the contents of consecutive DER elements, which must have these tags and fill `der`. */
export function elements(der: Uint8Array, ...tags: number[]): Uint8Array[] {
  const [contents, rest] = leadingElements(der, ...tags);
  if (rest.length > 0) throw invalidKey('malformed DER');
  return contents;
}

/** Like `elements`, but also returns the bytes that follow them. */
export function leadingElements(der: Uint8Array, ...tags: number[]): [Uint8Array[], Uint8Array] {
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
  // `at` is NaN if a length is truncated.
  if (!(at <= der.length)) throw invalidKey('malformed DER');
  return [contents, der.subarray(at)];
}

/** Encodes a DER element of less than 64 KiB. */
export function element(tag: number, ...parts: Uint8Array[]): Uint8Array {
  const length = parts.reduce((sum, part) => sum + part.length, 0);
  const head = [tag, length & 0xff];
  if (length > 0xff) head.splice(1, 0, 0x82, length >> 8);
  else if (length > 0x7f) head.splice(1, 0, 0x81);
  return concat(new Uint8Array(head), ...parts);
}

/** Returns a SubjectPublicKeyInfo. `algorithm` is the AlgorithmIdentifier's contents. */
export const encodeSpki = (algorithm: Uint8Array, key: Uint8Array): Uint8Array =>
  element(SEQUENCE, element(SEQUENCE, algorithm), element(BIT_STRING, new Uint8Array(1), key));

/** Returns the key in a SubjectPublicKeyInfo. `algorithm` is the expected AlgorithmIdentifier's contents. */
export function subjectPublicKey(spki: Uint8Array, algorithm: Uint8Array): Uint8Array {
  const [identifier, bits] = elements(elements(spki, SEQUENCE)[0], SEQUENCE, BIT_STRING);
  if (hex(identifier) !== hex(algorithm)) throw invalidKey('it is for another algorithm or curve');
  if (bits[0] !== 0) throw invalidKey('malformed DER');
  return bits.subarray(1);
}
