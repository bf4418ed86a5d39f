// ECDSA and Ed25519 verification. The node does it, except on P-521 or with a hash of another size than the curve.

// This import comes first: @noble/curves probes for random numbers when it loads, and verifies without them.
import { restoreRandom } from './no-random.ts';
import { p256, p384, p521 } from '@noble/curves/nist.js';
import { type Verifier, base64url, concat, digest, encodeSpki, hashName, hex } from './encoding.ts';
import { invalidKey, member, unhex, unsupported } from './encoding.ts';
import { hasHost, hostVerifier } from './host.ts';

restoreRandom();

const EC_PUBLIC_KEY = '06072a8648ce3d0201';
export const ED25519 = unhex('06032b6570');

const CURVES = new Map([
  ['P-256', { ecdsa: p256, size: 32, identifier: unhex(`${EC_PUBLIC_KEY}06082a8648ce3d030107`) }],
  ['P-384', { ecdsa: p384, size: 48, identifier: unhex(`${EC_PUBLIC_KEY}06052b81040022`) }],
  ['P-521', { ecdsa: p521, size: 66, identifier: unhex(`${EC_PUBLIC_KEY}06052b81040023`) }],
]);

/** The y coordinates of Ed25519's points of small order, for which anyone can sign. The last two are not reduced. */
const SMALL_ORDER = new Set([
  '00'.repeat(32),
  `01${'00'.repeat(31)}`,
  '26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05',
  'c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a',
  ...['ec', 'ed', 'ee'].map((low) => `${low}${'ff'.repeat(30)}7f`),
]);

export function namedCurve(name = '') {
  const curve = CURVES.get(name);
  if (!curve) throw unsupported(`unsupported curve ${name}: use P-256, P-384 or P-521`);
  return curve;
}

/** Checks a point, and returns it in the only form that the node takes. */
export function uncompressed(curveName: string | undefined, encoded: Uint8Array): Uint8Array {
  const { ecdsa, size } = namedCurve(curveName);
  try {
    const decoded = ecdsa.Point.fromBytes(encoded);
    return encoded.length <= 2 * size ? decoded.toBytes(false) : encoded;
  } catch {
    throw invalidKey('the point is not on the curve');
  }
}

export function pointFromJwk(jwk: JsonWebKey, size: number): Uint8Array {
  const [x, y] = [member(jwk, 'x'), member(jwk, 'y')];
  if (x.length !== size || y.length !== size) throw invalidKey(`"x" and "y" must have ${size} bytes`);
  return concat(Uint8Array.of(4), x, y);
}

/** `point` is uncompressed. */
export function pointToJwk(crv: string | undefined, point: Uint8Array): JsonWebKey {
  const { size } = namedCurve(crv);
  return { kty: 'EC', crv, x: base64url(point.subarray(1, 1 + size)), y: base64url(point.subarray(1 + size)) };
}

/** `point` is the result of `uncompressed`. */
export function ecdsaVerifier(curveName: string | undefined, point: Uint8Array): Verifier {
  const { ecdsa, size, identifier } = namedCurve(curveName);
  const inHost = hostVerifier(`ES${8 * size}`, encodeSpki(identifier, point));
  const inScript = async (hash: string, signature: Uint8Array, data: Uint8Array): Promise<boolean> =>
    // Web Crypto accepts both values of `s`, and signers produce both.
    ecdsa.verify(signature, await digest(hash, data), point, { prehash: false, lowS: false });
  return (algorithm, signature, data) => {
    const hash = hashName(algorithm.hash);
    // The node would also accept DER, which Web Crypto does not.
    if (signature.length !== 2 * size) return false;
    return hasHost() && hash === `SHA-${8 * size}` ? inHost(algorithm, signature, data) : inScript(hash, signature, data);
  };
}

export function ed25519Verifier(point: Uint8Array): Verifier {
  if (point.length !== 32) throw invalidKey('the point must have 32 bytes');
  const y = point.slice();
  y[31] &= 0x7f;
  return SMALL_ORDER.has(hex(y)) ? () => false : hostVerifier('Ed25519', encodeSpki(ED25519, point));
}
