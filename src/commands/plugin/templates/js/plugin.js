// A Piko plugin that responds to /hello and adds a header to all other requests.
const bytes = (text) => new TextEncoder().encode(text);

export const lifecycle = {
  init(config) {},
};

export const requestHook = {
  onRequest(request) {
    if (request.pathWithQuery() === '/hello') {
      return { tag: 'respond', val: { status: 200, headers: [], body: bytes('hello from {{name}}\n') } };
    }
    request.setHeader('x-plugin', bytes('{{name}}'));
    return { tag: 'next' };
  },
};
