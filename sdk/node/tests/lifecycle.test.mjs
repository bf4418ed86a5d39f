// A server's own lifecycle methods and events, and the frameworks that rely on them.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import http from 'node:http';
import net from 'node:net';
import { text } from 'node:stream/consumers';
import { promisify } from 'node:util';
import Hapi from '@hapi/hapi';
import Fastify from 'fastify';
import { listen } from 'piko-sdk';
import { bind, connectToPublicPort, eventually, Node, test } from './support.mjs';

const node = await Node.startDefault();
const count = (server) => promisify(server.getConnections).call(server);
const close = (server) => new Promise((resolve) => server.close(resolve));
const createServer = () => http.createServer((request, response) => (request.url === '/' ? response.end() : response.write('x')));

async function open(t, server, endpoint, options) {
  const listener = await listen(server, endpoint, options);
  t.after(() => listener.abort());
  return listener;
}

function record(server) {
  const events = [];
  for (const name of ['listening', 'close']) server.on(name, () => events.push(name));
  return events;
}

test('listening and close are emitted once, also when the server is reused', async (t) => {
  const server = createServer();
  const events = record(server);
  for (const endpoint of ['first', 'again']) {
    await open(t, server, endpoint);
    await open(t, server, `${endpoint}-alias`);
    assert(server.listening);
    await node.fetch(endpoint);
    const closed = close(server);
    assert(!server.listening);
    assert.equal(await closed, undefined);
    assert.deepEqual(events.splice(0), ['listening', 'close']);
    assert(!(await node.hasEndpoint(`${endpoint}-alias`)));
  }
  assert.equal((await close(server)).code, 'ERR_SERVER_NOT_RUNNING');
});

for (const hasPort of [false, true]) {
  test(`close follows the last request, ${hasPort ? 'with' : 'without'} a local port`, async (t) => {
    const [server, endpoint] = [createServer(), `last-${hasPort}`];
    const events = record(server);
    if (hasPort) await bind(server);
    await open(t, server, endpoint);
    const [[, response], client] = await Promise.all([once(server, 'request'), node.open(endpoint, { path: '/slow' })]);
    server.close();
    await eventually(async () => !(await node.hasEndpoint(endpoint)));
    assert.deepEqual(events, ['listening']);
    response.end('y');
    const [body] = await Promise.all([text(client), once(server, 'close')]);
    assert.deepEqual([body, await count(server)], ['xy', 0]);
  });
}

test('close loses no request that is on its way to an idle connection', async (t) => {
  const server = createServer();
  await open(t, server, 'busy');
  const [[socket]] = await Promise.all([once(server, 'connection'), node.fetch('busy')]);
  const closed = close(server);
  assert(!socket.destroyed);
  await closed;
});

test('closeIdleConnections and closeAllConnections leave the server open', async (t) => {
  const server = createServer();
  await open(t, server, 'idle');
  const stream = await node.open('idle', { path: '/slow' });
  await node.fetch('idle');
  assert.equal(await count(server), 2);
  server.closeIdleConnections();
  assert.equal(await count(server), 1);
  server.closeAllConnections();
  await assert.rejects(text(stream));
  await node.fetch('idle');
});

test('closeAllConnections ends the wait of close', async (t) => {
  const server = createServer();
  await open(t, server, 'forced');
  const stream = await node.open('forced', { path: '/slow' });
  const closed = close(server);
  server.closeAllConnections();
  await Promise.all([closed, assert.rejects(text(stream))]);
});

test('a net.Server counts its connections and waits for them', async (t) => {
  const server = net.createServer((socket) => socket.pipe(socket));
  const events = record(server);
  const listener = await open(t, server, 'tcp', { remotePort: 0 });
  const [, client] = await Promise.all([once(server, 'connection'), connectToPublicPort(listener)]);
  const closed = close(server);
  client.write('still open');
  await once(client, 'data');
  assert.deepEqual([await count(server), events], [1, ['listening']]);
  client.end();
  await closed;
});

test('closing a listener does not close the server', async (t) => {
  const server = createServer();
  const events = record(server);
  const listener = await open(t, server, 'alone');
  await node.fetch('alone');
  await listener.close();
  await eventually(async () => (await count(server)) === 0);
  assert.deepEqual([server.listening, events], [false, ['listening']]);
});

test('closing the server cancels a listener that is connecting', async () => {
  const server = createServer();
  const url = `http://127.0.0.1:${await bind(net.createServer((socket) => socket.unref()))}`;
  await Promise.all([assert.rejects(listen(server, 'never', { url }), { code: 'closed' }), close(server)]);
});

test('Fastify finishes its requests before onClose', async (t) => {
  const [app, steps] = [Fastify(), []];
  app.get('/', async () => 'ready');
  app.post('/', async (request) => {
    void app.close();
    await eventually(async () => !(await node.hasEndpoint('fastify')));
    steps.push('response');
    return request.body;
  });
  const closed = new Promise((resolve) => app.addHook('onClose', async () => resolve(steps.push('onClose'))));
  await app.ready();
  await open(t, app.server, 'fastify');
  const headers = { 'content-type': 'application/json' };
  assert.equal(await node.fetch('fastify', { method: 'POST', headers, body: '{"a":1}' }), '{"a":1}');
  await closed;
  assert.deepEqual(steps, ['response', 'onClose']);
});

for (const hasPort of [false, true]) {
  test(`Fastify forces streams to close, ${hasPort ? 'with' : 'without'} a local port`, async (t) => {
    const app = Fastify({ forceCloseConnections: true }).get('/', (request, reply) => void reply.hijack().raw.write('x'));
    // Fastify applies the option only after its own `listen`.
    if (hasPort) await app.listen({ host: '127.0.0.1', port: 0 });
    else await app.addHook('preClose', async () => app.server.closeAllConnections()).ready();
    await open(t, app.server, `force-${hasPort}`);
    const stream = await node.open(`force-${hasPort}`);
    await Promise.all([app.close(), assert.rejects(text(stream))]);
  });
}

test('hapi starts, stops and starts again', async (t) => {
  const app = Hapi.server({ autoListen: false });
  app.route({ method: 'GET', path: '/', handler: () => 'hello' });
  for (const endpoint of ['hapi', 'hapi-again']) {
    await app.start();
    await open(t, app.listener, endpoint);
    assert.equal(await node.fetch(endpoint), 'hello');
    await app.stop();
    assert(!(await node.hasEndpoint(endpoint)));
  }
});
