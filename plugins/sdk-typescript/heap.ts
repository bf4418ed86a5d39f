// The schedule of garbage collections.
//
// A collection can outlast one `timeout`, so it runs in calls that have several: those with a large body, and those of a
// transform. An instance that gets only small calls is replaced by the node before it is full.

import { MIB, bufferBytes, cellBytes, collect } from './engine.ts';

/** The node grants one `timeout` for each 16 KiB of body, and a transform keeps what it has not used. */
const BYTES_PER_TIMEOUT = 16 << 10;
/** A collection takes one default `timeout` at most, and another for this many bytes of cells. */
const CELL_BYTES_PER_TIMEOUT = MIB;
/** Smaller chunks would leave garbage faster than they earn the time to collect it. */
const MIN_CREDITED_BYTES = 64;

let cellLimit = 0;
let bufferLimit = 0;

/** Sets the sizes at which a collection is due, in proportion to what the plugin keeps. */
export function resetLimits(): void {
  cellLimit = 1.5 * cellBytes() + MIB;
  bufferLimit = 1.25 * bufferBytes() + 8 * MIB;
}

/** Returns a function to call with the size of each part of one body, before the plugin sees that part. */
export function collector(): (size: number) => void {
  let credit = 0;
  return (size) => {
    const timeouts = credit + Math.ceil(size / BYTES_PER_TIMEOUT);
    credit += Math.max(size, MIN_CREDITED_BYTES) / BYTES_PER_TIMEOUT;
    const cells = cellBytes();
    if (cells < cellLimit && bufferBytes() < bufferLimit) return;
    if (timeouts < 1 + cells / CELL_BYTES_PER_TIMEOUT) return;
    collect();
    resetLimits();
    credit = 0;
  };
}
