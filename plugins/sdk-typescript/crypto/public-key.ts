// `importKey` and `verify` of Web Crypto for public keys.

import { ED25519, ecdsaVerifier, ed25519Verifier, namedCurve } from './curves.ts';
import { INTEGER, SEQUENCE, concat, copy, elements, hashName, invalidKey, member, named } from './encoding.ts';
import { type Named, type Verifier, subjectPublicKey, unsupported } from './encoding.ts';
import { RSA_ENCRYPTION, pkcs1Verifier, pssVerifier, rsaKey } from './rsa.ts';

/** Key data in one of the formats. */
type Source = { format: 'jwk'; jwk: JsonWebKey } | { format: 'spki' | 'raw'; bytes: Uint8Array };

/** Returns the parameters of the key's `algorithm`, and its verifier. */
type Importer = (source: Source, algorithm: Named) => [object, Verifier];

const rsa =
  (verifier: typeof pkcs1Verifier, family: string): Importer =>
  (source, algorithm) => {
    const hash = hashName(algorithm.hash);
    let n, e;
    if (source.format === 'raw') throw unsupported('RSA keys have no raw format: use jwk or spki');
    if (source.format === 'jwk') {
      checkJwk(source.jwk, 'RSA', undefined, family + hash.slice(-3));
      [n, e] = [member(source.jwk, 'n'), member(source.jwk, 'e')];
    } else {
      [n, e] = elements(elements(subjectPublicKey(source.bytes, RSA_ENCRYPTION), SEQUENCE)[0], INTEGER, INTEGER);
    }
    const key = rsaKey(n, e);
    return [{ hash: { name: hash }, modulusLength: key.bits, publicExponent: e }, verifier(key, hash)];
  };

const ecdsa: Importer = (source, { namedCurve: crv }) => {
  const { size, identifier } = namedCurve(crv);
  let point;
  if (source.format === 'jwk') {
    checkJwk(source.jwk, 'EC', crv, `ES${Math.min(8 * size, 512)}`);
    const [x, y] = [member(source.jwk, 'x'), member(source.jwk, 'y')];
    if (x.length !== size || y.length !== size) throw invalidKey(`"x" and "y" must have ${size} bytes`);
    point = concat(Uint8Array.of(4), x, y);
  } else {
    point = source.format === 'raw' ? source.bytes : subjectPublicKey(source.bytes, identifier);
  }
  return [{ namedCurve: crv }, ecdsaVerifier(crv, point)];
};

const ed25519: Importer = (source) => {
  if (source.format !== 'jwk') {
    return [{}, ed25519Verifier(source.format === 'raw' ? source.bytes : subjectPublicKey(source.bytes, ED25519))];
  }
  checkJwk(source.jwk, 'OKP', 'Ed25519', 'Ed25519', 'EdDSA');
  return [{}, ed25519Verifier(member(source.jwk, 'x'))];
};

const IMPORTERS: [string, Importer][] = [
  ['RSASSA-PKCS1-v1_5', rsa(pkcs1Verifier, 'RS')],
  ['RSA-PSS', rsa(pssVerifier, 'PS')],
  ['ECDSA', ecdsa],
  ['Ed25519', ed25519],
];

function checkJwk(jwk: JsonWebKey, kty: string, crv: string | undefined, ...algs: string[]): void {
  if (jwk.kty !== kty) throw invalidKey(`"kty" must be ${kty}`);
  if (crv && jwk.crv !== crv) throw invalidKey(`"crv" must be ${crv}`);
  if (jwk.alg !== undefined && !algs.includes(jwk.alg)) throw invalidKey(`"alg" must be ${algs.join(' or ')}`);
  if (jwk.use !== undefined && jwk.use !== 'sig') throw invalidKey('"use" must be sig');
  if (jwk.key_ops !== undefined && !jwk.key_ops.includes('verify')) throw invalidKey('"key_ops" must include verify');
}

function readSource(format: string, data: unknown): Source {
  if (format === 'spki' || format === 'raw') return { format, bytes: copy(data) };
  if (format === 'jwk' && (data as JsonWebKey).d === undefined) return { format, jwk: data as JsonWebKey };
  throw unsupported('plugins cannot import private keys: pass a public key as jwk, spki or raw');
}

const BY_NAME = new Map(IMPORTERS.map((entry) => [entry[0].toUpperCase(), entry]));

const findImporter = (algorithm: string | Named): [string, Importer] | undefined =>
  BY_NAME.get(String(named(algorithm)?.name).toUpperCase());

/** Stands in for `CryptoKey`, which scripts cannot construct. */
export class PublicKey {
  readonly type = 'public';
  readonly algorithm: Named;
  readonly extractable: boolean;
  readonly usages: string[];
  readonly #verifier: Verifier;

  static supports(algorithm: string | Named): boolean {
    return findImporter(algorithm) !== undefined;
  }

  /** Takes the arguments of `importKey`. */
  constructor(format: string, data: unknown, algorithm: string | Named, extractable: boolean, usages: string[]) {
    const found = findImporter(algorithm);
    if (!found) throw unsupported('unsupported algorithm');
    const [name, importer] = found;
    const [parameters, verifier] = importer(readSource(format, data), named(algorithm));
    if (usages.some((usage) => usage !== 'verify')) throw new DOMException('a public key can only verify', 'SyntaxError');
    this.algorithm = { name, ...parameters };
    this.extractable = extractable;
    this.usages = [...usages];
    this.#verifier = verifier;
  }

  get [Symbol.toStringTag](): string {
    return 'CryptoKey';
  }

  async verify(algorithm: string | Named, signature: unknown, data: unknown): Promise<boolean> {
    if (findImporter(algorithm)?.[0] !== this.algorithm.name || !this.usages.includes('verify')) {
      throw new DOMException('the key was not imported to verify with this algorithm', 'InvalidAccessError');
    }
    return this.#verifier(named(algorithm), copy(signature), copy(data));
  }
}
