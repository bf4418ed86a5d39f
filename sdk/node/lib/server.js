// The listeners and tunneled connections of a server, which its own methods and events then cover like a local port's.
'use strict';

const { TunnelSocket } = require('./socket.js');

/** @typedef {InstanceType<typeof import('./listener.js').Listener>} Listener */
/** @typedef {Partial<Pick<import('node:http').Server, 'closeAllConnections' | 'closeIdleConnections'>>} HttpMethods */
/** @typedef {import('node:net').Server & HttpMethods & { _emitCloseIfDrained?(): void }} Server */

/** What `address()` returns to `listening` handlers, which expect a port. */
const NO_ADDRESS = Object.freeze({ address: '0.0.0.0', family: 'IPv4', port: 0 });

/** @type {WeakMap<Server, TunneledServer>} */
const tunneled = new WeakMap();

class TunneledServer {
  #server;
  /** @type {Set<Listener>} Those that have not ended, including the ones that are connecting or draining. */
  #listeners = new Set();
  /** @type {Set<Listener>} Those that a node has confirmed, until they end or the server is closed. */
  #open = new Set();
  /** @type {Set<InstanceType<typeof TunnelSocket>>} */
  #sockets = new Set();
  #isAnnouncing = false;
  /** `close()` was called, and `close` is still to be emitted. */
  #isClosing = false;
  /** `closeAllConnections()` also covers the connections that are still in the tunnel. */
  #isForced = false;

  /** @param {Server} server */
  static of(server) {
    const state = tunneled.get(server) ?? new TunneledServer(server);
    tunneled.set(server, state);
    return state;
  }

  /** @param {Server} server */
  constructor(server) {
    this.#server = server;
    this.#extendState();
    this.#extendClose();
  }

  /** @param {Listener} listener */
  add(listener) {
    this.#listeners.add(listener);
    listener.afterClose(() => {
      this.#listeners.delete(listener);
      this.#open.delete(listener);
      if (this.#isClosing) this.#server._emitCloseIfDrained?.();
    });
  }

  /**
   * Emits `listening` for the first listener. An `http.Server` tracks its connections only after that event.
   * @param {Listener} listener
   */
  confirm(listener) {
    if (this.#open.has(listener) || listener.isClosing || !this.#listeners.has(listener)) return;
    const wasListening = this.#server.listening;
    this.#open.add(listener);
    this.#isClosing = this.#isForced = false;
    if (wasListening) return;
    this.#isAnnouncing = true;
    try {
      this.#server.emit('listening');
    } finally {
      this.#isAnnouncing = false;
    }
  }

  /** @param {import('./native.js').Connection} connection */
  accept(connection) {
    const socket = new TunnelSocket(connection, this.#server);
    if (this.#isForced) return void socket.destroy();
    this.#sockets.add(socket);
    socket.once('close', () => {
      this.#sockets.delete(socket);
      if (this.#isClosing) this.#server._emitCloseIfDrained?.();
    });
    this.#server.emit('connection', socket);
  }

  #extendState() {
    const server = this.#server;
    const { address, getConnections } = server;
    Object.defineProperty(server, 'listening', {
      configurable: true,
      get: () => this.#open.size > 0 || Reflect.get(Object.getPrototypeOf(server), 'listening', server),
    });
    server.address = () => address.call(server) ?? (this.#isAnnouncing ? NO_ADDRESS : null);
    server.getConnections = (callback) => {
      const open = [...this.#sockets].filter((socket) => !socket.destroyed).length;
      return getConnections.call(server, (error, local) => callback(error, error ? local : local + open));
    };
  }

  #extendClose() {
    const server = this.#server;
    let isInClose = false;
    const { close, closeAllConnections, closeIdleConnections, _emitCloseIfDrained: emitCloseIfDrained } = server;
    server.close = (callback) => {
      const wasOpen = this.#open.size > 0;
      this.#isClosing = true;
      this.#open.clear();
      for (const listener of this.#listeners) void listener.close();
      // The only error is that the server has no local port.
      const done = wasOpen && typeof callback === 'function' ? () => callback() : callback;
      isInClose = true;
      try {
        return close.call(server, done);
      } finally {
        isInClose = false;
      }
    };
    // `net.Server` has no public way to delay its `close` event.
    server._emitCloseIfDrained = () => {
      if (this.#isClosing && this.#listeners.size + this.#sockets.size > 0) return;
      emitCloseIfDrained?.call(server);
    };
    server.on('close', () => (this.#isClosing = this.#isForced = false));
    // The inherited method of a `net.Server` does nothing without a local port.
    server[Symbol.asyncDispose] = () => new Promise((resolve) => server.close(() => resolve()));
    if (!closeAllConnections || !closeIdleConnections) return;
    server.closeIdleConnections = () => {
      const closeIdle = () => closeIdleConnections.call(server);
      // `close()` calls this, but a request may be on its way to an idle connection. The agent closes those afterwards.
      return isInClose ? TunnelSocket.preserving(closeIdle) : closeIdle();
    };
    server.closeAllConnections = () => {
      this.#isForced = true;
      // Frameworks call this just before `close()` or after it. Otherwise the server goes on accepting.
      queueMicrotask(() => (this.#isForced &&= this.#isClosing));
      closeAllConnections.call(server);
    };
  }
}

module.exports = { TunneledServer };
