// The contract's exports, which build.mjs binds to the plugin.

import type * as host from 'piko:plugin/http@0.2.0';
import { runTransform } from './body.ts';
import './crypto.ts';
import { connectHost } from './crypto/host.ts';
import { describe } from './errors.ts';
import { collector, resetLimits } from './heap.ts';
import { Request, ResponseHead, parseClaims } from './http.ts';
import type { Admission, Authentication, Listener, Plugin, ResponseVerdict, Verdict } from './plugin.ts';
import { Response, adopt, encodeHeaders } from './values.ts';

const HOOKS = [
  'onRequest',
  'onRequestBody',
  'onResponse',
  'onResponseBody',
  'onResponseChunk',
  'onComplete',
  'onListen',
  'onConnect',
  'onTick',
] as const;

/** The hooks that the contract's `hook-set` has no flag for. */
const MORE_HOOKS = [
  ['onAuthenticate', 'on-authenticate'],
  ['onLocalResponse', 'on-local-response'],
  ['onUnload', 'on-unload'],
] as const;

interface RawCompletion {
  status: number;
  error?: string;
  bytesIn: bigint;
  bytesOut: bigint;
  durationMs: bigint;
}

function moreHooks(plugin: Plugin): string[] {
  const names: string[] = MORE_HOOKS.filter(([method]) => typeof plugin[method] === 'function').map(([, name]) => name);
  if (plugin.authenticateReplacesRequest) names.push('authenticate-replaces-request');
  return names;
}

const encodeResponse = ({ status, headers, body }: Response) => ({ status, headers: encodeHeaders(headers), body });

// JavaScript plugins can return anything, and a mistake must not let a request through.
function verdict(value: Verdict | ResponseVerdict) {
  if (value === undefined) return { tag: 'next' };
  if (value === 'read-body') return { tag: value };
  if (!(value instanceof Response)) throw new TypeError('invalid verdict: return nothing or respond(...)');
  return { tag: 'respond', val: encodeResponse(value) };
}

const responseVerdict = (value: ResponseVerdict) => (value === 'observe-body' ? { tag: value } : verdict(value));

function authentication(value: Authentication | undefined) {
  if (value instanceof Response) return { tag: 'deny', val: encodeResponse(value) };
  if (value?.tag === 'allow' && typeof value.claims === 'object') return { tag: 'allow', val: JSON.stringify(value.claims) };
  if (value?.tag === 'skip' && typeof (value.challenge ?? '') === 'string') return { tag: 'skip', val: value.challenge };
  throw new TypeError('invalid authentication: return allowAs(claims), skip() or respond(...)');
}

function admission(value: Admission | undefined) {
  if (value === 'allow') return { tag: value };
  if (typeof value?.deny !== 'string') throw new TypeError("invalid admission: return 'allow' or deny(...)");
  return { tag: 'deny', val: value.deny };
}

function receive(body: Uint8Array): Uint8Array {
  collector()(body.length);
  return adopt(body);
}

/** `positions` returns the source position of each line of the bundle. */
export function bind(plugin: Plugin, positions: () => string[]) {
  if (plugin.authenticateReplacesRequest && typeof plugin.onAuthenticate !== 'function') {
    throw new TypeError('authenticateReplacesRequest needs onAuthenticate');
  }
  // The bindings turn a thrown string into the call's error, and trap on anything else.
  const guard =
    <Args extends unknown[], T>(hook: (...args: Args) => T) =>
    async (...args: Args) => {
      try {
        return await hook(...args);
      } catch (error) {
        throw describe(error, positions());
      }
    };
  return {
    lifecycle: {
      hooks: () => Object.fromEntries(HOOKS.map((name) => [name, typeof plugin[name] === 'function'])),
      init: guard((config: string) => {
        connectHost();
        resetLimits();
        return plugin.init?.(config);
      }),
    },
    moreHooks: { moreHooks: () => moreHooks(plugin) },
    authenticateHook: {
      onAuthenticate: guard(async (req: host.Request) => authentication(await plugin.onAuthenticate?.(new Request(req)))),
    },
    requestHook: {
      onRequest: guard(async (req: host.Request) => verdict(await plugin.onRequest?.(new Request(req)))),
    },
    requestBodyHook: {
      onRequestBody: guard(async (req: host.Request, body: Uint8Array) =>
        verdict(await plugin.onRequestBody?.(new Request(req), receive(body))),
      ),
    },
    responseHook: {
      onResponse: guard(async (req: host.Request, resp: host.ResponseHead) =>
        responseVerdict(await plugin.onResponse?.(new Request(req), new ResponseHead(resp))),
      ),
    },
    responseBodyHook: {
      onResponseBody: guard(async (req: host.Request, resp: host.ResponseHead, body: Uint8Array) =>
        responseVerdict(await plugin.onResponseBody?.(new Request(req), new ResponseHead(resp), receive(body))),
      ),
    },
    responseChunkHook: {
      onResponseChunk: guard((req: host.Request, chunk: Uint8Array, end: boolean) =>
        plugin.onResponseChunk?.(new Request(req), receive(chunk), end),
      ),
    },
    transformHook: {
      onTransform: guard((req: host.Request, chunk: Uint8Array, end: boolean) =>
        runTransform(new Request(req), chunk, end),
      ),
    },
    localResponseHook: {
      onLocalResponse: guard((req: host.Request, resp: host.ResponseHead, body: Uint8Array) =>
        plugin.onLocalResponse?.(new Request(req), new ResponseHead(resp), receive(body)),
      ),
    },
    completeHook: {
      onComplete: guard((req: host.Request, { bytesIn, bytesOut, durationMs, ...rest }: RawCompletion) =>
        plugin.onComplete?.(new Request(req), {
          ...rest,
          bytesIn: Number(bytesIn),
          bytesOut: Number(bytesOut),
          durationMs: Number(durationMs),
        }),
      ),
    },
    listenHook: {
      onListen: guard(async (listener: Omit<Listener, 'claims'> & { claims?: string }) =>
        admission(await plugin.onListen?.({ ...listener, claims: parseClaims(listener.claims) })),
      ),
    },
    connectHook: {
      onConnect: guard(async (conn: host.Request) => admission(await plugin.onConnect?.(new Request(conn)))),
    },
    tickHook: { onTick: guard(() => plugin.onTick?.()) },
    unloadHook: { onUnload: guard(() => plugin.onUnload?.()) },
  };
}
