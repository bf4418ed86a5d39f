// A workaround for `crypto.subtle` in ComponentizeJS 0.23. Without it, valid signatures sporadically fail to verify.

/** Above the size that the engine stores inside the array object, where a garbage collection moves it. */
const OUT_OF_LINE = 1024;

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

export {};
