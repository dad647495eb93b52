/**
 * HTTPS through an HTTP proxy's CONNECT tunnels, and the errors of a proxy.
 *
 * Invariant: TLS runs end to end. The proxy sees only the server's host and port, and the
 * certificate is checked as without a proxy.
 */
import type * as Http from 'node:http';
import { createRequire } from 'node:module';
import type { Duplex } from 'node:stream';

/** The code of an error that needs a change of the proxy's configuration. */
export const PROXY_REFUSED = 'EPROXYREFUSED';

type Connected = (e: Error | null, socket?: Duplex) => void;

function timedOut(what: string): Error {
  return Object.assign(new Error(`no reply to ${what}`), { code: 'ETIMEDOUT' });
}

export function proxyFailure(proxy: string, { code, message }: NodeJS.ErrnoException): Error {
  return Object.assign(new Error(`proxy ${proxy}: ${message || code}`), { code });
}

export function proxyRefusal(proxy: string, server: string, status: number): Error {
  const text = `proxy ${proxy}: HTTP ${status} for ${server}`;
  if (status >= 500 || status === 408 || status === 429) return new Error(text);
  return Object.assign(new Error(`${text}; configure the proxy to allow this host${
    status === 407 ? ' without authentication' : ''}`), { code: PROXY_REFUSED });
}

/**
 * Node takes a socket with unread input for a stale one, and closes it. The server's first reply of
 * the handshake is such input, so a request gets the socket only afterwards.
 */
function afterHandshake(socket: Duplex, timeoutMs: number, done: Connected): void {
  const timer = setTimeout(() => socket.destroy(timedOut('the TLS handshake')), timeoutMs).unref();
  const finish = (e: Error | null = null): void => {
    clearTimeout(timer);
    socket.off('error', finish);
    if (e === null) done(null, socket);
    else done(e);
  };
  socket.once('secureConnect', finish).once('error', finish);
}

/** Makes an HTTPS agent open its connections through a proxy. */
export function tunnelThrough(agent: Http.Agent, proxy: string, timeoutMs: number,
  connectOptions: Http.AgentOptions): void {
  const http = createRequire(import.meta.url)('node:http') as typeof Http;
  const connecting = new http.Agent(connectOptions);
  const startTls = (agent as unknown as { createConnection(options: object): Duplex })
    .createConnection.bind(agent);
  /** Tunnels that neither agent may own yet. */
  const tunnels = new Set<Duplex>();
  const destroy = agent.destroy.bind(agent);
  Object.assign(agent, {
    createConnection(options: { host: string; port: number }, done: Connected): void {
      const { host, port } = options;
      const server = `${host.includes(':') ? `[${host}]` : host}:${port}`;
      const request = http.request(proxy, { method: 'CONNECT', path: server, agent: connecting,
        headers: { Host: server, Connection: 'keep-alive' } });
      const timer = setTimeout(() => request.destroy(timedOut('CONNECT')), timeoutMs).unref();
      request.on('error', (e) => { done(proxyFailure(proxy, e)); });
      request.on('connect', ({ statusCode = 0 }, socket) => {
        clearTimeout(timer);
        if (statusCode >= 200 && statusCode < 300) {
          tunnels.add(socket.once('close', () => tunnels.delete(socket)));
          afterHandshake(startTls({ ...options, socket }), timeoutMs, done);
        } else {
          socket.destroy();
          done(proxyRefusal(proxy, server, statusCode));
        }
      }).end();
    },
    destroy(): void {
      connecting.destroy();
      for (const socket of tunnels) socket.destroy();
      destroy();
    },
  });
}
