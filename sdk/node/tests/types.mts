// Only type-checked.
import http from 'node:http';
import { forward, listen, PikoError, type Listener } from 'piko-sdk';

export async function main(): Promise<string | null> {
  try {
    await using listener: Listener = await listen(http.createServer(), 'app', {
      tokenProvider: async () => 'token',
      onEvent: (event) => event.type === 'failed' && console.log(event.delay.toFixed()),
    });
    // @ts-expect-error: a port is a number
    await forward('app', 3000, { remotePort: 'auto' });
    return listener.url;
  } catch (error) {
    return error instanceof PikoError ? error.code : null;
  }
}
