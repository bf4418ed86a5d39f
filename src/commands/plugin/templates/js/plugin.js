// A Piko plugin that responds to /hello, and asks a backend who is behind a request's token.

import { definePlugin, fetch, log, respond } from './sdk/index.ts';

let config = { greeting: 'hello' };

export default definePlugin({
  init(json) {
    config = { ...config, ...JSON.parse(json || '{}') };
  },

  onRequest(request) {
    if (request.path === '/hello') return respond(200, `${config.greeting} from {{name}}\n`);
    request.setHeader('x-plugin', '{{name}}');
    // Only this plugin may name the user.
    request.removeHeader('x-user');
    const authorization = request.header('authorization');
    if (authorization === undefined) return;

    const response = fetch('users', { path: '/whoami', headers: { authorization } });
    if (response.status === 401) return respond(401, 'invalid token\n');
    if (!response.ok) throw new Error(`users responded with ${response.status}`);
    /** @type {{ name: string }} */
    const user = response.json();
    log.info(`authenticated ${user.name}`);
    request.setHeader('x-user', user.name);
  },
});
