// The `js` blocks of docs/guides/node.md, each as its own program. Only their ports are replaced.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import fs from 'node:fs';
import http from 'node:http';
import { text } from 'node:stream/consumers';
import { WebSocket } from 'ws';
import { bind, eventually, Node, test } from './support.mjs';

const node = await Node.startDefault();
const service = await bind(http.createServer((request, response) => response.end('local')));

async function serves(expected) {
  await eventually(() => node.hasEndpoint('app'));
  assert.equal(await node.fetch('app'), expected);
}

async function stopsCleanly(child, expected) {
  await serves(expected);
  child.kill('SIGTERM');
  assert.deepEqual(await once(child, 'exit'), [0, null]);
}

/** The check of the example under each heading. */
const CHECKS = {
  'Serve an HTTP server': async (child) => {
    await eventually(() => node.hasEndpoint('app'));
    const client = new WebSocket(`ws://127.0.0.1:${node.proxyPort}`, { headers: { 'x-piko-endpoint': 'app' } });
    assert.equal(String((await once(client, 'message'))[0]), 'hello');
    client.close();
    await stopsCleanly(child, '{"client":"127.0.0.1"}');
  },
  Fastify: (child) => stopsCleanly(child, 'hello'),
  hapi: (child) => stopsCleanly(child, 'hello'),
  'Serve a TCP server': async () => {
    const socket = await eventually(() => {
      const client = new WebSocket(`ws://127.0.0.1:${node.proxyPort}/_piko/v1/tcp/echo`);
      return once(client, 'open').then(() => client, () => null);
    });
    socket.send(Buffer.from('ping'));
    assert.equal(String((await once(socket, 'message'))[0]), 'ping');
    socket.terminate();
  },
  'Forward to a port': () => serves('local'),
  Errors: async (child) => assert.equal(await text(child.stdout), 'invalid_token\n'),
};

const sections = fs.readFileSync(process.env.TEST_GUIDE, 'utf8').split(/^##+ /m);
const examples = sections.flatMap((section) => {
  return [...section.matchAll(/^```js\n(.*?)^```/gms)].map(([, source]) => [section.split('\n')[0], source]);
});

test('every example has a check', () => assert.deepEqual(examples.map(([heading]) => heading), Object.keys(CHECKS)));

for (const [index, [heading, source]] of examples.entries()) {
  test(heading, async (t) => {
    const file = `example-${index}.mjs`;
    fs.writeFileSync(file, source.replace('http://localhost:8001', node.url).replace(/\b3000\b/, service));
    const env = { ...process.env };
    if (source.includes('token:')) {
      const { options } = await Node.start({ secure: true });
      Object.assign(env, { PIKO_CONNECT_URL: options.url, PIKO_CONNECT_TLS_ROOT_CAS: options.caFile });
    }
    const child = spawn(process.execPath, [file], { env, stdio: ['ignore', 'pipe', 'inherit'] });
    t.after(async () => {
      child.kill('SIGKILL');
      await eventually(async () => !(await node.hasEndpoint('app')));
    });
    await CHECKS[heading](child);
  });
}
