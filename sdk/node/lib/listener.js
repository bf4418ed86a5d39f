// The native listener, and the dispatch of its events. Its two wakeup sockets are what keeps the process alive.
'use strict';

const net = require('node:net');
const { inspect } = require('node:util');
const { PikoError } = require('./error.js');
const { start } = require('./native.js');

/** @typedef {import('./index.d.ts').Options} Options */
/** @typedef {(connection: import('./native.js').Connection) => void} Accept */

class Listener {
  #native;
  #wakeups;
  #tokenProvider;
  #onEvent;
  #signal;
  #isClosing = false;
  /** @type {{ cause: unknown } | undefined} The token provider's last error. */
  #providerError;
  /** @type {(error?: Error) => void} */
  #settleReady = () => {};
  /** @type {(error?: Error) => void} */
  #settleEnded = () => {};
  // These resolve with the error, so that only `closed` can become an unhandled rejection.
  /** @type {Promise<Error | undefined>} */
  #ready = new Promise((resolve) => (this.#settleReady = resolve));
  /** @type {Promise<Error | undefined>} */
  #ended = new Promise((resolve) => (this.#settleEnded = resolve));

  /**
   * @param {string} endpoint
   * @param {string | Accept} target The address to forward to, or the function that takes each connection.
   * @param {Options} options
   */
  constructor(endpoint, target, { signal, tokenProvider, onEvent, ...options }) {
    signal?.throwIfAborted();
    for (const [name, callback] of Object.entries({ tokenProvider, onEvent })) {
      if (callback != null && typeof callback !== 'function') {
        throw new PikoError('invalid_config', `${name}: must be a function`);
      }
    }
    this.#tokenProvider = tokenProvider;
    this.#onEvent = onEvent;
    this.#native = start({
      endpoint,
      addr: typeof target === 'string' ? target : null,
      has_token_provider: tokenProvider != null,
      options: encodeOptions(options),
      env: Object.fromEntries(Object.entries(process.env).filter(([name]) => name.startsWith('PIKO_'))),
    });
    this.endpoint = endpoint;
    /** @type {Promise<void>} */
    this.closed = this.#ended.then((error) => error && Promise.reject(error));

    const accept = typeof target === 'string' ? () => {} : target;
    const events = watch(this.#native.eventsFd, () => this.#native.nextEvent(), (json) => this.#dispatch(json));
    events.once('close', () => this.#finish(new PikoError('closed', 'the listener stopped unexpectedly')));
    this.#wakeups = [events, watch(this.#native.connectionsFd, () => this.#native.nextConnection(), accept)];

    this.#signal = signal;
    const close = () => void this.close();
    signal?.addEventListener('abort', close);
    this.afterClose(() => signal?.removeEventListener('abort', close));
  }

  /** Resolves once a node has confirmed the endpoint. */
  async opened() {
    const error = await this.#ready;
    if (error || this.#signal?.aborted) {
      this.closed.catch(() => {});
      throw this.#signal?.aborted ? this.#signal.reason : error;
    }
  }

  get isClosing() {
    return this.#isClosing;
  }

  /** @returns {string | null} */
  get url() {
    return JSON.parse(this.#native.public()).url;
  }

  /** @returns {string | null} */
  get address() {
    return JSON.parse(this.#native.public()).address;
  }

  /** @returns {string[]} */
  get hosts() {
    return JSON.parse(this.#native.public()).hosts;
  }

  /** @param {string} token */
  setToken(token) {
    // The native module's own error would quote the value.
    if (typeof token !== 'string') throw new PikoError('invalid_config', 'token: must be a string');
    this.#native.setToken(token);
  }

  async close() {
    this.#isClosing = true;
    this.#native.close();
    // Otherwise the process could exit with this promise pending.
    this.ref();
    await this.#ended;
  }

  abort() {
    this.#native.abort();
    return this.close();
  }

  ref() {
    for (const socket of this.#wakeups) if (!socket.destroyed) socket.ref();
    return this;
  }

  unref() {
    for (const socket of this.#wakeups) if (!socket.destroyed) socket.unref();
    return this;
  }

  /**
   * For cleanup inside this package. Unlike a handler on `closed`, it does not hide an error from the program.
   * @param {() => void} callback
   */
  afterClose(callback) {
    void this.#ended.then(callback);
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }

  [inspect.custom]() {
    return `Listener ${inspect({ endpoint: this.endpoint, url: this.url })}`;
  }

  /** @param {string} json */
  #dispatch(json) {
    const event = JSON.parse(json);
    switch (event.type) {
      case 'ready':
        return this.#settleReady();
      case 'closed':
        return this.#finish(event.error && new PikoError(event.error.code, event.error.message, this.#providerError));
      case 'token':
        return void this.#provideToken(event.id);
      case 'connected':
        return this.#onEvent?.({ type: 'connected', nodeId: event.node_id });
      case 'failed': {
        const { reason, attempts, delay_ms: delay } = event;
        return this.#onEvent?.({ type: 'failed', reason, attempts, delay });
      }
      case 'disconnected':
        return this.#onEvent?.({ type: 'disconnected', reason: event.reason });
    }
  }

  /** @param {Error | null} error */
  #finish(error) {
    this.#settleReady(error ?? new PikoError('closed', 'the listener was closed while connecting'));
    this.#settleEnded(error ?? undefined);
  }

  /** @param {number} id */
  async #provideToken(id) {
    try {
      const token = await this.#tokenProvider?.();
      if (typeof token !== 'string') throw new TypeError(`tokenProvider must return a string, not ${typeof token}`);
      this.#native.resolveToken(id, token);
      this.#providerError = undefined;
    } catch (cause) {
      this.#providerError = { cause };
      // Only the name is passed on, since the message may contain a secret.
      this.#native.rejectToken(id, `threw ${cause instanceof Error ? cause.name : typeof cause}`);
    }
  }
}

/**
 * Drops unset options. A value that JSON would lose becomes an object, which the native module rejects by name.
 * @param {object} options
 */
function encodeOptions(options) {
  const given = Object.entries(options).filter(([, value]) => value != null);
  const isLost = (/** @type {unknown} */ value) => ['function', 'symbol', 'bigint'].includes(typeof value);
  return Object.fromEntries(given.map(([name, value]) => [name, isLost(value) ? {} : value]));
}

/**
 * Passes the items of a native queue to `handle`, until its wakeup socket closes.
 * @template T
 * @param {number} fd
 * @param {() => T | null} next
 * @param {(item: T) => void} handle
 */
function watch(fd, next, handle) {
  return new net.Socket({ fd, readable: true, writable: false }).on('data', (wakeups) => {
    // There is one byte per item. Draining the queue instead could starve the event loop while it is being refilled.
    for (let count = wakeups.length, item; count > 0 && (item = next()) !== null; count--) {
      // Deferred, so that a handler that throws does not lose the items after it.
      process.nextTick(handle, item);
    }
  });
}

module.exports = { Listener };
