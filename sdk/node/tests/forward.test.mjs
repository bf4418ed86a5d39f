// `forward`, and the options, tokens, events and errors that all listeners share.
import assert from 'node:assert/strict';
import fs from 'node:fs';
import http from 'node:http';
import net from 'node:net';
import { text } from 'node:stream/consumers';
import { inspect } from 'node:util';
import { forward, PikoError } from 'piko-sdk';
import { bind, connectToPublicPort, eventually, Node, test } from './support.mjs';

const [node, secure] = await Promise.all([Node.startDefault(), Node.start({ secure: true })]);
const port = await bind(http.createServer((request, response) => response.end('hello')));

function rejectsWith(promise, code, message, secret = 'hunter2') {
  return assert.rejects(promise, (error) => {
    assert(error instanceof PikoError, error);
    assert.equal(error.code, code, error.message);
    assert.match(error.message, message);
    return !error.stack.includes(secret);
  });
}

test('forwards until closed', async () => {
  const listener = await forward('app', port);
  assert.deepEqual([listener.endpoint, listener.url], ['app', 'https://app.example.com']);
  assert.equal(await node.fetch('app'), 'hello');
  await listener[Symbol.asyncDispose]();
  await listener.closed;
  await listener.close();
  await eventually(async () => !(await node.hasEndpoint('app')));
});

test('forwards TCP from a public port', async () => {
  const listener = await forward('raw', `127.0.0.1:${port}`, { tcp: true, remotePort: 0 });
  const client = await connectToPublicPort(listener);
  client.write('GET / HTTP/1.0\r\n\r\n');
  assert.match(await text(client), /hello$/);
  await listener.close();
});

test('events follow a restart of the node', async () => {
  const [first, events] = [await Node.start(), []];
  const listener = await forward('app', port, { url: new URL(first.url), onEvent: (event) => events.push(event) });
  assert.deepEqual(await eventually(() => events[0]), { type: 'connected', nodeId: first.id });
  await first.kill();
  await eventually(() => events.some((event) => event.type === 'disconnected'));
  const second = await Node.start({ upstreamPort: first.upstreamPort });
  await eventually(() => events.some((event) => event.nodeId === second.id));
  assert.equal(await second.fetch('app'), 'hello');
  await listener.close();
});

test('reports failed attempts, then a timeout', async () => {
  const url = `http://127.0.0.1:${await bind(net.createServer((socket) => socket.destroy()))}`;
  const events = [];
  const options = { url, connectTimeout: 500, onEvent: (event) => events.push(event) };
  await rejectsWith(forward('app', port, options), 'connect_timeout', /500ms/);
  assert.deepEqual([events[0].type, events[0].attempts], ['failed', 1]);
});

test('a signal cancels connecting, and closes a listener', async () => {
  const connecting = new AbortController();
  const url = `http://127.0.0.1:${await bind(net.createServer((socket) => socket.unref() && connecting.abort()))}`;
  await assert.rejects(forward('app', port, { url, signal: connecting.signal }), { name: 'AbortError' });
  const open = new AbortController();
  const listener = await forward('app', port, { signal: open.signal });
  open.abort();
  await listener.closed;
});

test('takes a token file, hosts and a CA', async () => {
  fs.writeFileSync(secure.file('token'), secure.token('app', '--hosts=app.example.org'));
  const options = { ...secure.options, tokenFile: secure.file('token'), hosts: ['app.example.org'] };
  const listener = await forward('app', port, options);
  assert.deepEqual(listener.hosts, ['app.example.org']);
  assert.equal(await secure.fetch('app', { headers: { host: 'app.example.org' } }), 'hello');
  await listener.close();
});

test('takes a token from the environment, and renews it', async (t) => {
  const token = (process.env.PIKO_CONNECT_TOKEN = secure.token('app'));
  t.after(() => delete process.env.PIKO_CONNECT_TOKEN);
  const listener = await forward('app', port, secure.options);
  assert(!(inspect(listener, { showHidden: true }) + JSON.stringify(listener)).includes(token));
  const renewals = secure.logged('renewed').length;
  listener.setToken(secure.token('app', '--expires=90d'));
  await eventually(() => secure.logged('renewed').length > renewals);
  await listener.close();
});

test('asks the token provider', async () => {
  const listener = await forward('app', port, { ...secure.options, tokenProvider: async () => secure.token('app') });
  assert.equal(await secure.fetch('app'), 'hello');
  await listener.close();
});

test("the token provider's error is the cause", async () => {
  const cause = new RangeError('hunter2');
  const connecting = forward('app', port, { tokenProvider: () => Promise.reject(cause), connectTimeout: 500 });
  await rejectsWith(connecting, 'connect_timeout', /RangeError/);
  await assert.rejects(connecting, { cause });
});

test('refusals carry the code but not the token', async () => {
  await rejectsWith(forward('app', port, { ...secure.options, token: 'hunter2' }), 'invalid_token', /token/);
  const token = secure.token('other');
  await rejectsWith(forward('app', port, { ...secure.options, token }), 'endpoint_not_permitted', /./, token);
});

test('rejects invalid arguments', async () => {
  await rejectsWith(forward('not valid', port), 'invalid_config', /not valid/);
  await rejectsWith(forward(undefined, port), 'invalid_config', /endpoint/);
  await rejectsWith(forward('app'), 'invalid_config', /addr: must be/);
  for (const [options, message] of [
    [{ token_file: 'file' }, /token_file: unknown option/],
    [{ token: () => 'hunter2' }, /token: must be a string/],
    [{ token: 'hunter2', tokenFile: 'file' }, /tokenFile.*only one/],
    [{ tokenProvider: 'hunter2' }, /tokenProvider: must be a function/],
    [{ connectTimeout: NaN }, /connectTimeout: must be a number of milliseconds/],
    [{ allowIps: [] }, /allowIps: is empty/],
  ]) {
    await rejectsWith(forward('app', port, options), 'invalid_config', message);
  }
});
