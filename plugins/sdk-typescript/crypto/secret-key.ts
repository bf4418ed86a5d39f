// What the keys of AES-GCM and HKDF have in common.

/** Stands in for `CryptoKey`, which scripts cannot construct. */
export class SecretKey<Algorithm extends { name: string }> {
  readonly type = 'secret';
  readonly algorithm: Algorithm;
  readonly extractable: boolean;
  readonly usages: string[];

  /** `allowed` are the usages that a key of this algorithm can have. */
  constructor(algorithm: Algorithm, extractable: boolean, usages: string[], allowed: string[]) {
    if (usages.length === 0 || usages.some((usage) => !allowed.includes(usage))) {
      throw new DOMException(`a key for ${algorithm.name} needs usages from ${allowed.join(', ')}`, 'SyntaxError');
    }
    this.algorithm = algorithm;
    this.extractable = extractable;
    this.usages = [...usages];
  }

  get [Symbol.toStringTag](): string {
    return 'CryptoKey';
  }

  protected checkUsage(usage: string): void {
    if (!this.usages.includes(usage)) throw new DOMException(`the key was not imported to ${usage}`, 'InvalidAccessError');
  }
}
