// Signals, exit and module formats, each in its own process.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import fs from 'node:fs';
import { createRequire } from 'node:module';
import net from 'node:net';
import path from 'node:path';
import { text } from 'node:stream/consumers';
import { bind, eventually, Node, PIKO, test } from './support.mjs';

const node = await Node.startDefault();
const require = createRequire(import.meta.url);
const PRELUDE = `
  const piko = require('piko-sdk');
  const server = require('node:http').createServer((request, response) => response.end('hello'));
`;

function run(t, source) {
  const child = spawn(process.execPath, ['-e', `${PRELUDE} (async () => { ${source} })()`]);
  t.after(() => child.kill('SIGKILL'));
  const outcome = Promise.all([once(child, 'exit'), text(child.stdout), text(child.stderr)]);
  child.outcome = outcome.then(([[code, signal], out, errors]) => [code ?? signal, out + errors]);
  return child;
}

test('the process lives exactly as long as the listener', async (t) => {
  const child = run(t, `
    process.once('SIGINT', async () => console.log(await (await opening).close()));
    const opening = piko.listen(server, 'alive');
  `);
  await eventually(() => node.hasEndpoint('alive'));
  assert.equal(await node.fetch('alive'), 'hello');
  child.kill('SIGINT');
  assert.deepEqual(await child.outcome, [0, 'undefined\n']);
});

test('Ctrl-C while connected', async (t) => {
  const child = run(t, `await piko.listen(server, 'signal')`);
  await eventually(() => node.hasEndpoint('signal'));
  child.kill('SIGINT');
  assert.deepEqual(await child.outcome, ['SIGINT', '']);
});

test('Ctrl-C while connecting', async (t) => {
  const silent = net.createServer((socket) => socket.unref());
  const child = run(t, `await piko.listen(server, 'signal', { url: 'http://127.0.0.1:${await bind(silent)}' })`);
  await once(silent, 'connection');
  child.kill('SIGINT');
  assert.deepEqual(await child.outcome, ['SIGINT', '']);
});

test('exits after unref, process.exit or a failure', async (t) => {
  const children = [
    run(t, `(await piko.listen(server, 'unref')).unref(); console.log('done')`),
    run(t, `await piko.listen(server, 'exit'); console.log('done'); process.exit()`),
    run(t, `await piko.listen(server, 'not valid').catch(() => console.log('done'))`),
  ];
  for (const child of children) assert.deepEqual(await child.outcome, [0, 'done\n']);
});

test('terminating a worker closes its listener', async (t) => {
  const worker = JSON.stringify(`${PRELUDE} piko.listen(server, 'worker')`);
  const child = run(t, `
    const worker = new (require('node:worker_threads').Worker)(${worker}, { eval: true });
    process.once('SIGINT', () => worker.terminate());
    process.stdin.resume();
  `);
  await eventually(() => node.hasEndpoint('worker'));
  assert.equal(await node.fetch('worker'), 'hello');
  child.kill('SIGINT');
  await eventually(async () => !(await node.hasEndpoint('worker')));
  child.stdin.end();
  assert.deepEqual(await child.outcome, [0, '']);
});

test('cluster.disconnect lets workers exit', async (t) => {
  fs.writeFileSync('cluster-worker.cjs', `${PRELUDE}
    server.on('close', () => console.log('closed'));
    Promise.all([piko.listen(server, 'cluster'), piko.forward('cluster-port', 1)]).then(() => process.send('ready'));
  `);
  const child = run(t, `
    const cluster = require('node:cluster');
    cluster.setupPrimary({ exec: 'cluster-worker.cjs', execArgv: [] });
    cluster.fork().once('message', () => cluster.disconnect());
  `);
  assert.deepEqual(await child.outcome, [0, 'closed\n']);
});

test('a bundled copy says what to do', () => {
  const bundle = path.join(fs.mkdtempSync('bundle-'), 'chunk.cjs');
  fs.copyFileSync(path.join(path.dirname(require.resolve('piko-sdk')), 'native.js'), bundle);
  assert.throws(() => require(path.resolve(bundle)), /serverExternalPackages/);
});

test('import and require give the same module', async () => {
  const imported = await import('piko-sdk');
  for (const name of ['forward', 'listen', 'PikoError']) assert.equal(imported[name], require('piko-sdk')[name]);
});

test('the types accept a typical program', () => {
  const tsc = path.join(path.dirname(require.resolve('typescript/package.json')), 'bin/tsc');
  const flags = ['--noEmit', '--strict', '--module', 'nodenext', '--target', 'es2022'];
  execFileSync(process.execPath, [tsc, ...flags, 'types.mts'], { stdio: 'inherit' });
});

test("the version is Piko's", () => {
  const words = execFileSync(PIKO, ['--version'], { encoding: 'utf8' }).split(/\s/);
  assert.equal(require('piko-sdk/package.json').version, words[1]);
});
