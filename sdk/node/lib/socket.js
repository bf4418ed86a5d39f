// A connection from the tunnel: one end of a socket pair, plus the client's address and resets.
'use strict';

const net = require('node:net');

class TunnelSocket extends net.Socket {
  static #isPreserving = false;
  #connection;

  /**
   * Runs `action`, during which no tunneled connection can be destroyed.
   * @template T
   * @param {() => T} action
   */
  static preserving(action) {
    TunnelSocket.#isPreserving = true;
    try {
      return action();
    } finally {
      TunnelSocket.#isPreserving = false;
    }
  }

  /**
   * @param {import('./native.js').Connection} connection
   * @param {net.Server & { allowHalfOpen?: boolean, pauseOnConnect?: boolean }} server
   */
  constructor(connection, server) {
    super({ fd: connection.takeSocket(), readable: true, writable: true, allowHalfOpen: server.allowHalfOpen });
    this.#connection = connection;
    this.server = server;
    const ip = connection.clientIp();
    if (ip !== null) {
      // Own properties, since the inherited getters cannot be overridden by assignment.
      Object.defineProperties(this, {
        remoteAddress: { value: ip, configurable: true },
        remotePort: { value: connection.clientPort(), configurable: true },
        remoteFamily: { value: `IPv${net.isIP(ip)}`, configurable: true },
      });
    }
    if (server.pauseOnConnect) this.pause();
    this.once('close', () => connection.release());
  }

  /**
   * Reports a reset as an error instead of EOF, which is all that the socket pair can signal.
   * @param {unknown} chunk
   * @param {BufferEncoding} [encoding]
   */
  push(chunk, encoding) {
    if (chunk !== null || !this.#connection.wasReset()) return super.push(chunk, encoding);
    this.destroy(Object.assign(new Error('read ECONNRESET'), { code: 'ECONNRESET', syscall: 'read' }));
    return false;
  }

  /** @param {[Error?]} args */
  destroy(...args) {
    return TunnelSocket.#isPreserving ? this : super.destroy(...args);
  }

  /** The client sees EOF. The inherited method would throw, since this is not a TCP socket. */
  resetAndDestroy() {
    return this.destroy();
  }
}

module.exports = { TunnelSocket };
