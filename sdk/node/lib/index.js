// The package's entry point. index.d.ts documents it.
'use strict';

const cluster = /** @type {import('node:cluster').Cluster} */ (/** @type {unknown} */ (require('node:cluster')));
const http = require('node:http');
const net = require('node:net');
const tls = require('node:tls');
const { PikoError } = require('./error.js');
const { Listener } = require('./listener.js');
const { TunneledServer } = require('./server.js');

/** @type {typeof import('./index.d.ts').forward} */
async function forward(endpoint, addr, options = {}) {
  if (typeof addr !== 'number' && typeof addr !== 'string') {
    throw new PikoError('invalid_config', "addr: must be a port number or a string, such as 3000 or 'localhost:3000'");
  }
  const listener = new Listener(endpoint, String(addr), options);
  closeOnDisconnect(listener, () => listener.close());
  await listener.opened();
  return listener;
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
  const tunneled = TunneledServer.of(server);
  /** @param {import('./native.js').Connection} connection */
  const accept = (connection) => {
    // A connection can overtake the confirmation.
    tunneled.confirm(listener);
    tunneled.accept(connection);
  };
  const listener = new Listener(endpoint, accept, { ...options, tcp });
  tunneled.add(listener);
  closeOnDisconnect(listener, () => server.listening ? server.close() : listener.close());
  await listener.opened();
  try {
    tunneled.confirm(listener);
  } catch (error) {
    // The caller gets no listener that it could close.
    await listener.abort();
    throw error;
  }
  return listener;
}

/**
 * `cluster.disconnect()` closes a worker's servers so that it can exit, but knows only those with a local port.
 * @param {InstanceType<typeof Listener>} listener
 * @param {() => void} close
 */
function closeOnDisconnect(listener, close) {
  cluster.worker?.once('disconnect', close);
  listener.afterClose(() => cluster.worker?.off('disconnect', close));
}

module.exports = { forward, listen, PikoError };
