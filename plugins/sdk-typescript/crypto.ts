// Workarounds for `crypto.subtle` in ComponentizeJS 0.23.

import type { Named } from './crypto/encoding.ts';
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

// The engine traps on RSA and EC keys at run time, and lacks RSA-PSS and Ed25519.
const { importKey, verify } = subtle;
subtle.importKey = async (...args) =>
  PublicKey.supports(args[2] as Named)
    ? new PublicKey(...(args as ConstructorParameters<typeof PublicKey>))
    : importKey(...args);
subtle.verify = (algorithm, key, signature, data) =>
  key instanceof PublicKey ? key.verify(algorithm as Named, signature, data) : verify(algorithm, key, signature, data);
