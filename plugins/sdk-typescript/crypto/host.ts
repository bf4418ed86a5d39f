// The node's digests, signatures and encryption.

import * as host from 'piko:plugin/crypto@0.2.0';
import { attempt } from '../errors.ts';
import { adopt } from '../values.ts';
import type { Verifier } from './encoding.ts';

let isAvailable = false;

/** Top-level code runs at build time, where calling the node would abort the build. */
export const hasHost = (): boolean => isAvailable;

export function connectHost(): void {
  isAvailable = true;
}

export const digest = (hash: string, data: Uint8Array): ArrayBufferLike =>
  adopt(attempt('digest', () => host.digest(hash, data))).buffer;

export const hmac = (hash: string, key: Uint8Array, data: Uint8Array): ArrayBufferLike =>
  adopt(attempt('sign', () => host.hmac(hash, key, data))).buffer;

export const verifyHmac = (hash: string, key: Uint8Array, data: Uint8Array, tag: Uint8Array): boolean =>
  attempt('verify', () => host.verifyHmac(hash, key, data, tag));

/** `algorithm` is a JOSE name, and `spki` a SubjectPublicKeyInfo. */
export const hostVerifier =
  (algorithm: string, spki: Uint8Array): Verifier =>
  (_, signature, data) => {
    if (!isAvailable) throw new Error(`cannot verify ${algorithm} at build time: do it in a hook`);
    return attempt('verify', () => host.verify(algorithm, spki, data, signature));
  };

/** `algorithm` is a JOSE name. */
export function sign(algorithm: string, pkcs8: Uint8Array, data: Uint8Array): ArrayBufferLike {
  if (!isAvailable) throw new Error(`cannot sign with ${algorithm} at build time: do it in a hook`);
  return adopt(attempt('sign', () => host.sign(algorithm, pkcs8, data))).buffer;
}

/** `algorithm` is `A128GCM` or `A256GCM`. */
export function encrypt(...args: Parameters<typeof host.encrypt>): ArrayBufferLike {
  if (!isAvailable) throw new Error('cannot encrypt at build time: do it in a hook');
  return adopt(attempt('encrypt', () => host.encrypt(...args))).buffer;
}

/** Returns undefined if the data is not authentic. */
export function decrypt(...args: Parameters<typeof host.decrypt>): ArrayBufferLike | undefined {
  if (!isAvailable) throw new Error('cannot decrypt at build time: do it in a hook');
  return adopt(attempt('decrypt', () => host.decrypt(...args)))?.buffer;
}
