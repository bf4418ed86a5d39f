// Makes `crypto.getRandomValues` throw until `restoreRandom` is called. At build time it would abort the build.

const native = crypto.getRandomValues;
crypto.getRandomValues = () => {
  throw new Error('random numbers are not available at build time');
};

export function restoreRandom(): void {
  crypto.getRandomValues = native;
}
