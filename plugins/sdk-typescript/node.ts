// The node's services. For time and random numbers, use `Date`, `performance`, `setTimeout` and `crypto`.

import * as hostCache from 'piko:plugin/cache@0.2.0';
import * as hostCounters from 'piko:plugin/counters@0.2.0';
import * as hostFetch from 'piko:plugin/fetch@0.2.0';
import * as hostFiles from 'piko:plugin/files@0.2.0';
import * as hostKv from 'piko:plugin/kv@0.2.0';
import * as hostLog from 'piko:plugin/log@0.2.0';
import * as hostMetrics from 'piko:plugin/metrics@0.2.0';
import * as hostRouter from 'piko:plugin/router@0.2.0';
import * as hostSecrets from 'piko:plugin/secrets@0.2.0';
import { attempt } from './errors.ts';
import { type Bytes, type HeadersInit, Response, adopt, bytes, decodeHeaders, encodeHeaders } from './values.ts';

export interface FetchOptions {
  /** Defaults to GET. */
  method?: string;
  /** Appended to the backend's URL: empty, or starting with `/` or `?`. */
  path?: string;
  headers?: HeadersInit;
  body?: Bytes;
  /** Shares one response among identical concurrent requests. */
  coalesce?: boolean;
}

function encodeRequest(options: FetchOptions): hostFetch.FetchRequest {
  const { method = 'GET', path = '', headers = [], body = '', coalesce = false } = options;
  return { method, path, headers: encodeHeaders(headers), body: bytes(body), coalesce };
}

/** Sends a request to one of the plugin's `backends` and waits for the response. Throws `PikoError` without one. */
export function fetch(backend: string, options: FetchOptions = {}): Response {
  const response = attempt(`fetch ${backend}`, () => hostFetch.send(backend, encodeRequest(options)));
  return new Response(response.status, adopt(response.body), decodeHeaders(response.headers));
}

/** Sends a request in the background and discards the response. */
export function fetchDetached(backend: string, options: FetchOptions = {}): void {
  attempt(`fetch ${backend}`, () => hostFetch.sendDetached(backend, encodeRequest(options)));
}

/** One of the plugin's `secrets`. */
export const secret = (name: string): Uint8Array | undefined => adopt(hostSecrets.get(name));

/** The plugin's `files`. Both functions return undefined for an unknown name. */
export const files = {
  size(name: string): number | undefined {
    const size = hostFiles.size(name);
    return size === undefined ? undefined : Number(size);
  },
  /** Reads the whole file, or a range of it. */
  read(name: string, offset = 0, length = Infinity): Uint8Array | undefined {
    const size = files.size(name);
    if (size === undefined) return undefined;
    const contents = new Uint8Array(Math.max(0, Math.min(length, size - offset)));
    for (let at = 0; at < contents.length; ) {
      const chunk = hostFiles.read(name, BigInt(offset + at), contents.length - at);
      if (!chunk?.length) return contents.subarray(0, at);
      contents.set(chunk, at);
      at += chunk.length;
    }
    return contents;
  },
};

/** The node's log. `console` writes there too. */
export const log = {
  trace: (message: string): void => hostLog.write('trace', String(message)),
  debug: (message: string): void => hostLog.write('debug', String(message)),
  info: (message: string): void => hostLog.write('info', String(message)),
  warn: (message: string): void => hostLog.write('warn', String(message)),
  error: (message: string): void => hostLog.write('error', String(message)),
};

/** A negative value would wrap around. */
const unsigned = (value: number): bigint => BigInt(Math.max(0, Math.ceil(value)));
const expiry = (ttlMs?: number): bigint | undefined => (ttlMs === undefined ? undefined : unsigned(ttlMs));

export const metrics = {
  /** Adds to `piko_plugin_counted_total{plugin, name}`. */
  add: (name: string, delta = 1): void => hostMetrics.counterAdd(name, unsigned(delta)),
};

/** A best-effort cache shared by the plugin's instances on one node. */
export const cache = {
  get: (key: string): Uint8Array | undefined => adopt(hostCache.get(key)),
  set: (key: string, value: Bytes, ttlMs: number): void => hostCache.set(key, bytes(value), unsigned(ttlMs)),
  delete: (key: string): void => hostCache.delete(key),
};

/** The plugin's key-value store. With `store.url`, all nodes share it. Without `ttlMs`, a value never expires. */
export const kv = {
  get: (key: string): Uint8Array | undefined => attempt('kv.get', () => adopt(hostKv.get(key))),
  set: (key: string, value: Bytes, ttlMs?: number): void =>
    attempt('kv.set', () => hostKv.set(key, bytes(value), expiry(ttlMs))),
  /** Atomically stores a value unless the key exists, and returns whether it did. */
  setIfAbsent: (key: string, value: Bytes, ttlMs?: number): boolean =>
    attempt('kv.setIfAbsent', () => hostKv.setIfAbsent(key, bytes(value), expiry(ttlMs))),
  delete: (key: string): void => attempt('kv.delete', () => hostKv.delete(key)),
  /** Atomically adds `delta`, which must not be negative, and returns the new value. Only a new counter uses `ttlMs`. */
  increment(key: string, delta = 1, ttlMs?: number): number {
    // ComponentizeJS 0.23 traps on a negative s64 argument.
    if (delta < 0) throw new RangeError('kv.increment: delta must not be negative in JavaScript');
    return Number(attempt('kv.increment', () => hostKv.increment(key, BigInt(delta), expiry(ttlMs))));
  },
};

/** Adds to a fixed-window counter. Returns the window's total and the time until the window ends. */
export function count(key: string, delta: number, windowMs: number): { value: number; resetMs: number } {
  const { value, resetMs } = attempt('count', () => hostCounters.add(key, unsigned(delta), unsigned(windowMs)));
  return { value: Number(value), resetMs: Number(resetMs) };
}

export const router = {
  /** Sorted endpoints that start with `prefix` and have an upstream. */
  endpoints: (prefix = '', limit = 1000): string[] => hostRouter.endpoints(prefix, limit),
  /** The number of upstreams of an endpoint. */
  upstreams: (endpoint: string): number => hostRouter.upstreams(endpoint),
  /** The sorted IDs of up to 1000 agents in the cluster that would take a new request for an endpoint. */
  upstreamIds: (endpoint: string): string[] => hostRouter.upstreamIds(endpoint),
};
