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

const path = require('node:path');

/** @type {{ Listener: new (call: string) => NativeListener }} */
let native;
try {
  native = require(path.join(__dirname, 'piko.node'));
} catch (cause) {
  const hint = "reinstall it on this platform with npm's install scripts enabled";
  throw new Error(`piko-sdk: cannot load the native module; ${hint}`, { cause });
}

/** @param {object} call */
function start(call) {
  return new native.Listener(JSON.stringify(call));
}

module.exports = { start };
