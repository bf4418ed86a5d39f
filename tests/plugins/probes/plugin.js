// A plugin for tests/plugins/interpreters, which expects the `throw` on line 8.
const probes = {
  '/time': () => Math.floor(Date.now() / 1000),
  '/random': () => Math.random(),
  '/uuid': () => crypto.randomUUID(),
  '/print': () => console.log('probe output'),
  '/throw': () => {
    throw new Error('probe error');
  },
};

export const lifecycle = { init() {} };

export const requestHook = {
  onRequest(request) {
    const body = new TextEncoder().encode(`${probes[request.pathWithQuery()]()}\n`);
    return { tag: 'respond', val: { status: 200, headers: [], body } };
  },
};
