// What public and private keys have in common.

import { type Named, nameOf, unsupported } from './encoding.ts';

const NAMES = ['RSASSA-PKCS1-v1_5', 'RSA-PSS', 'ECDSA', 'Ed25519'] as const;
const BY_UPPERCASE = new Map(NAMES.map((name) => [name.toUpperCase(), name]));

export type AlgorithmName = (typeof NAMES)[number];
export type ImportArguments = [format: string, data: unknown, algorithm: string | Named, extractable: boolean, usages: string[]];

/** Returns undefined for an algorithm that the engine must handle, or reject. */
export const algorithmName = (algorithm: unknown): AlgorithmName | undefined => BY_UPPERCASE.get(nameOf(algorithm));

/** An imported key. */
export interface Material {
  /** The members of the key's `algorithm`, except its name. */
  parameters: object;
  /** A SubjectPublicKeyInfo or a PKCS #8 key. */
  der(): Uint8Array;
  jwk(): JsonWebKey;
}

/** Stands in for `CryptoKey`, which scripts cannot construct. */
export class Key {
  readonly type: 'public' | 'private';
  readonly algorithm: Named;
  readonly extractable: boolean;
  readonly usages: string[];
  readonly #usage: string;
  readonly #material: Material;

  constructor(type: 'public' | 'private', name: AlgorithmName, material: Material, extractable: boolean, usages: string[]) {
    const usage = type === 'public' ? 'verify' : 'sign';
    if (usages.some((other) => other !== usage)) throw new DOMException(`a ${type} key can only ${usage}`, 'SyntaxError');
    this.type = type;
    this.algorithm = { name, ...material.parameters };
    this.extractable = extractable;
    this.usages = [...usages];
    this.#usage = usage;
    this.#material = material;
  }

  get [Symbol.toStringTag](): string {
    return 'CryptoKey';
  }

  protected checkUsage(algorithm: string | Named): void {
    if (algorithmName(algorithm) !== this.algorithm.name || !this.usages.includes(this.#usage)) {
      throw new DOMException(`the key was not imported to ${this.#usage} with this algorithm`, 'InvalidAccessError');
    }
  }

  export(format: unknown): JsonWebKey | ArrayBufferLike {
    if (!this.extractable) throw new DOMException('the key is not extractable', 'InvalidAccessError');
    if (format === 'jwk') return { ...this.#material.jwk(), key_ops: [...this.usages], ext: true };
    const der = this.type === 'public' ? 'spki' : 'pkcs8';
    if (format !== der) throw unsupported(`cannot export a ${this.type} key as ${format}: use jwk or ${der}`);
    return this.#material.der().slice().buffer;
  }
}
