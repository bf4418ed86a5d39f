// `listen`, with Express, ws and net.Server.
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import http from 'node:http';
import https from 'node:https';
import net from 'node:net';
import { buffer, text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import express from 'express';
import { listen } from 'piko-sdk';
import { WebSocket, WebSocketServer } from 'ws';
import { connectToPublicPort, eventually, Node, test } from './support.mjs';

const node = await Node.startDefault();
// The tests' client acts as a load balancer, which the node trusts by default.
const trustedProxies = ['127.0.0.1'];
const from = (ip) => ({ 'x-forwarded-for': ip });

async function open(t, server, endpoint, options) {
  const listener = await listen(server, endpoint, options);
  t.after(() => listener.abort());
  return listener;
}

/** Returns both ends of a TCP connection. */
async function connect(t, endpoint) {
  const server = net.createServer({ allowHalfOpen: true });
  const listener = await open(t, server, endpoint, { remotePort: 0 });
  const [[socket], client] = await Promise.all([once(server, 'connection'), connectToPublicPort(listener)]);
  return { socket, client };
}

test("Express sees each client's address", async (t) => {
  const app = express().post('/:name', express.json(), (request, response) => {
    response.json([request.params.name, request.body, request.ip, request.socket.remoteFamily]);
  });
  const server = http.createServer(app);
  await open(t, server, 'express', { trustedProxies });
  for (const [ip, family] of [['203.0.113.7', 'IPv4'], ['2001:db8::7', 'IPv6'], ['203.0.113.7', 'IPv4']]) {
    const headers = { ...from(ip), 'content-type': 'application/json' };
    const body = await node.fetch('express', { method: 'POST', path: '/alice', headers, body: '{"a":1}' });
    assert.deepEqual(JSON.parse(body), ['alice', { a: 1 }, ip, family]);
  }
  assert.equal(server.address(), null);
});

test('streams in both directions', async (t) => {
  await open(t, http.createServer(express().post('/', (request, response) => request.pipe(response))), 'echo');
  const request = node.request('echo', { method: 'POST' });
  request.write('first');
  const [response] = await once(request, 'response');
  await once(response, 'readable');
  assert.equal(String(response.read()), 'first');
  const data = randomBytes(8 << 20);
  request.end(data);
  assert(data.equals(await buffer(response)));
});

test('serves many requests at once', async (t) => {
  const [count, waiting] = [100, []];
  const server = http.createServer((request, response) => {
    if (waiting.push(() => response.end(request.url)) === count) waiting.forEach((respond) => respond());
  });
  await open(t, server, 'many');
  const paths = Array.from({ length: count }, (_, index) => `/${index}`);
  assert.deepEqual(await Promise.all(paths.map((path) => node.fetch('many', { path }))), paths);
});

test('ws', async (t) => {
  const server = http.createServer(express());
  new WebSocketServer({ server }).on('connection', (socket, request) => {
    socket.on('message', (data) => socket.send(data, () => socket.close(4000, request.socket.remoteAddress)));
  });
  await open(t, server, 'chat', { trustedProxies });
  const headers = { host: 'chat.example.com', ...from('203.0.113.7') };
  const client = new WebSocket(`ws://127.0.0.1:${node.proxyPort}`, { headers });
  await once(client, 'open');
  const data = randomBytes(1 << 20);
  client.send(data);
  const [[echo], [code, reason]] = await Promise.all([once(client, 'message'), once(client, 'close')]);
  assert(data.equals(echo));
  assert.deepEqual([code, String(reason)], [4000, '203.0.113.7']);
});

test('the server notices a client that leaves', async (t) => {
  const server = http.createServer((request, response) => response.write('first'));
  await open(t, server, 'gone');
  const [[, response], client] = await Promise.all([once(server, 'request'), node.open('gone')]);
  client.on('error', () => {}).socket.resetAndDestroy();
  await once(response, 'close');
  assert(!response.writableFinished);
});

test('closing the server closes the listener, after requests in flight', async (t) => {
  const server = http.createServer((request, response) => request.url === '/slow' || response.end());
  const listener = await open(t, server, 'slow');
  const body = node.fetch('slow', { path: '/slow' });
  const [, response] = await once(server, 'request');
  const callback = new Promise((resolve) => server.close(resolve));
  await eventually(async () => !(await node.hasEndpoint('slow')));
  assert.equal(await Promise.race([listener.closed, callback, 'open']), 'open');
  response.end('done');
  assert.equal(await body, 'done');
  assert.equal(await callback, undefined);
  await listener.closed;
});

test('the grace period ends a stuck response', async (t) => {
  const server = http.createServer((request, response) => response.write('first'));
  const listener = await open(t, server, 'stuck', { gracePeriod: 200 });
  const [[, response], client] = await Promise.all([once(server, 'request'), node.open('stuck')]);
  await Promise.all([listener.close(), once(response, 'close'), assert.rejects(text(client))]);
});

test("net.Server gets the client's address, and half-close", async (t) => {
  const { socket, client } = await connect(t, 'tcp');
  assert.deepEqual([socket.remoteAddress, socket.remotePort], [client.localAddress, client.localPort]);
  client.end('question');
  assert.equal(String((await once(socket, 'data'))[0]), 'question');
  if (!socket.readableEnded) await once(socket, 'end');
  socket.end('response');
  assert.equal(await text(client), 'response');
});

test('a reset is not mistaken for EOF', async (t) => {
  const { socket, client } = await connect(t, 'reset');
  client.resetAndDestroy();
  await assert.rejects(text(socket), { code: 'ECONNRESET' });
});

test('a reader that stalls stops the writer', async (t) => {
  for (const [writer, reader] of [['client', 'socket'], ['socket', 'client']]) {
    const ends = await connect(t, `stall-${writer}`);
    const chunk = Buffer.alloc(1 << 20);
    let written = 0;
    for (let progress = true; progress; written += chunk.length) {
      assert(written < 128 << 20, 'no backpressure');
      const flushed = new Promise((resolve) => ends[writer].write(chunk, () => resolve(true)));
      progress = await Promise.race([flushed, sleep(300, false)]);
    }
    ends[writer].end();
    assert.equal((await buffer(ends[reader])).length, written);
  }
});

test('rejects what is not a plain server', async () => {
  await assert.rejects(listen(express(), 'app'), { code: 'invalid_config', message: /http\.createServer\(app\)/ });
  await assert.rejects(listen(https.createServer(), 'app'), { code: 'invalid_config', message: /terminate TLS/ });
});
