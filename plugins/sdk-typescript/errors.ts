// Errors from the node, and the text of uncaught exceptions.

export type ErrorCode =
  | 'invalid-name'
  | 'invalid-value'
  | 'forbidden'
  | 'too-large'
  | 'unknown-backend'
  | 'invalid-request'
  | 'timeout'
  | 'unreachable'
  | 'overloaded'
  | 'full'
  | 'not-a-counter'
  | 'unavailable'
  | 'unsupported-algorithm'
  | 'invalid-key';

/** The node refused an edit, or a backend or store operation failed. */
export class PikoError extends Error {
  override readonly name = 'PikoError';
  readonly code: ErrorCode;

  constructor(operation: string, code: ErrorCode) {
    super(`${operation}: ${code}`);
    this.code = code;
  }
}

/** Calls a fallible import. */
export function attempt<T>(operation: string, call: () => T): T {
  try {
    return call();
  } catch (error) {
    const code = (error as { payload?: ErrorCode }).payload;
    throw code ? new PikoError(operation, code) : error;
  }
}

const MAX_FRAMES = 5;

/** Returns an exception's message and source positions. `positions` maps each line of the bundle to `file:line`. */
export function describe(error: unknown, positions: readonly string[]): string {
  // Not `instanceof Error`, which is false for errors from the bindings' realm.
  const stack = String((error as Partial<Error> | undefined)?.stack);
  const frames = [...stack.matchAll(/bundle\.js:(\d+):\d+$/gm)]
    .map(([, line]) => positions[Number(line) - 1])
    .filter(Boolean);
  return [String(error), ...frames.slice(0, MAX_FRAMES)].join(' at ');
}
