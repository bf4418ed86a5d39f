/// <reference types="node" />
/// <reference lib="esnext.disposable" />
import type { Server } from 'node:net';

/** A missing option comes from the same `PIKO_*` variable as in `piko agent`. Durations are in milliseconds. */
export interface Options {
  /** The cluster's upstream port. Default: `http://localhost:8001`. */
  url?: string | URL;
  token?: string;
  /** A file with the token. When it changes, open tunnels switch to the new token. */
  tokenFile?: string;
  /** Called before each handshake, and before the token expires. */
  tokenProvider?: () => string | Promise<string>;
  tenant?: string;
  /** PEM certificates to trust instead of the system's. */
  caFile?: string;
  /** A client certificate, with its key in `keyFile`. */
  certFile?: string;
  keyFile?: string;
  /** The name that the node's certificate must match. */
  serverName?: string;
  proxyUrl?: string | URL;
  transport?: 'auto' | 'upgrade' | 'websocket';
  /** Extra handshake headers, as `NAME: VALUE`. */
  headers?: readonly string[];
  tunnels?: number;
  /** The time limit for the first connection. Default: 30000. */
  connectTimeout?: number;
  /** The time limit for response headers. Default: 60000. */
  timeout?: number;
  /** How long `close` waits for requests in flight. Default: 60000. */
  gracePeriod?: number;
  /** Register a TCP listener. Default: true for a `net.Server` that is not an `http.Server`, otherwise false. */
  tcp?: boolean;
  /** Host names to claim for the endpoint. */
  hosts?: readonly string[];
  /** A public port for a TCP listener, or 0 for any. */
  remotePort?: number;
  /** From 0 (preferred) to 255. */
  priority?: number;
  /** The client addresses and CIDR ranges that may connect. */
  allowIps?: readonly string[];
  /** The load balancers in front of the nodes, which are skipped to find an HTTP client's address. */
  trustedProxies?: readonly string[];
  onEvent?: (event: Event) => void;
  /** Cancels connecting, or closes the listener. */
  signal?: AbortSignal;
}

export type Event =
  /** A tunnel to this node is open. */
  | { type: 'connected'; nodeId: string }
  /** A connection attempt failed, and is retried after `delay`. `attempts` counts consecutive failures. */
  | { type: 'failed'; reason: string; attempts: number; delay: number }
  /** The last tunnel has closed, and the listener is reconnecting. */
  | { type: 'disconnected'; reason: string };

/** A registered endpoint. It keeps the process alive until it is closed. */
export interface Listener extends AsyncDisposable {
  readonly endpoint: string;
  /** The public URL, if the node knows it (`proxy.public_url`). */
  readonly url: string | null;
  /** The public port of a TCP listener as `HOST:PORT`. The host is empty if the node does not know its name. */
  readonly address: string | null;
  /** The host names that the node granted. */
  readonly hosts: string[];
  /** Resolves when the listener is closed, and rejects with a `PikoError` if an error closed it. */
  readonly closed: Promise<void>;
  /** Replaces the token, token file or provider, and renews the open tunnels. */
  setToken(token: string): void;
  /** Unregisters the endpoint, and waits up to `gracePeriod` for requests in flight. */
  close(): Promise<void>;
  /** Closes the listener at once, and resets its connections. */
  abort(): Promise<void>;
  /** Lets the process exit while the listener is open. */
  unref(): this;
  /** Undoes `unref`. */
  ref(): this;
}

/** A listener could not start, or has ended. */
export class PikoError extends Error {
  constructor(code: string, message: string, options?: { cause?: unknown });
  /** The node's error code, such as `invalid_token`, or a local one, such as `connect_timeout`. */
  readonly code: string;
}

/** Forwards an endpoint to `addr`: a port, `host:port`, a URL or `unix:PATH`. Resolves once a node has confirmed it. */
export function forward(endpoint: string, addr: number | string, options?: Options): Promise<Listener>;

/** Gives an endpoint's connections to a server, which needs no local port. Resolves once a node has confirmed it. */
export function listen(server: Server, endpoint: string, options?: Options): Promise<Listener>;
