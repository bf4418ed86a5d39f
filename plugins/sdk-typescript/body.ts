// Bodies that are transformed as they stream.

import * as host from 'piko:plugin/body@0.2.0';
import { attempt } from './errors.ts';
import { collector } from './heap.ts';
import type { Request } from './http.ts';
import { type Bytes, adopt, bytes, decodeHeaders } from './values.ts';

/** A part of a body. Its methods work only until the transform returns. */
export class Chunk {
  /** At most 64 KiB. The boundaries are arbitrary: they may split a line or a UTF-8 sequence. */
  readonly data: Uint8Array;
  /** Whether it is the last. Return everything that was held back. */
  readonly end: boolean;

  constructor(data: Uint8Array, end: boolean) {
    this.data = data;
    this.end = end;
  }

  /** Ends the body after this chunk's output, as if it were complete. The rest of the input is discarded. */
  finish(): void {
    attempt('finish body', () => host.finish());
  }

  /** The trailers, which arrive with the last chunk. */
  trailers(): [string, string][] {
    return decodeHeaders(host.trailers());
  }

  /** Replaces all values of a trailer. Edits count only with the chunk that ends the body. */
  setTrailer(name: string, value: Bytes): void {
    attempt(`set trailer ${name}`, () => host.setTrailer(name, bytes(value)));
  }

  removeTrailer(name: string): void {
    attempt(`remove trailer ${name}`, () => host.removeTrailer(name));
  }
}

/**
 * Returns the bytes to send in place of a chunk. It may keep state, and return `''` to hold back bytes until a later
 * chunk. An exception aborts the message, whatever `on_error` says.
 */
export type Transform = (chunk: Chunk, request: Request) => Bytes | Promise<Bytes>;

// The node keeps this instance for one body.
let active: Transform | undefined;

export function registerTransform(transform: Transform): void {
  const collectIfDue = collector();
  active = (chunk, request) => {
    collectIfDue(chunk.data.length);
    return transform(chunk, request);
  };
}

export async function runTransform(request: Request, data: Uint8Array, end: boolean): Promise<Uint8Array> {
  const transform = active;
  if (!transform) throw new Error('no hook has called transformBody');
  if (end) active = undefined;
  return bytes(await transform(new Chunk(adopt(data), end), request));
}
