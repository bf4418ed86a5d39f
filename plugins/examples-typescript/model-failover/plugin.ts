// Failover between providers of OpenAI-compatible chat completions. Each gets its own key, path and model.

import { PikoError, type Request, type ResponseHead, definePlugin, respond, secret, text } from './sdk/index.ts';

/** An item of `config.providers`. Its key is the secret that is named like its endpoint. */
interface Provider {
  endpoint: string;
  path: string;
  model: string;
}

const PATH = '/v1/chat/completions';
/** The first attempt and the node's four retries. */
const MAX_PROVIDERS = 5;
/** The request state that holds the position of this attempt's provider. */
const POSITION = 'failover_position';

let providers: (Provider & { key: string })[] = [];

function parseProvider({ endpoint, path, model }: Partial<Record<keyof Provider, unknown>>, at: number) {
  const invalid = (key: string, expected: string) => new Error(`providers[${at}].${key}: expected ${expected}`);
  if (typeof endpoint !== 'string' || !/^[\w.~-]+$/.test(endpoint)) throw invalid('endpoint', 'an endpoint name');
  if (typeof path !== 'string' || !/^\/[!-~]*$/.test(path)) throw invalid('path', `a path such as ${PATH}`);
  if (typeof model !== 'string' || !model) throw invalid('model', "the provider's name for a model");
  const key = text(secret(endpoint))?.trim();
  if (!key) throw new Error(`secrets.${endpoint}: is required`);
  return { endpoint, path, model, key };
}

function parseObject(body: Uint8Array): object | undefined {
  try {
    const value: unknown = JSON.parse(text(body));
    return typeof value === 'object' && value !== null && !Array.isArray(value) ? value : undefined;
  } catch {
    return undefined;
  }
}

/** An error in the format that OpenAI's clients show. */
const reject = (status: number, message: string) =>
  respond(status, JSON.stringify({ error: { message, type: 'invalid_request_error' } }), {
    'content-type': 'application/json',
  });

const position = (request: Request): number => Number(text(request.state(POSITION)) ?? 0);

function failOver(request: Request, response: ResponseHead): void {
  const next = position(request) + 1;
  if ((response.status !== 429 && response.status < 500) || next >= providers.length) return;
  try {
    request.retry({ withBody: true });
  } catch (error) {
    // The node does not retry a guard's denial, such as the 429 of a rate limit. The client gets this response.
    if (error instanceof PikoError) return;
    throw error;
  }
  request.setState(POSITION, String(next));
}

export default definePlugin({
  init(config) {
    const list: unknown = JSON.parse(config || '{}').providers;
    if (!Array.isArray(list) || list.length === 0 || list.length > MAX_PROVIDERS) {
      throw new Error(`providers: expected a list of 1 to ${MAX_PROVIDERS} items with endpoint, path and model`);
    }
    providers = list.map(parseProvider);
  },

  // The keys must not open the rest of a provider's API.
  onRequest: (request) =>
    request.method === 'POST' && request.path === PATH ? 'read-body' : reject(404, `only POST ${PATH} is available`),

  // Each attempt starts from the client's request, so nothing of the previous provider remains.
  onRequestBody(request, body) {
    const completion = parseObject(body);
    if (!completion) return reject(400, 'the body must be a JSON object');
    const { endpoint, path, model, key } = providers[position(request)];
    request.setEndpoint(endpoint);
    request.setPathWithQuery(path);
    request.setHeader('authorization', `Bearer ${key}`);
    // These would let a client choose which of the key's accounts pays.
    request.removeHeader('openai-organization');
    request.removeHeader('openai-project');
    request.setBody(JSON.stringify({ ...completion, model }));
  },

  onResponse: failOver,
  // The provider's agent is offline, unreachable or overloaded.
  onLocalResponse: failOver,
});
