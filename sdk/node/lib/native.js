// The native module and its types. No call blocks; sdk/bridge describes each.
'use strict';

/**
 * @typedef {object} Connection
 * @property {() => number} takeSocket
 * @property {() => string | null} clientIp
 * @property {() => number | null} clientPort
 * @property {() => boolean} wasReset
 * @property {() => void} release
 */

/**
 * @typedef {object} NativeListener
 * @property {number} eventsFd
 * @property {number} connectionsFd
 * @property {() => string | null} nextEvent
 * @property {() => Connection | null} nextConnection
 * @property {() => string} public
 * @property {(token: string) => void} setToken
 * @property {(id: number, token: string) => void} resolveToken
 * @property {(id: number, reason: string) => void} rejectToken
 * @property {() => void} close
 * @property {() => void} abort
 */

const fs = require('node:fs');
const path = require('node:path');

/** @type {{ Listener: new (call: string) => NativeListener }} */
let native;
try {
  native = require(path.join(__dirname, 'piko.node'));
} catch (cause) {
  // A bundler moves this code away from the native module.
  const isBundled = !fs.existsSync(path.join(__dirname, 'native.js'));
  const hint = isBundled
    ? "it cannot be bundled, so mark it as external (in Next.js: serverExternalPackages: ['piko-sdk'])"
    : "reinstall it on this platform with npm's install scripts enabled";
  throw new Error(`piko-sdk: cannot load the native module; ${hint}`, { cause });
}

/** @param {object} call */
function start(call) {
  return new native.Listener(JSON.stringify(call));
}

module.exports = { start };
