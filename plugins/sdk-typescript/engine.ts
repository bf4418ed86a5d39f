// Access to SpiderMonkey's garbage collector, for which ComponentizeJS has neither an API nor options.
//
// This finds the collector's state (js/src/gc/Scheduling.h) in linear memory by its default values. That happens at build
// time, so an engine with another layout fails the build.

import { finish } from 'piko:plugin/body@0.2.0';

export const MIB = 1 << 20;
const SIZE_MAX = 0xffffffff;
/** Offsets in `GCSchedulingTunables`, in words. */
const TUNABLE = { maxNursery: 0, cellBase: 1, smallHeapMax: 2, highFrequencyGrowth: 12, mallocBase: 16 };
/** Offsets in `ZoneAllocator`, in words. */
const ZONE = { cellBytes: 0, cellSlice: 6, mallocBytes: 7, mallocThreshold: 10, mallocSlice: 12, jitThreshold: 16 };
const STRUCT_WORDS = 17;

// The generated bindings have a realm of their own.
const bindings: { memory: { buffer: ArrayBuffer }; registry: FinalizationRegistry<unknown> } = finish.constructor(
  'return { memory: $memory, registry: FinalizationRegistry.prototype }',
)();

// They register a finalizer for each request, which the engine never runs or frees. A borrowed handle needs none.
bindings.registry.register = () => {};

/** Returns a view of each struct that has these values at these offsets. */
function find(...fields: [number, number][]): Uint32Array[] {
  const words = new Uint32Array(bindings.memory.buffer);
  const [[firstOffset, first]] = fields;
  const found = [];
  for (let at = words.indexOf(first); at >= 0; at = words.indexOf(first, at + 1)) {
    const struct = words.subarray(at - firstOffset, at - firstOffset + STRUCT_WORDS);
    if (fields.every(([offset, value]) => struct[offset] === value)) found.push(struct);
  }
  return found;
}

function check(isSupported: boolean): void {
  if (!isSupported) throw new Error('unsupported JavaScript engine: use @bytecodealliance/componentize-js 0.23.0');
}

const tunables = find([TUNABLE.cellBase, 27 * MIB], [TUNABLE.smallHeapMax, 100 * MIB], [TUNABLE.mallocBase, 38 * MIB]);
const zones = find([ZONE.jitThreshold, 112 * MIB], [ZONE.cellSlice, SIZE_MAX], [ZONE.mallocSlice, SIZE_MAX]);
check(tunables.length === 1 && zones.length === 3);
// The smaller ones hold interned strings.
const [main, atoms, otherAtoms] = zones.sort((a, b) => b[ZONE.mallocBytes] - a[ZONE.mallocBytes]);
const total = (offset: number) => main[offset] + atoms[offset] + otherAtoms[offset];

/** The size of all objects and strings, without their buffers. It determines how long a collection takes. */
export const cellBytes = (): number => total(ZONE.cellBytes);

/** The size of their buffers. */
export const bufferBytes = (): number => total(ZONE.mallocBytes);

export function collect(): void {
  main[ZONE.mallocThreshold] = 0;
  // An allocation beyond the threshold requests a collection, which runs at the next loop head and sets a new threshold.
  for (let i = 0; i < 2; i++) void new ArrayBuffer(8192);
}

// By default, the nursery grows to 64 MiB, and buffers to 57 or 114 MiB. These values collect buffers at 42 MiB.
const [settings] = tunables;
settings[TUNABLE.maxNursery] = MIB / 2;
settings[TUNABLE.mallocBase] = 28 * MIB;
new DataView(settings.buffer, settings.byteOffset).setFloat64(4 * TUNABLE.highFrequencyGrowth, 1.5, true);
collect();
check(main[ZONE.mallocThreshold] === 42 * MIB);
