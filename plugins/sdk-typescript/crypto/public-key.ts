// `importKey` and `verify` of Web Crypto for public keys.

import { ED25519, ecdsaVerifier, ed25519Verifier, namedCurve, pointFromJwk, pointToJwk, uncompressed } from './curves.ts';
import { INTEGER, SEQUENCE, base64url, checkJwk, copy, elements, encodeSpki, hashName, member } from './encoding.ts';
import { type Named, type Verifier, named, subjectPublicKey, unsupported } from './encoding.ts';
import { type AlgorithmName, type ImportArguments, Key, type Material } from './key.ts';
import { RSA_ENCRYPTION, pkcs1Verifier, pssVerifier, rsaKey, withoutLeadingZeros } from './rsa.ts';

/** Key data in one of the formats. */
type Source = { format: 'jwk'; jwk: JsonWebKey } | { format: 'spki' | 'raw'; bytes: Uint8Array };

type Importer = (source: Source, algorithm: Named) => Material & { verifier: Verifier };

const rsa =
  (verifier: typeof pkcs1Verifier, family: string): Importer =>
  (source, algorithm) => {
    const hash = hashName(algorithm.hash);
    const alg = family + hash.slice(-3);
    let n, e;
    if (source.format === 'raw') throw unsupported('RSA keys have no raw format: use jwk or spki');
    if (source.format === 'jwk') {
      checkJwk(source.jwk, 'verify', 'RSA', undefined, [alg]);
      [n, e] = [member(source.jwk, 'n'), member(source.jwk, 'e')];
    } else {
      [n, e] = elements(elements(subjectPublicKey(source.bytes, RSA_ENCRYPTION), SEQUENCE)[0], INTEGER, INTEGER);
    }
    const key = rsaKey(n, e);
    return {
      parameters: { hash: { name: hash }, modulusLength: key.bits, publicExponent: e },
      verifier: verifier(key, hash),
      der: () => key.spki,
      jwk: () => ({ kty: 'RSA', alg, n: base64url(key.n), e: base64url(withoutLeadingZeros(e)) }),
    };
  };

const ecdsa: Importer = (source, { namedCurve: crv }) => {
  const { size, identifier } = namedCurve(crv);
  let encoded;
  if (source.format === 'jwk') {
    checkJwk(source.jwk, 'verify', 'EC', crv, [`ES${Math.min(8 * size, 512)}`]);
    encoded = pointFromJwk(source.jwk, size);
  } else {
    encoded = source.format === 'raw' ? source.bytes : subjectPublicKey(source.bytes, identifier);
  }
  const point = uncompressed(crv, encoded);
  return {
    parameters: { namedCurve: crv },
    verifier: ecdsaVerifier(crv, point),
    der: () => encodeSpki(identifier, point),
    jwk: () => pointToJwk(crv, point),
  };
};

const ed25519: Importer = (source) => {
  let point;
  if (source.format === 'jwk') {
    checkJwk(source.jwk, 'verify', 'OKP', 'Ed25519', ['Ed25519', 'EdDSA']);
    point = member(source.jwk, 'x');
  } else {
    point = source.format === 'raw' ? source.bytes : subjectPublicKey(source.bytes, ED25519);
  }
  return {
    parameters: {},
    verifier: ed25519Verifier(point),
    der: () => encodeSpki(ED25519, point),
    jwk: () => ({ kty: 'OKP', crv: 'Ed25519', x: base64url(point) }),
  };
};

const IMPORTERS: Record<AlgorithmName, Importer> = {
  'RSASSA-PKCS1-v1_5': rsa(pkcs1Verifier, 'RS'),
  'RSA-PSS': rsa(pssVerifier, 'PS'),
  ECDSA: ecdsa,
  Ed25519: ed25519,
};

function readSource(format: string, data: unknown): Source {
  if (format === 'spki' || format === 'raw') return { format, bytes: copy(data) };
  if (format === 'jwk') return { format, jwk: data as JsonWebKey };
  throw unsupported(`unsupported key format ${format}: use jwk, spki, raw or pkcs8`);
}

export class PublicKey extends Key {
  readonly #verifier: Verifier;

  constructor(name: AlgorithmName, [format, data, algorithm, extractable, usages]: ImportArguments) {
    const material = IMPORTERS[name](readSource(format, data), named(algorithm));
    super('public', name, material, extractable, usages);
    this.#verifier = material.verifier;
  }

  async verify(algorithm: string | Named, signature: unknown, data: unknown): Promise<boolean> {
    this.checkUsage(algorithm);
    return this.#verifier(named(algorithm), copy(signature), copy(data));
  }
}
