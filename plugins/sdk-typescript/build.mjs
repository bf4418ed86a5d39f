// Bundles a plugin with its dependencies and compiles it to a component. Usage: node sdk/build.mjs SOURCE OUTPUT

import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { SourceMap } from 'node:module';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { componentize } from '@bytecodealliance/componentize-js';
import { build } from 'esbuild';

const [source, output] = process.argv.slice(2);
if (!source || !output) {
  console.error('usage: node sdk/build.mjs SOURCE OUTPUT');
  process.exit(2);
}
const sdk = fileURLToPath(new URL('.', import.meta.url));

// The SDK loads first, so that the plugin's top-level code sees its `crypto.subtle`.
const entry = `
  import { bind } from ${JSON.stringify(join(sdk, 'component.ts'))};
  import plugin from ${JSON.stringify(resolve(source))};
  export const {
    lifecycle, requestHook, requestBodyHook, responseHook, responseBodyHook, responseChunkHook, completeHook,
    listenHook, connectHook, tickHook, moreHooks, authenticateHook, transformHook, localResponseHook, unloadHook,
  } = bind(plugin, () => pikoSourcePositions);`;

const { outputFiles } = await build({
  stdin: { contents: entry, resolveDir: '.' },
  bundle: true,
  format: 'esm',
  target: 'es2023',
  external: ['piko:*'],
  outfile: 'bundle.js',
  sourcemap: 'external',
  write: false,
  // esbuild has printed the errors.
}).catch(() => process.exit(1));
const [map, bundle] = outputFiles;

/**
 * Returns `file:line` for each line of the bundle, because the engine does not read source maps.
 * @param {string} code
 * @param {SourceMap} sourceMap
 */
function sourcePositions(code, sourceMap) {
  return code.split('\n').map((line, index) => {
    const found = sourceMap.findEntry(index, line.length);
    if (!('originalSource' in found) || resolve(found.originalSource).startsWith(sdk)) return '';
    return `${found.originalSource}:${found.originalLine + 1}`;
  });
}

/**
 * Rewrites the bundle's positions in an error of the engine, which parses and runs top-level code at build time.
 * @param {string} message
 * @param {string[]} sources
 */
function explain(message, sources) {
  const mapped = message.replace(/[^\s@]*bundle\.js:(\d+)(:\d+)?/g, (all, line) => sources[Number(line) - 1] || all);
  const lacksUnicode = /property name in regular expression|Intl is not defined|normalize is not a function/.test(message);
  return lacksUnicode ? `${mapped}\nThe JavaScript engine has no Unicode data: no \\p{...}, Intl or normalize.` : mapped;
}

const positions = sourcePositions(bundle.text, new SourceMap(JSON.parse(map.text)));
const work = await mkdtemp(join(tmpdir(), 'piko-plugin-'));
try {
  const sourcePath = join(work, 'bundle.js');
  await writeFile(sourcePath, `${bundle.text}\nvar pikoSourcePositions = ${JSON.stringify(positions)};\n`);
  const { component } = await componentize({
    sourcePath,
    witPath: join(sdk, 'wit'),
    worldName: 'full-plugin',
    // Plugins reach the network only through the SDK's `fetch`. Keep `clocks`, `random` and `stdio` enabled: without
    // them, time stands still, random values repeat and `console` is silent.
    disableFeatures: ['http', 'fetch-event'],
  });
  await writeFile(output, component);
} catch (error) {
  console.error(explain(error instanceof Error ? error.message : String(error), positions));
  process.exitCode = 1;
} finally {
  await rm(work, { recursive: true });
}
