// Routing by an encrypted session cookie: `jose` opens the JWE, and one of its claims selects the endpoint.

import { base64url, errors, jwtDecrypt } from 'jose';
import { type Claims, type Request, definePlugin, respond, secret, text } from './sdk/index.ts';

/** A browser keeps at most 4 kB in one cookie, so an app splits a larger session into `NAME.0`, `NAME.1` and so on. */
const MAX_PARTS = 4;
const DECRYPT_OPTIONS = {
  keyManagementAlgorithms: ['dir'],
  contentEncryptionAlgorithms: ['A256GCM'],
  requiredClaims: ['exp'],
};

let settings: { cookie: string; claim: string; routes: Map<unknown, string> };
let key: CryptoKey;

function parseConfig(config: string): typeof settings {
  const { cookie = 'session', claim, routes } = JSON.parse(config || '{}');
  if (typeof cookie !== 'string' || !cookie) throw new Error('cookie: expected the name of a cookie');
  if (typeof claim !== 'string' || !claim) throw new Error('claim: expected the name of a claim');
  const entries = typeof routes === 'object' ? Object.entries<string>(routes ?? {}) : [];
  if (entries.length === 0 || entries.some(([, endpoint]) => typeof endpoint !== 'string')) {
    throw new Error('routes: expected an endpoint for each value of the claim, as in {pro: dedicated}');
  }
  return { cookie, claim, routes: new Map(entries) };
}

async function importKey(): Promise<CryptoKey> {
  const encoded = text(secret('key'))?.trim() ?? '';
  if (!/^[\w-]{43}=?$/.test(encoded)) throw new Error('secrets.key: expected 32 bytes in base64url');
  return crypto.subtle.importKey('raw', new Uint8Array(base64url.decode(encoded)), 'AES-GCM', false, ['decrypt']);
}

function readCookie(request: Request): string {
  const whole = request.cookie(settings.cookie);
  if (whole !== undefined) return whole;
  let joined = '';
  for (let number = 0; number < MAX_PARTS; number++) {
    const part = request.cookie(`${settings.cookie}.${number}`);
    if (part === undefined) break;
    joined += part;
  }
  return joined;
}

/** Returns undefined if the session is missing, forged or expired. */
async function openSession(request: Request): Promise<Claims | undefined> {
  try {
    const { payload } = await jwtDecrypt(readCookie(request), key, DECRYPT_OPTIONS);
    return payload;
  } catch (error) {
    if (error instanceof errors.JOSEError) return undefined;
    throw error;
  }
}

export default definePlugin({
  async init(config) {
    settings = parseConfig(config);
    key = await importKey();
  },

  async onRequest(request) {
    const session = await openSession(request);
    if (!session) return respond(401, 'the session is missing, invalid or expired\n');
    const endpoint = settings.routes.get(session[settings.claim]);
    if (!endpoint) return respond(403, 'the session has no route\n');
    request.setEndpoint(endpoint);
  },
});
