// The hooks that a plugin implements, and their results.

import type { Claims, Protocol, Request, ResponseHead } from './http.ts';
import { type Bytes, type HeadersInit, Response, pairs } from './values.ts';

/** Return nothing to continue, a response to stop, or `'read-body'` to have `onRequestBody` called. */
export type Verdict = void | Response | 'read-body';
/** Like `Verdict`, with `'observe-body'` to have `onResponseChunk` called. */
export type ResponseVerdict = Verdict | 'observe-body';
export type Admission = 'allow' | { deny: string };
/**
 * Return `allowAs(claims)`, `skip()`, or a response to deny the request unless another method allows it. The status of
 * that response must be 300 or more.
 */
export type Authentication = { tag: 'allow'; claims: Claims } | { tag: 'skip'; challenge?: string } | Response;

/** How a request ended. */
export interface Completion {
  /** 0 if none was sent. */
  status: number;
  /** The error code, such as `no_upstream`. */
  error?: string;
  bytesIn: number;
  bytesOut: number;
  durationMs: number;
}

/** An agent's request to serve an endpoint. */
export interface Listener {
  endpoint: string;
  protocol: Protocol;
  tenant?: string;
  agentId: string;
  agentIp: string;
  claims?: Claims;
  /** Custom domains that the agent requests. */
  hosts: string[];
  /** The public port that the agent requests; 0 for any. */
  port?: number;
}

type Awaitable<T> = T | Promise<T>;

/** A plugin's hooks. The node calls only those that are defined. An exception fails the call. */
export interface Plugin {
  /**
   * Runs once in every new instance, with the plugin's `config`: text unchanged, a YAML mapping as JSON, or an empty
   * string. Read secrets, the clock and random numbers here or later: top-level code runs at build time.
   */
  init?(config: string): Awaitable<void>;
  /**
   * Runs as a method of `access.any_of`, at each endpoint whose entry names the plugin. It may edit only headers, state
   * and log fields, and its edits of headers apply only if it allows the request.
   */
  onAuthenticate?(request: Request): Awaitable<Authentication>;
  /**
   * For a plugin whose `onRequest` makes the same check as its `onAuthenticate`. `onRequest` then runs only at endpoints
   * where `any_of` does not name the plugin.
   */
  authenticateReplacesRequest?: boolean;
  /** Runs before an upstream is chosen. */
  onRequest?(request: Request): Awaitable<Verdict>;
  /** Runs after `onRequest` returned `'read-body'`, or for every request without `onRequest`. */
  onRequestBody?(request: Request, body: Uint8Array): Awaitable<Verdict>;
  /** Runs with the head of each service response. */
  onResponse?(request: Request, response: ResponseHead): Awaitable<ResponseVerdict>;
  /** Runs after `onResponse` returned `'read-body'`, or for every response without `onResponse`. */
  onResponseBody?(request: Request, response: ResponseHead, body: Uint8Array): Awaitable<ResponseVerdict>;
  /** Receives a copy of the streaming body after `onResponse` returned `'observe-body'`, or without `onResponse`. */
  onResponseChunk?(request: Request, chunk: Uint8Array, end: boolean): Awaitable<void>;
  /**
   * Edits a response that the node, a policy or another plugin generated, also for a request that was rejected before
   * this plugin saw it. Only a 502 or 504 can become a 2xx.
   */
  onLocalResponse?(request: Request, response: ResponseHead, body: Uint8Array): Awaitable<void>;
  /** Runs once for every request that the plugin saw, however it ended. */
  onComplete?(request: Request, completion: Completion): Awaitable<void>;
  /** Admits an agent's listener. */
  onListen?(listener: Listener): Awaitable<Admission>;
  /** Admits a TCP connection, in place of `onRequest`. */
  onConnect?(connection: Request): Awaitable<Admission>;
  /** Runs after the plugin loads and then every `tick`, once per node. */
  onTick?(): Awaitable<void>;
  /** Runs once per node, for up to 3 s, when a reload replaces or removes this version and at shutdown. */
  onUnload?(): Awaitable<void>;
}

/** Returns its argument, typed as a plugin. */
export const definePlugin = (plugin: Plugin): Plugin => plugin;

/** A response. A string body defaults to plain text. */
export function respond(status: number, body: Bytes = '', headers: HeadersInit = []): Response {
  const all = [...pairs(headers)];
  if (typeof body === 'string' && body && !all.some(([name]) => name.toLowerCase() === 'content-type')) {
    all.push(['content-type', 'text/plain; charset=utf-8']);
  }
  return new Response(status, body, all);
}

/** Refuses a listener or connection, with a reason that the agent or client is shown. */
export const deny = (reason: string): Admission => ({ deny: reason });

/** Admits a request as the user that the claim `sub` names. `email` and `groups` reach the service too. */
export const allowAs = (claims: Claims): Authentication => ({ tag: 'allow', claims });

/** Reports that a request has no credential for this method. `challenge` is for `WWW-Authenticate`. */
export const skip = (challenge?: string): Authentication => ({ tag: 'skip', challenge });
