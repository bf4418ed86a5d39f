// RSA verification (RFC 8017) in JavaScript. All values are public, so nothing needs to run in constant time.

import { type Verifier, digest, hex } from './encoding.ts';

const DIGEST_INFO: Record<string, string> = {
  'SHA-256': '3031300d060960864801650304020105000420',
  'SHA-384': '3041300d060960864801650304020205000430',
  'SHA-512': '3051300d060960864801650304020305000440',
};

export interface Key {
  n: Uint8Array;
  e: number;
  bits: number;
}

const integer = (bytes: Uint8Array): bigint => BigInt(`0x0${hex(bytes)}`);

/** RSAVP1: returns the encoded message, or undefined if the signature is out of range. */
function recover({ n: modulus, e, bits }: Key, signature: Uint8Array): bigint | undefined {
  if (signature.length !== Math.ceil(bits / 8)) return undefined;
  const [n, s] = [integer(modulus), integer(signature)];
  if (s >= n) return undefined;
  let message = s;
  for (const bit of e.toString(2).slice(1)) {
    message = (message * message) % n;
    if (bit === '1') message = (message * s) % n;
  }
  return message;
}

/** Compares the whole encoding, because parsing the padding is how forgeries get accepted. */
export const pkcs1Verifier =
  (key: Key, hash: string): Verifier =>
  async (_, signature, data) => {
    const info = DIGEST_INFO[hash] + hex(await digest(hash, data));
    const padding = Math.ceil(key.bits / 8) - info.length / 2 - 3;
    return padding >= 8 && recover(key, signature) === BigInt(`0x0001${'ff'.repeat(padding)}00${info}`);
  };

async function mgf1(hash: string, seed: Uint8Array, length: number): Promise<bigint> {
  let mask = '';
  // The modulus is too small for the counter to exceed one byte.
  for (let counter = 0; mask.length < 2 * length; counter++) {
    mask += hex(await digest(hash, Uint8Array.of(...seed, 0, 0, 0, counter)));
  }
  return BigInt(`0x${mask.slice(0, 2 * length)}`);
}

/** The last `length` bytes of `value`. */
function lowBytes(value: bigint, length: number): Uint8Array {
  const digits = BigInt.asUintN(8 * length, value).toString(16).padStart(2 * length, '0');
  return Uint8Array.from({ length }, (_, at) => parseInt(digits.slice(2 * at, 2 * at + 2), 16));
}

/** The encoding is `maskedDB || H || 0xbc`, where DB is `zeros || 0x01 || salt`. */
export const pssVerifier =
  (key: Key, hash: string): Verifier =>
  async ({ saltLength = NaN }, signature, data) => {
    if (!Number.isInteger(saltLength) || saltLength < 0) throw new TypeError('RSA-PSS requires a saltLength in bytes');
    const hashed = await digest(hash, data);
    const dbBits = key.bits - 1 - 8 * (hashed.length + 1);
    const encoded = recover(key, signature);
    if (encoded === undefined || dbBits <= 8 * saltLength) return false;
    if (encoded >> BigInt(key.bits - 1) !== 0n || (encoded & 0xffn) !== 0xbcn) return false;
    const h = lowBytes(encoded >> 8n, hashed.length);
    const maskedDb = encoded >> BigInt(8 * (hashed.length + 1));
    const db = BigInt.asUintN(dbBits, maskedDb ^ (await mgf1(hash, h, Math.ceil(dbBits / 8))));
    if (db >> BigInt(8 * saltLength) !== 1n) return false;
    const salted = Uint8Array.of(...new Uint8Array(8), ...hashed, ...lowBytes(db, saltLength));
    return hex(await digest(hash, salted)) === hex(h);
  };
