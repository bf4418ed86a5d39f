// A plugin for tests/plugins/templates that uses every hook and import. The probes of all languages behave alike.

import { EncryptJWT, compactDecrypt, jwtDecrypt } from 'jose';
import { SignJWT, createLocalJWKSet, exportJWK, exportPKCS8, exportSPKI, importJWK, importPKCS8, importSPKI, jwtVerify } from 'jose';
import * as piko from './sdk/index.ts';

const { cache, kv, log, text } = piko;

async function library() {
  const key = piko.secret('key') ?? new Uint8Array();
  const sign = (expiry: string) => new SignJWT({ sub: 'alice' }).setProtectedHeader({ alg: 'HS256' }).setExpirationTime(expiry).sign(key);
  const { payload } = await jwtVerify(await sign('1m'), key);
  const expired = await jwtVerify(await sign('-1m'), key).catch((error) => error.code);
  return [payload.sub, expired === 'ERR_JWT_EXPIRED'];
}

async function verify(request: piko.Request) {
  const { alg, jwk, spki, token } = JSON.parse(request.header('x-case') ?? '');
  const ways = [
    async () => jwtVerify(token, await importJWK(jwk, alg)),
    async () => jwtVerify(token, await importSPKI(spki, alg)),
    async () => jwtVerify(token, createLocalJWKSet({ keys: [jwk] })),
  ];
  return ways[Number(request.header('x-way'))]().then(({ payload }) => payload.sub, (error) => error.message);
}

async function sign(request: piko.Request): Promise<string> {
  const { alg, jwk, pkcs8 } = JSON.parse(request.header('x-case') ?? '');
  try {
    const key = await (request.header('x-way') === 'jwk' ? importJWK(jwk, alg) : importPKCS8(pkcs8, alg));
    return await new SignJWT({ sub: 'alice' }).setProtectedHeader({ alg }).sign(key);
  } catch (error) {
    if (error instanceof DOMException) return 'refused';
    throw error;
  }
}

/** Converts each key to its other format. */
async function exportKeys(request: piko.Request): Promise<unknown[]> {
  const { alg, jwk, pkcs8, publicJwk, spki } = JSON.parse(request.header('x-case') ?? '');
  const options = { extractable: true };
  return [
    await exportJWK(await importSPKI(spki, alg)),
    await exportSPKI((await importJWK(publicJwk, alg)) as CryptoKey),
    await exportJWK(await importPKCS8(pkcs8, alg, options)).catch((error) => error.name),
    await exportPKCS8((await importJWK(jwk, alg, options)) as CryptoKey),
    await crypto.subtle.exportKey('jwk', await importPKCS8(pkcs8, alg)).catch((error) => error.name),
  ];
}

const encode = (value: string) => new TextEncoder().encode(value);
const hex = (buffer: ArrayBuffer) => Array.from(new Uint8Array(buffer), (byte) => byte.toString(16).padStart(2, '0')).join('');
const unbase64 = (value: string) => Uint8Array.from(atob(value), (char) => char.charCodeAt(0));

// The node is not there at build time.
const earlyDigest = crypto.subtle.digest('SHA-256', encode('data'));

async function digests() {
  const { subtle } = crypto;
  const key = await subtle.importKey('raw', encode('key'), { name: 'HMAC', hash: 'SHA-256' }, false, ['sign', 'verify']);
  const tag = await subtle.sign('HMAC', key, encode('data'));
  const digest = hex(await subtle.digest('SHA-256', encode('data')));
  return [
    digest === hex(await earlyDigest) && digest, hex(tag), await subtle.verify('HMAC', key, tag, encode('data')),
    await subtle.verify('HMAC', key, tag, encode('')), await subtle.digest('MD4', encode('data')).then(() => false, () => true),
  ];
}

async function subtleVerify(request: piko.Request) {
  const { algorithm, format, key, signature } = JSON.parse(request.header('x-case') ?? '');
  const imported = await crypto.subtle.importKey(format as 'raw', unbase64(key), algorithm, false, ['verify']);
  return Promise.all(['data', 'other'].map((data) => crypto.subtle.verify(algorithm, imported, unbase64(signature), encode(data))));
}

const base64 = (buffer: ArrayBuffer) => btoa(String.fromCharCode(...new Uint8Array(buffer)));
/** The contract's names for the errors of Web Crypto. */
const CIPHER_ERRORS: Record<string, string> = {
  OperationError: 'not-authentic', DataError: 'invalid-key', NotSupportedError: 'unsupported-algorithm',
};

async function cipher(request: piko.Request) {
  const { key, nonce, aad, data, tagLength } = JSON.parse(request.header('x-case') ?? '');
  const way = request.header('x-way') as 'encrypt' | 'decrypt';
  const algorithm = { name: 'AES-GCM', iv: unbase64(nonce), additionalData: aad ? unbase64(aad) : undefined, tagLength };
  try {
    const imported = await crypto.subtle.importKey('raw', unbase64(key), 'AES-GCM', false, [way]);
    return base64(await crypto.subtle[way](algorithm, imported, unbase64(data)));
  } catch (error) {
    return CIPHER_ERRORS[(error as Error).name] ?? String(error);
  }
}

/** Imports an AES key as a JWK, exports it in both formats, and encrypts with it. */
async function aesKey(request: piko.Request) {
  const { subtle } = crypto;
  const { jwk, extractable, usages } = JSON.parse(request.header('x-case') ?? '');
  const name = (error: Error) => error.name;
  const key = await subtle.importKey('jwk', jwk, { name: 'aes-gcm' }, extractable, usages).catch(name);
  if (typeof key === 'string') return key;
  return [
    key.type, key.algorithm, await subtle.exportKey('jwk', key).catch(name), await subtle.exportKey('raw', key).then(hex, name),
    await subtle.encrypt({ name: 'AES-GCM', iv: new Uint8Array(12) }, key, encode('')).then(hex, name),
  ];
}

/** Opens a JWE in two ways, and encrypts its claims again. */
async function jwe(request: piko.Request) {
  const { enc, jwk, token } = JSON.parse(request.header('x-case') ?? '');
  const bytes = (await importJWK(jwk)) as Uint8Array<ArrayBuffer>;
  const keys = { bytes, jwk, imported: await crypto.subtle.importKey('raw', bytes, 'AES-GCM', false, ['encrypt', 'decrypt']) };
  const key = keys[request.header('x-way') as keyof typeof keys];
  try {
    const { payload } = await jwtDecrypt(token, key);
    const { plaintext } = await compactDecrypt(token, key);
    return [text(plaintext), await new EncryptJWT(payload).setProtectedHeader({ alg: 'dir', enc }).encrypt(key)];
  } catch (error) {
    return (error as { code?: string }).code ?? String(error);
  }
}

/** Derives bits, an AES key and an HMAC key. */
async function hkdf(request: piko.Request) {
  const { subtle } = crypto;
  const { hash, key, salt, info, bits } = JSON.parse(request.header('x-case') ?? '');
  const algorithm = { name: 'HKDF', hash, salt: unbase64(salt), info: unbase64(info) };
  const base = await subtle.importKey('raw', unbase64(key), 'HKDF', false, ['deriveBits', 'deriveKey']);
  const aes = await subtle.deriveKey(algorithm, base, { name: 'AES-GCM', length: 256 }, true, ['encrypt']);
  const mac = await subtle.deriveKey(algorithm, base, { name: 'HMAC', hash: 'SHA-256' }, false, ['sign']);
  return [
    await subtle.deriveBits(algorithm, base, bits).then(hex, (error) => error.name),
    hex(await subtle.exportKey('raw', aes)), hex(await subtle.sign('HMAC', mac, encode('data'))),
  ];
}

async function sleep() {
  const start = performance.now();
  await new Promise((resolve) => setTimeout(resolve, 1200));
  return performance.now() - start >= 1199;
}

/** Holds back the last byte of each chunk, and reports the size of the body in a trailer. */
function upper(): piko.Transform {
  let [held, size] = ['', 0];
  return (chunk, request) => {
    size += chunk.data.length;
    const data = (held + text(chunk.data)).toUpperCase();
    if (request.path === '/abort') throw new Error('probe aborts');
    if (request.path === '/finish') {
      chunk.finish();
      return 'finished';
    }
    if (chunk.end) {
      chunk.setTrailer('x-size', `${size} ${chunk.trailers().length}`);
      chunk.removeTrailer('x-old');
      return data;
    }
    held = data.slice(-1);
    return data.slice(0, -1);
  };
}

function code(call: () => unknown) {
  try {
    call();
  } catch (error) {
    return (error as piko.PikoError).code;
  }
}

const probes: Record<string, (request: piko.Request) => unknown> = {
  '/time': () => Math.floor(Date.now() / 1000),
  '/random': () => [Math.random(), crypto.randomUUID()],
  '/print': () => console.log('probe output'),
  '/library': library,
  '/verify': verify,
  '/sign': sign,
  '/export': exportKeys,
  '/crypto': digests,
  '/subtle': subtleVerify,
  '/cipher': cipher,
  '/aes-key': aesKey,
  '/jwe': jwe,
  '/hkdf': hkdf,
  '/token': (r) => r.token ?? '',
  '/upstream-ids': (r) => piko.router.upstreamIds(r.endpoint ?? ''),
  '/sleep': sleep,
  '/throw': () => {
    throw new Error('probe error');
  },
  '/request': (r) => [
    r.method, r.pathWithQuery, r.authority, r.scheme, r.clientIp, r.protocol, r.endpoint, r.header('X-A'),
    r.headerAll('x-a'), r.headers().some(([name]) => name === 'x-a'), !(r.tenant || r.sni || r.claims || r.clientCertificate),
    code(() => r.setHeader('host', 'a')) === 'forbidden',
  ],
  '/node': () => {
    piko.metrics.add('probed', 2);
    const file = piko.files.read('data');
    return [piko.secret('key')?.length, file?.length, text(file?.slice(-3)), piko.router.endpoints('ap'), piko.router.upstreams('app')];
  },
  '/store': () => {
    cache.set('a', 'cached', 60_000);
    kv.set('a', 'stored');
    const values = [text(cache.get('a')), text(kv.get('a')), kv.setIfAbsent('a', 'b'), kv.setIfAbsent('b', 'b', 60_000)];
    const isError = code(() => kv.increment('a')) === 'not-a-counter';
    cache.delete('a');
    kv.delete('a');
    const count = piko.count('c', 3, 60_000);
    // This SDK has no negative deltas.
    return [...values, isError, !cache.get('a') && !kv.get('a'), -kv.increment('n', 2), count.value, count.resetMs <= 60_000];
  },
  '/fetch': () => {
    piko.fetchDetached('users', { path: '/detached' });
    const response = piko.fetch('users', { method: 'POST', path: '/echo', headers: { 'x-a': 'b' }, body: 'ping' });
    return [response.status, response.header('X-Service'), response.json(), code(() => piko.fetch('none')) === 'unknown-backend'];
  },
};

export default piko.definePlugin({
  authenticateReplacesRequest: true,
  onAuthenticate(request) {
    request.setHeader('x-a', 'authenticated');
    const results: Record<string, piko.Authentication> = {
      allow: piko.allowAs({ sub: 'ada', groups: ['staff', 'ops'] }),
      challenge: piko.skip('Probe'),
      deny: piko.respond(402, 'denied', { 'x-reason': 'probe' }),
      invalid: 'allow' as never,
    };
    return results[request.header('x-way') ?? ''] ?? piko.skip();
  },
  async onRequest(request) {
    const probe = probes[request.path];
    if (probe) return piko.respond(200, JSON.stringify((await probe(request)) ?? null));
    request.setState('path', request.path);
    if (request.path === '/upstream') {
      const error = code(() => request.setUpstream(request.header('x-upstream') ?? '', { strict: request.header('x-way') === 'strict' }));
      if (error) return piko.respond(400, error);
    }
    if (request.path === '/upload') return 'read-body';
    if (request.path === '/upload-start') return request.readStartOfBody();
    if (request.path === '/upload-stream') request.transformBody(upper());
    if (request.path !== '/edit') return;
    request.setMethod('PUT');
    request.setPathWithQuery('/edited?a=b');
    request.setEndpoint('missing');
    request.setFallbacks(['gone', 'app']);
    request.setHeader('x-a', 'one');
    request.appendHeader('x-a', 'two');
    request.setResponseHeader('x-early', 'one');
    request.appendResponseHeader('x-early', 'two');
    request.setLogField('probe', 'field-value');
  },
  onRequestBody: (request, body) => request.setBody(request.isBodyPartial ? `${body.length},` : text(body).toUpperCase()),
  onResponse(request, response) {
    const path = text(request.state('path'));
    if (path === '/upstream') response.setHeader('x-upstream', response.upstream ?? '');
    if (path === '/download') return 'read-body';
    if (path === '/observe') return 'observe-body';
    if (path === '/download-start') return response.readStartOfBody();
    if (path === '/download-stream' || path === '/finish' || path === '/abort') response.transformBody(upper());
    if (path !== '/edit') return;
    response.setStatus(response.status + 1);
    response.setHeader('x-late', `${response.endpoint} ${response.header('x-service')}`);
    response.removeHeader('x-service');
  },
  onResponseBody: (_request, response, body) => response.setBody(response.isBodyPartial ? `${body.length},` : `${body.length > 0} replaced`),
  onLocalResponse(request, response, body) {
    if (request.path === '/local') response.setBody(`${response.errorCode} ${body.length > 0}`);
  },
  onResponseChunk(request, _chunk, end) {
    if (end) log.info(`observed ${request.path}`);
  },
  onComplete(request, { status, bytesIn }) {
    if (request.path === '/upload') log.info(`completed ${status} ${bytesIn}`);
  },
  onListen(listener) {
    log.info(`listener ${listener.endpoint} ${listener.protocol} ${listener.agentIp}`);
    return listener.endpoint === 'denied' ? piko.deny('probe denies') : 'allow';
  },
  onConnect: (connection) => piko.deny(`probe denies ${connection.protocol}`),
  onTick: () => log.info('ticked'),
  onUnload: () => log.info('probe unloaded'),
});
