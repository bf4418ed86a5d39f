// The SDK for Piko plugins, contract piko:plugin@0.2.0. A plugin's default export is `definePlugin({...})`.

export type { Chunk, Transform } from './body.ts';
export { PikoError, type ErrorCode } from './errors.ts';
export { events, lines, type Event } from './framing.ts';
export type { Certificate, Claims, Protocol, Request, ResponseHead } from './http.ts';
export { cache, count, fetch, fetchDetached, files, kv, log, metrics, router, secret } from './node.ts';
export type { FetchOptions } from './node.ts';
export { allowAs, definePlugin, deny, respond, skip } from './plugin.ts';
export type { Admission, Authentication, Completion, Listener, Plugin, ResponseVerdict, Verdict } from './plugin.ts';
export { Response, text, type Bytes, type HeadersInit } from './values.ts';
