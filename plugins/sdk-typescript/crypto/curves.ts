// ECDSA and Ed25519 verification.

// This import comes first: @noble/curves probes for random numbers when it loads, and verifies without them.
import { restoreRandom } from './no-random.ts';
import { ed25519 } from '@noble/curves/ed25519.js';
import { p256, p384, p521 } from '@noble/curves/nist.js';
import { type Named, type Verifier, digest, hashName, invalidKey, unsupported } from './encoding.ts';

restoreRandom();
// No table for the base point: it adds megabytes to every plugin, or half a second to an instance's first verification.
ed25519.Point.BASE.precompute(1);

const CURVES = new Map([
  ['P-256', { ecdsa: p256, size: 32, oid: '06082a8648ce3d030107' }],
  ['P-384', { ecdsa: p384, size: 48, oid: '06052b81040022' }],
  ['P-521', { ecdsa: p521, size: 66, oid: '06052b81040023' }],
]);

export function namedCurve(name = '') {
  const curve = CURVES.get(name);
  if (!curve) throw unsupported(`unsupported curve ${name}: use P-256, P-384 or P-521`);
  return curve;
}

function checkPoint(decode: () => unknown): void {
  try {
    decode();
  } catch {
    throw invalidKey('the point is not on the curve');
  }
}

export function ecdsaVerifier(curveName: string | undefined, point: Uint8Array): Verifier {
  const { ecdsa, size } = namedCurve(curveName);
  checkPoint(() => ecdsa.Point.fromBytes(point));
  return async ({ hash }: Named, signature, data) => {
    const hashed = await digest(hashName(hash), data);
    // Web Crypto accepts both values of `s`, and signers produce both.
    return signature.length === 2 * size && ecdsa.verify(signature, hashed, point, { prehash: false, lowS: false });
  };
}

export function ed25519Verifier(point: Uint8Array): Verifier {
  checkPoint(() => ed25519.Point.fromBytes(point));
  // ZIP 215 would accept keys of small order, for which anyone can sign.
  return async (_, signature, data) =>
    signature.length === 64 && ed25519.verify(signature, data, point, { zip215: false });
}
