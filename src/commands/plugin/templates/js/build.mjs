// Builds {{ident}}.wasm. The features disabled below require WASI, which is not available to plugins.
import { readFile, writeFile } from 'node:fs/promises';
import { componentize } from '@bytecodealliance/componentize-js';

const { component } = await componentize(await readFile('plugin.js', 'utf8'), {
  witPath: 'wit',
  worldName: 'request-plugin',
  disableFeatures: ['random', 'stdio', 'clocks', 'http', 'fetch-event'],
});
await writeFile('{{ident}}.wasm', component);
