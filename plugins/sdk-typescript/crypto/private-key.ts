// `importKey` and `sign` of Web Crypto for private keys. Only the node computes with them, since JavaScript's
// arithmetic does not run in constant time.

import { ED25519, namedCurve, pointFromJwk, pointToJwk, uncompressed } from './curves.ts';
import { BIT_STRING, INTEGER, OCTET_STRING, SEQUENCE, base64url, checkJwk, copy, element, elements } from './encoding.ts';
import { type Named, hashName, hex, invalidKey, leadingElements, member, named, unsupported, view } from './encoding.ts';
import * as host from './host.ts';
import { type AlgorithmName, type ImportArguments, Key, type Material } from './key.ts';
import { RSA_ENCRYPTION, encodeInteger, rsaKey, withoutLeadingZeros } from './rsa.ts';

/** A PKCS #8 key or a JWK. */
type Source = Uint8Array | JsonWebKey;

/** `joseName` checks the parameters of a call to `sign`, and returns the node's name for them. */
type Importer = (source: Source, algorithm: Named) => Material & { joseName(algorithm: Named): string };

/** In the order of RSAPrivateKey (RFC 8017, appendix A.1.2). */
const RSA_MEMBERS = ['n', 'e', 'd', 'p', 'q', 'dp', 'dq', 'qi'] as const;
const RSA_BITS = [2048, 3072, 4096];
/** The tags of the optional fields of ECPrivateKey (RFC 5915, section 3). */
const EC_PARAMETERS = 0xa0;
const EC_PUBLIC_KEY = 0xa1;

const version = (number: number): Uint8Array => element(INTEGER, Uint8Array.of(number));

/** Returns a PrivateKeyInfo (RFC 5208, section 5). `algorithm` is the AlgorithmIdentifier's contents. */
const encodePkcs8 = (algorithm: Uint8Array, key: Uint8Array): Uint8Array =>
  element(SEQUENCE, version(0), element(SEQUENCE, algorithm), element(OCTET_STRING, key));

/** Returns the contents of the key in a PrivateKeyInfo, which must be one element with this tag. */
function decodePkcs8(pkcs8: Uint8Array, algorithm: Uint8Array, tag: number): Uint8Array {
  const [[, identifier, key]] = leadingElements(elements(pkcs8, SEQUENCE)[0], INTEGER, SEQUENCE, OCTET_STRING);
  if (hex(identifier) !== hex(algorithm)) throw invalidKey('it is for another algorithm or curve');
  return elements(key, tag)[0];
}

const rsa =
  (family: 'RS' | 'PS'): Importer =>
  (source, algorithm) => {
    const hash = hashName(algorithm.hash);
    const alg = family + hash.slice(-3);
    let integers;
    if (source instanceof Uint8Array) {
      const fields = decodePkcs8(source, RSA_ENCRYPTION, SEQUENCE);
      integers = elements(fields, INTEGER, ...RSA_MEMBERS.map(() => INTEGER)).slice(1);
    } else {
      checkJwk(source, 'sign', 'RSA', undefined, [alg]);
      integers = RSA_MEMBERS.map((name) => member(source, name));
    }
    const values = integers.map(withoutLeadingZeros);
    const { bits } = rsaKey(values[0], values[1]);
    if (!RSA_BITS.includes(bits)) throw unsupported(`unsupported RSA key of ${bits} bits: use 2048, 3072 or 4096`);
    const pkcs8 = encodePkcs8(RSA_ENCRYPTION, element(SEQUENCE, version(0), ...values.map(encodeInteger)));
    const hashLength = Number(hash.slice(-3)) / 8;
    return {
      parameters: { hash: { name: hash }, modulusLength: bits, publicExponent: values[1].slice() },
      der: () => pkcs8,
      jwk: () => ({ kty: 'RSA', alg, ...Object.fromEntries(RSA_MEMBERS.map((name, at) => [name, base64url(values[at])])) }),
      joseName({ saltLength }) {
        if (family === 'PS' && saltLength !== hashLength) throw unsupported(`${alg} signs with a saltLength of ${hashLength}`);
        return alg;
      },
    };
  };

/** Returns the scalar and the encoded point. */
function decodeEcKey(fields: Uint8Array): [Uint8Array, Uint8Array] {
  const [[, d], optional] = leadingElements(fields, INTEGER, OCTET_STRING);
  const rest = optional[0] === EC_PARAMETERS ? leadingElements(optional, EC_PARAMETERS)[1] : optional;
  if (rest.length === 0) throw invalidKey('an EC key must include its public part');
  return [d, elements(elements(rest, EC_PUBLIC_KEY)[0], BIT_STRING)[0].subarray(1)];
}

const ecdsa: Importer = (source, { namedCurve: crv }) => {
  const { size, identifier } = namedCurve(crv);
  if (crv === 'P-521') throw unsupported('cannot sign on P-521: use P-256 or P-384');
  const [alg, hash] = [`ES${8 * size}`, `SHA-${8 * size}`];
  let d, encoded;
  if (source instanceof Uint8Array) {
    [d, encoded] = decodeEcKey(decodePkcs8(source, identifier, SEQUENCE));
  } else {
    checkJwk(source, 'sign', 'EC', crv, [alg]);
    [d, encoded] = [member(source, 'd'), pointFromJwk(source, size)];
  }
  if (d.length !== size) throw invalidKey(`the private key must have ${size} bytes`);
  const point = uncompressed(crv, encoded);
  const publicKey = element(EC_PUBLIC_KEY, element(BIT_STRING, new Uint8Array(1), point));
  const pkcs8 = encodePkcs8(identifier, element(SEQUENCE, version(1), element(OCTET_STRING, d), publicKey));
  return {
    parameters: { namedCurve: crv },
    der: () => pkcs8,
    jwk: () => ({ ...pointToJwk(crv, point), d: base64url(d) }),
    joseName(algorithm) {
      if (hashName(algorithm.hash) !== hash) throw unsupported(`${crv} signs with ${hash}`);
      return alg;
    },
  };
};

const ed25519: Importer = (source) => {
  let d: Uint8Array, x: Uint8Array | undefined;
  if (source instanceof Uint8Array) {
    d = decodePkcs8(source, ED25519, OCTET_STRING);
  } else {
    checkJwk(source, 'sign', 'OKP', 'Ed25519', ['Ed25519', 'EdDSA']);
    [d, x] = [member(source, 'd'), member(source, 'x')];
  }
  if (d.length !== 32) throw invalidKey('the private key must have 32 bytes');
  const pkcs8 = encodePkcs8(ED25519, element(OCTET_STRING, d));
  return {
    parameters: {},
    der: () => pkcs8,
    jwk() {
      if (!x) throw unsupported('an Ed25519 key from PKCS #8 lacks the public part of a JWK: export its public key');
      return { kty: 'OKP', crv: 'Ed25519', x: base64url(x), d: base64url(d) };
    },
    joseName: () => 'Ed25519',
  };
};

const IMPORTERS: Record<AlgorithmName, Importer> = {
  'RSASSA-PKCS1-v1_5': rsa('RS'),
  'RSA-PSS': rsa('PS'),
  ECDSA: ecdsa,
  Ed25519: ed25519,
};

export const isPrivateKey = (format: string, data: unknown): boolean =>
  format === 'pkcs8' || (format === 'jwk' && (data as JsonWebKey).d !== undefined);

export class PrivateKey extends Key {
  readonly #material: ReturnType<Importer>;

  constructor(name: AlgorithmName, [format, data, algorithm, extractable, usages]: ImportArguments) {
    const material = IMPORTERS[name](format === 'jwk' ? (data as JsonWebKey) : copy(data), named(algorithm));
    super('private', name, material, extractable, usages);
    this.#material = material;
  }

  sign(algorithm: string | Named, data: unknown): ArrayBufferLike {
    this.checkUsage(algorithm);
    return host.sign(this.#material.joseName(named(algorithm)), this.#material.der(), view(data));
  }
}
