// The package's entry point. index.d.ts documents it.
'use strict';

const http = require('node:http');
const net = require('node:net');
const tls = require('node:tls');
const { PikoError } = require('./error.js');
const { Listener } = require('./listener.js');
const { TunnelSocket } = require('./socket.js');

/** @type {typeof import('./index.d.ts').forward} */
async function forward(endpoint, addr, options = {}) {
  if (typeof addr !== 'number' && typeof addr !== 'string') {
    throw new PikoError('invalid_config', "addr: must be a port number or a string, such as 3000 or 'localhost:3000'");
  }
  return Listener.open(endpoint, String(addr), options);
}

/** @type {typeof import('./index.d.ts').listen} */
async function listen(server, endpoint, options = {}) {
  if (!(server instanceof net.Server)) {
    const problem = 'must be an http.Server or a net.Server; for an Express app, pass http.createServer(app)';
    throw new PikoError('invalid_config', `server: ${problem}`);
  }
  const tcp = options.tcp ?? !(server instanceof http.Server);
  if (server instanceof tls.Server && !options.tcp) {
    const problem = 'nodes terminate TLS, so pass an http.Server; to terminate TLS here, set tcp: true';
    throw new PikoError('invalid_config', `server: ${problem}`);
  }
  /** @param {import('./native.js').Connection} connection */
  const accept = (connection) => server.emit('connection', new TunnelSocket(connection, server));
  const listener = await Listener.open(endpoint, accept, { ...options, tcp });
  closeWith(server, listener);
  return listener;
}

/**
 * Makes `server.close()` close the listener, and its callback wait for the requests in flight. The `close` event cannot
 * do that: it ignores tunneled connections, and is late while local ones are open.
 * @param {net.Server} server
 * @param {InstanceType<typeof Listener>} listener
 */
function closeWith(server, listener) {
  const original = server.close;
  /** @type {typeof original} */
  const close = (callback) => {
    const closed = listener.close();
    // The only error is that the server has no local port.
    return original.call(server, () => void closed.then(() => callback?.()));
  };
  server.close = close;
  listener.afterClose(() => {
    if (server.close === close) server.close = original;
  });
}

module.exports = { forward, listen, PikoError };
