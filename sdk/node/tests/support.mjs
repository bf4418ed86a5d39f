// A real node, and clients for it.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import fs from 'node:fs';
import http from 'node:http';
import net from 'node:net';
import path from 'node:path';
import { text } from 'node:stream/consumers';
import nodeTest from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

export const PIKO = process.env.TEST_PIKO;
const TIMEOUT = 20_000;

for (const name of Object.keys(process.env)) {
  if (/^PIKO_|_proxy$/i.test(name)) delete process.env[name];
}

export const test = (name, body) => nodeTest(name, { timeout: TIMEOUT }, body);

export async function eventually(check) {
  const deadline = Date.now() + TIMEOUT;
  for (;;) {
    const result = await check();
    if (result) return result;
    assert(Date.now() < deadline, 'timed out');
    await sleep(20);
  }
}

/** Starts a server on a free port, without keeping the process alive. */
export async function bind(server) {
  await once(server.listen(0, '127.0.0.1').unref(), 'listening');
  return server.address().port;
}

/** The node opens the port shortly after it confirms the listener. */
export function connectToPublicPort(listener) {
  const port = Number(listener.address.split(':').pop());
  return eventually(() => {
    const socket = net.connect({ host: '127.0.0.1', port, allowHalfOpen: true });
    return once(socket, 'connect').then(() => socket, () => null);
  });
}

export class Node {
  directory = fs.mkdtempSync(path.resolve('node-'));

  /** With `secure`, agents need TLS and a token. */
  static async start({ secure = false, upstreamPort = 0 } = {}) {
    const node = new Node();
    const flags = ['proxy', 'admin', 'cluster.gossip', 'cluster.peer'].map((port) => `--${port}.bind-addr=127.0.0.1:0`);
    flags.push(`--upstream.bind-addr=127.0.0.1:${upstreamPort}`, '--proxy.endpoint-grace=0');
    flags.push('--proxy.public-url=https://*.example.com', '--proxy.domains=example.com');
    flags.push('--proxy.ports.range=32600-32699');
    const env = {};
    if (secure) {
      node.command('token', 'key', 'agents.key');
      node.command('cert', 'new', 'node', '--host', 'localhost');
      flags.push('--upstream.tls.cert=certs/node.pem', '--upstream.tls.key=certs/node-key.pem', '--log.level=debug');
      env.PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY = fs.readFileSync(node.file('agents.key'), 'utf8').trim();
    }
    const log = fs.openSync(node.file('log'), 'w');
    node.process = spawn(PIKO, ['server', ...flags], { cwd: node.directory, env, stdio: ['ignore', log, log] });
    node.process.unref();
    process.once('exit', () => node.process.kill('SIGKILL'));
    const started = await eventually(() => node.logged('node started')[0]);
    node.id = started['node.id'];
    node.proxyPort = Number(started['proxy.addr'].split(':').pop());
    node.upstreamPort = Number(started['upstream.addr'].split(':').pop());
    node.url = `${secure ? 'https://localhost' : 'http://127.0.0.1'}:${node.upstreamPort}`;
    node.options = { url: node.url, caFile: secure ? node.file('certs/ca.pem') : undefined };
    return node;
  }

  /** Starts the node that listeners use by default. */
  static async startDefault() {
    const node = await Node.start();
    process.env.PIKO_CONNECT_URL = node.url;
    return node;
  }

  async kill() {
    this.process.ref();
    this.process.kill('SIGKILL');
    await once(this.process, 'exit');
  }

  file(name) {
    return path.join(this.directory, name);
  }

  logged(message) {
    const log = fs.readFileSync(this.file('log'), 'utf8');
    assert.equal(this.process.exitCode, null, log);
    return log.split('\n').slice(0, -1).filter((line) => line.includes(message)).map((line) => JSON.parse(line));
  }

  command(...args) {
    return execFileSync(PIKO, args, { cwd: this.directory, env: {}, stdio: 'pipe', encoding: 'utf8' }).trim();
  }

  token(endpoint, ...flags) {
    return this.command('token', 'new', '--key-file=agents.key', '--endpoints', endpoint, ...flags);
  }

  request(endpoint, { headers, ...options } = {}) {
    headers = { host: `${endpoint}.example.com`, ...headers };
    return http.request({ host: '127.0.0.1', port: this.proxyPort, agent: false, headers, ...options });
  }

  async open(endpoint, options) {
    return (await once(this.request(endpoint, options).end(options?.body), 'response'))[0];
  }

  async fetch(endpoint, options) {
    const response = await this.open(endpoint, options);
    const body = await text(response);
    assert.equal(response.statusCode, 200, body);
    return body;
  }

  async hasEndpoint(endpoint) {
    return !(await text(await this.open(endpoint))).includes('no available upstreams');
  }
}
