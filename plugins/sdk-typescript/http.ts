// The request and response that hooks read and edit. Both are valid only during their hook.

import type * as host from 'piko:plugin/http@0.2.0';
import { type Transform, registerTransform } from './body.ts';
import { attempt } from './errors.ts';
import { type Bytes, adopt, bytes, decodeHeaders, text } from './values.ts';

export type Certificate = host.Certificate;
export type Protocol = host.Protocol;
/** The verified claims of a token. */
export type Claims = Record<string, unknown>;

export const parseClaims = (json: string | undefined): Claims | undefined => (json ? JSON.parse(json) : undefined);

/** Header names are case-insensitive. A rejected edit throws `PikoError` and changes nothing. */
class Message<Raw extends host.Message> {
  protected readonly raw: Raw;

  constructor(raw: Raw) {
    this.raw = raw;
  }

  /** The header's first value. */
  header(name: string): string | undefined {
    return text(this.raw.header(name));
  }

  /** All values of the header. */
  headerAll(name: string): string[] {
    return this.raw.headerAll(name).map((value) => text(value));
  }

  /** All headers, with lowercase names. */
  headers(): [string, string][] {
    return decodeHeaders(this.raw.headers());
  }

  /** Replaces all values of the header. */
  setHeader(name: string, value: Bytes): void {
    attempt(`set header ${name}`, () => this.raw.setHeader(name, bytes(value)));
  }

  appendHeader(name: string, value: Bytes): void {
    attempt(`append header ${name}`, () => this.raw.appendHeader(name, bytes(value)));
  }

  removeHeader(name: string): void {
    attempt(`remove header ${name}`, () => this.raw.removeHeader(name));
  }

  /** Replaces the bytes that `onRequestBody`, `onResponseBody` or `onLocalResponse` received. */
  setBody(body: Bytes): void {
    attempt('set body', () => this.raw.setBody(bytes(body)));
  }

  /** A verdict like `'read-body'`, but the body hook receives the first `max_body` bytes of a larger body. */
  readStartOfBody(): 'read-body' {
    attempt('read start of body', () => this.raw.allowPartialBody());
    return 'read-body';
  }

  /** Whether the body hook received only the start of the body. */
  get isBodyPartial(): boolean {
    return this.raw.isBodyPartial();
  }

  /** Passes the body through `transform` as it streams. Only in this message's own hook or body hook. */
  transformBody(transform: Transform): void {
    attempt('transform body', () => this.raw.transformBody());
    registerTransform(transform);
  }
}

/** A request or TCP connection. */
export class Request extends Message<host.Request> {
  get method(): string {
    return this.raw.method();
  }

  /** HEAD and CONNECT cannot be set or replaced. */
  setMethod(method: string): void {
    attempt('set method', () => this.raw.setMethod(method));
  }

  /** The target, such as `/a/b?c=d`, neither decoded nor normalized. */
  get pathWithQuery(): string {
    return this.raw.pathWithQuery();
  }

  /** The target without its query. */
  get path(): string {
    return this.pathWithQuery.replace(/\?.*/, '');
  }

  /** A copy of the query's parameters. */
  get query(): URLSearchParams {
    return new URLSearchParams(this.pathWithQuery.replace(/^[^?]*/, ''));
  }

  /** The target must start with `/` and be percent-encoded. */
  setPathWithQuery(target: string): void {
    attempt('set path', () => this.raw.setPathWithQuery(target));
  }

  /** The Host header, including the port. */
  get authority(): string {
    return this.raw.authority();
  }

  get scheme(): string {
    return this.raw.scheme();
  }

  get clientIp(): string {
    return this.raw.clientIp();
  }

  get protocol(): Protocol {
    return this.raw.protocol();
  }

  /** Undefined for the default tenant. */
  get tenant(): string | undefined {
    return this.raw.tenant();
  }

  get sni(): string | undefined {
    return this.raw.sni();
  }

  get clientCertificate(): Certificate | undefined {
    const certificate = this.raw.clientCertificate();
    return certificate && { ...certificate, der: adopt(certificate.der) };
  }

  get claims(): Claims | undefined {
    return parseClaims(this.raw.claims());
  }

  /** The token that `claims` are from. Undefined unless the operator has set `token: true` for this plugin. */
  get token(): string | undefined {
    return this.raw.token();
  }

  get endpoint(): string | undefined {
    return this.raw.endpoint();
  }

  /** Routes the request to another endpoint. */
  setEndpoint(id: string): void {
    attempt('set endpoint', () => this.raw.setEndpoint(id));
  }

  /** Names up to 4 endpoints to try in order. `anyMethod` also resends requests that are not idempotent. */
  setFallbacks(ids: string[], { anyMethod = false } = {}): void {
    attempt('set fallbacks', () => this.raw.setFallbacks(ids, anyMethod));
  }

  /**
   * Prefers one agent of the request's endpoint for this attempt. A later `setEndpoint` clears the choice.
   *
   * `id` is from `ResponseHead.upstream` or `router.upstreamIds`, and may come from a client. With `strict`, the request
   * fails as `no_upstream` rather than go to another agent. Throws `PikoError` with `invalid-value` if `id` does not
   * have the form of an ID.
   */
  setUpstream(id: string, options: { strict?: boolean } = {}): void {
    // In JavaScript, `setUpstream(id, true)` would otherwise not be strict.
    if (typeof options !== 'object') throw new TypeError('setUpstream: expected { strict: true } or no options');
    attempt('set upstream', () => this.raw.setUpstream(id, options.strict ?? false));
  }

  /**
   * Discards the response, and runs this plugin's request hooks again on the request as they first received it. Use
   * `setState` to tell them what to change. This declares that the request is safe to repeat, whatever its method.
   *
   * Only in `onResponse` and `onResponseBody`, and in `onLocalResponse` for a missing, failed or overloaded upstream.
   * Throws `PikoError` with `too-large` if the node no longer has the whole body, and with `forbidden` after four
   * retries or if the request cannot be repeated. The response then stands.
   */
  retry({ withBody }: { withBody: boolean }): void {
    // In JavaScript, `retry(true)` would otherwise drop the body.
    if (typeof withBody !== 'boolean') throw new TypeError('retry: expected { withBody: true } or { withBody: false }');
    attempt('retry', () => this.raw.retry(withBody));
  }

  /** The first cookie of this name, undecoded. */
  cookie(name: string): string | undefined {
    const prefix = `${name}=`;
    const pairs = this.headerAll('cookie').join(';').split(';');
    return pairs.find((pair) => pair.trimStart().startsWith(prefix))?.trim().slice(prefix.length);
  }

  /** Sets a header of the eventual response, proxied or local. */
  setResponseHeader(name: string, value: Bytes): void {
    attempt(`set response header ${name}`, () => this.raw.setResponseHeader(name, bytes(value)));
  }

  appendResponseHeader(name: string, value: Bytes): void {
    attempt(`append response header ${name}`, () => this.raw.appendResponseHeader(name, bytes(value)));
  }

  /** A value that any plugin stored earlier in this request. */
  state(key: string): Uint8Array | undefined {
    return adopt(this.raw.state(key));
  }

  /** Stores a value for all later hooks of this request. */
  setState(key: string, value: Bytes): void {
    attempt(`set state ${key}`, () => this.raw.setState(key, bytes(value)));
  }

  /** Adds a field to the request's access log line. */
  setLogField(key: string, value: string): void {
    attempt(`set log field ${key}`, () => this.raw.setLogField(key, value));
  }
}

/** The head of a response. */
export class ResponseHead extends Message<host.ResponseHead> {
  get status(): number {
    return this.raw.status();
  }

  /** 204, 205 and 304 cannot be set or replaced. */
  setStatus(status: number): void {
    attempt('set status', () => this.raw.setStatus(status));
  }

  /** The endpoint that responded, which may be a fallback. */
  get endpoint(): string {
    return this.raw.endpoint();
  }

  /** The ID of the agent that responded, for `Request.setUpstream`. Undefined if no agent did. */
  get upstream(): string | undefined {
    return this.raw.upstream();
  }

  /** A code such as `no_upstream` if the node or an agent generated the response. */
  get errorCode(): string | undefined {
    return this.raw.errorCode();
  }
}
