// The conformance plugin. It behaves the same in every language.

import * as piko from './sdk/index.ts';

const kept: Uint8Array[] = [];

const acknowledge =
  (transform: piko.Transform): piko.Transform =>
  async (chunk, request) => {
    const output = await transform(chunk, request);
    return `${typeof output === 'string' ? output : piko.text(output)}\0`;
  };

// begin since 0.4.0
let key: CryptoKey;

async function signAttempt(request: piko.Request, attempts: string): Promise<void> {
  const signature = await crypto.subtle.sign('Ed25519', key, new TextEncoder().encode(request.cookie('b')));
  const hex = Array.from(new Uint8Array(signature), (byte) => byte.toString(16).padStart(2, '0')).join('');
  request.appendHeader('x-attempt', `${attempts} ${hex}`);
}
// end since 0.4.0

export default piko.definePlugin({
  // begin since 0.4.0
  async init() {
    const jwk = piko.text(piko.secret('key'));
    if (jwk) key = await crypto.subtle.importKey('jwk', JSON.parse(jwk), 'Ed25519', false, ['sign']);
  },
  // end since 0.4.0
  onRequest(request) {
    // begin since 0.4.0
    const attempts = piko.text(request.state('attempts'));
    if (attempts) return signAttempt(request, attempts);
    // end since 0.4.0
    if (request.method === 'POST') return 'read-body';
  },
  onRequestBody(_, body) {
    if (!(body instanceof Uint8Array && body.buffer instanceof ArrayBuffer)) throw new Error('bytes of another realm');
    JSON.parse(new TextDecoder().decode(body));
    return piko.respond(200, body);
  },
  onResponse(head, response) {
    switch (head.header('x-transform')) {
      case 'same':
        response.transformBody((chunk) => chunk.data);
        break;
      case 'guide': {
        const decoder = new TextDecoder();
        response.transformBody((chunk) => decoder.decode(chunk.data, { stream: !chunk.end }).toUpperCase());
        break;
      }
      case 'store':
        response.transformBody((chunk, request) => {
          request.setState('chunk', chunk.data);
          return chunk.data;
        });
        break;
      case 'keep':
        response.transformBody((chunk) => {
          kept.push(chunk.data);
          return chunk.data;
        });
        break;
      // begin since 0.4.0
      case 'retry':
      case 'retry-without-body':
        try {
          head.retry({ withBody: head.header('x-transform') === 'retry' });
          head.setState('attempts', `${piko.text(head.state('attempts')) ?? ''}i`);
        } catch (error) {
          response.setHeader('x-retry', (error as piko.PikoError).code);
        }
        break;
      case 'lines': {
        const bracket = piko.lines((line) => {
          const output = `[${piko.text(line)}]`;
          // Covers the other types of result.
          return line.length < 4 ? Promise.resolve(new TextEncoder().encode(output)) : output;
        });
        response.transformBody(acknowledge(bracket));
        break;
      }
      case 'events': {
        const describe = piko.events((event) => {
          const { data } = event;
          const id = event.field('id');
          if (data !== undefined) event.setData(id ? `${id}\r[${data}]` : `[${data}]`);
          return event;
        });
        response.transformBody(acknowledge(describe));
        break;
      }
      // end since 0.4.0
    }
  },
});
