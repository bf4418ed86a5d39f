// Builds {{ident}}.wasm.
import { writeFile } from 'node:fs/promises';
import { componentize } from '@bytecodealliance/componentize-js';

const { component } = await componentize({
  sourcePath: 'plugin.js',
  witPath: 'wit',
  worldName: 'request-plugin',
  // Plugins have no network access. Keep `clocks`, `random` and `stdio` enabled: without them, time stands still,
  // random values repeat and errors have no message.
  disableFeatures: ['http', 'fetch-event'],
});
await writeFile('{{ident}}.wasm', component);
