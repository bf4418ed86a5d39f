// npm's `prepare` script: builds the native module with Cargo, and copies it to lib/piko.node.
// SDK_CARGO_PROFILE selects another profile than `release`.
'use strict';

const { spawnSync } = require('node:child_process');
const fs = require('node:fs');
const path = require('node:path');

const profile = process.env.SDK_CARGO_PROFILE || 'release';
const cargo = spawnSync(
  'cargo',
  ['build', '--package=piko-node', `--profile=${profile}`, '--message-format=json-render-diagnostics'],
  {
    cwd: __dirname,
    env: { CARGO_PROFILE_RELEASE_STRIP: 'symbols', ...process.env },
    stdio: ['ignore', 'pipe', 'inherit'],
    encoding: 'utf8',
    maxBuffer: Infinity,
  },
);
if (cargo.error) {
  console.error(`piko-sdk: cannot run cargo (${cargo.error.message}); install Rust from https://rustup.rs`);
}
if (cargo.status !== 0) process.exit(1);

const messages = cargo.stdout.trim().split('\n').map((line) => JSON.parse(line));
const library = messages.find((message) => message.target?.name === 'piko_node').filenames[0];
const destination = path.join(__dirname, 'lib', 'piko.node');
// Overwriting the file in place would crash a process that has loaded it.
fs.rmSync(destination, { force: true });
fs.copyFileSync(library, destination);
