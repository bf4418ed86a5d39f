// The imports of wit/0.2/plugin.wit, as ComponentizeJS presents them. A failed import throws its enum case as `payload`.

declare module 'piko:plugin/http@0.2.0' {
  export type Header = [string, Uint8Array];
  export type Protocol = 'http' | 'tcp' | 'udp';
  export interface Response {
    status: number;
    headers: Header[];
    body: Uint8Array;
  }
  /** A client certificate that the node has verified. */
  export interface Certificate {
    subject: string;
    issuer: string;
    dnsNames: string[];
    emails: string[];
    uris: string[];
    /** SHA-256 of `der`, in lowercase hexadecimal. */
    fingerprint: string;
    der: Uint8Array;
  }
  export interface Message {
    header(name: string): Uint8Array | undefined;
    headerAll(name: string): Uint8Array[];
    headers(): Header[];
    setHeader(name: string, value: Uint8Array): void;
    appendHeader(name: string, value: Uint8Array): void;
    removeHeader(name: string): void;
    setBody(body: Uint8Array): void;
    allowPartialBody(): void;
    isBodyPartial(): boolean;
    transformBody(): void;
  }
  export interface Request extends Message {
    method(): string;
    setMethod(method: string): void;
    pathWithQuery(): string;
    setPathWithQuery(target: string): void;
    authority(): string;
    scheme(): string;
    clientIp(): string;
    protocol(): Protocol;
    tenant(): string | undefined;
    sni(): string | undefined;
    clientCertificate(): Certificate | undefined;
    claims(): string | undefined;
    token(): string | undefined;
    endpoint(): string | undefined;
    setEndpoint(id: string): void;
    setFallbacks(ids: string[], anyMethod: boolean): void;
    setUpstream(id: string, strict: boolean): void;
    retry(withBody: boolean): void;
    setResponseHeader(name: string, value: Uint8Array): void;
    appendResponseHeader(name: string, value: Uint8Array): void;
    state(key: string): Uint8Array | undefined;
    setState(key: string, value: Uint8Array): void;
    setLogField(key: string, value: string): void;
  }
  export interface ResponseHead extends Message {
    status(): number;
    setStatus(status: number): void;
    endpoint(): string;
    upstream(): string | undefined;
    errorCode(): string | undefined;
  }
}

declare module 'piko:plugin/body@0.2.0' {
  import type { Header } from 'piko:plugin/http@0.2.0';
  export function finish(): void;
  export function trailers(): Header[];
  export function setTrailer(name: string, value: Uint8Array): void;
  export function removeTrailer(name: string): void;
}

declare module 'piko:plugin/crypto@0.2.0' {
  export function digest(hash: string, data: Uint8Array): Uint8Array;
  export function hmac(hash: string, key: Uint8Array, data: Uint8Array): Uint8Array;
  export function verifyHmac(hash: string, key: Uint8Array, data: Uint8Array, tag: Uint8Array): boolean;
  export function verify(algorithm: string, key: Uint8Array, data: Uint8Array, signature: Uint8Array): boolean;
  export function sign(algorithm: string, key: Uint8Array, data: Uint8Array): Uint8Array;
  type Cipher = [algorithm: string, key: Uint8Array, nonce: Uint8Array, aad: Uint8Array, data: Uint8Array];
  export function encrypt(...args: Cipher): Uint8Array;
  export function decrypt(...args: Cipher): Uint8Array | undefined;
}

declare module 'piko:plugin/fetch@0.2.0' {
  import type { Header, Response } from 'piko:plugin/http@0.2.0';
  export interface FetchRequest {
    method: string;
    path: string;
    headers: Header[];
    body: Uint8Array;
    coalesce: boolean;
  }
  export function send(backend: string, request: FetchRequest): Response;
  export function sendDetached(backend: string, request: FetchRequest): void;
}

declare module 'piko:plugin/secrets@0.2.0' {
  export function get(name: string): Uint8Array | undefined;
}

declare module 'piko:plugin/files@0.2.0' {
  export function size(name: string): bigint | undefined;
  export function read(name: string, offset: bigint, len: number): Uint8Array | undefined;
}

declare module 'piko:plugin/log@0.2.0' {
  export function write(level: 'trace' | 'debug' | 'info' | 'warn' | 'error', message: string): void;
}

declare module 'piko:plugin/metrics@0.2.0' {
  export function counterAdd(name: string, delta: bigint): void;
}

declare module 'piko:plugin/cache@0.2.0' {
  export function get(key: string): Uint8Array | undefined;
  export function set(key: string, value: Uint8Array, ttlMs: bigint): void;
  function remove(key: string): void;
  export { remove as delete };
}

declare module 'piko:plugin/kv@0.2.0' {
  export function get(key: string): Uint8Array | undefined;
  export function set(key: string, value: Uint8Array, ttlMs: bigint | undefined): void;
  export function setIfAbsent(key: string, value: Uint8Array, ttlMs: bigint | undefined): boolean;
  export function increment(key: string, delta: bigint, ttlMs: bigint | undefined): bigint;
  function remove(key: string): void;
  export { remove as delete };
}

declare module 'piko:plugin/counters@0.2.0' {
  export function add(key: string, delta: bigint, windowMs: bigint): { value: bigint; resetMs: bigint };
}

declare module 'piko:plugin/router@0.2.0' {
  export function endpoints(prefix: string, limit: number): string[];
  export function upstreams(endpoint: string): number;
  export function upstreamIds(endpoint: string): string[];
}
