/**
 * An HTTP and HTTPS client with keep-alive connections and a limit on time without progress.
 *
 * It follows no redirects, and takes no proxy from the environment. The time limit runs only while
 * the client waits for the server, so a slow consumer of a response does not trigger it. Failures
 * are Node's errors; a timeout has the code ETIMEDOUT.
 */
import type * as Http from 'node:http';
import type * as Https from 'node:https';
import { createRequire } from 'node:module';
import { proxyFailure, proxyRefusal, tunnelThrough } from './http_proxy.js';

export interface HttpRequest {
  /** Scheme, host and port. */
  origin: string;
  method: string;
  /** With the query; sent as it is. */
  path: string;
  headers: Record<string, string>;
  body: readonly Uint8Array[];
  timeoutMs: number;
  /** The expected length of a response body that may be buffered whole. */
  responseBytes?: number | undefined;
  /** The origin of an HTTP proxy. */
  proxy?: string | undefined;
  /** Cancels the request and its response. */
  signal?: AbortSignal | undefined;
  /** Called whenever some of the body has been sent. */
  onProgress?: (() => void) | undefined;
}

export interface HttpResponse {
  status: number;
  headers: Http.IncomingHttpHeaders;
  /** @param name in lower case */
  header(name: string): string | undefined;
  /** Throws if the connection ends early. */
  body: AsyncIterable<Uint8Array>;
  /** Must be called in the end. Closes the connection unless the exchange was complete. */
  release(): void;
}

export interface HttpClient {
  request(request: HttpRequest): Promise<HttpResponse>;
  /** Closes all connections, including those in use. */
  close(): void;
}

/** Progress of an upload is observed once per slice. */
const SLICE_BYTES = 256 * 1024;
/** Below the idle limit of common servers, so that they rarely close a connection as it is used. */
const IDLE_MS = 4000;
/**
 * How long each address of a host but the last has to connect. Node's default can be below the
 * round trip to a distant server. An address that drops packets costs this much time.
 */
const ADDRESS_MS_MAX = 3000;
const ADDRESS_MS_MIN = 250;

/**
 * A server that refuses a large body closes the connection, and the write error then hides its
 * reply. Such a body is therefore sent only after "100 Continue", or after a short wait.
 */
const EXPECT_BYTES = 64 * 1024;
const CONTINUE_WAIT_MS = 3000;

function expectsContinue({ body }: HttpRequest): boolean {
  return body.reduce((sum, chunk) => sum + chunk.length, 0) > EXPECT_BYTES;
}

function timedOut(ms: number): Error {
  return Object.assign(new Error(`no progress for ${ms / 1000} s`), { code: 'ETIMEDOUT' });
}

async function* bodyOf(response: Http.IncomingMessage, timeoutMs: number):
AsyncGenerator<Uint8Array> {
  let isWaiting = true;
  const timer = setTimeout(() => {
    if (isWaiting) response.destroy(timedOut(timeoutMs));
  }, timeoutMs).unref();
  try {
    for await (const chunk of response) {
      isWaiting = false;
      yield chunk as Buffer;
      isWaiting = true;
      timer.refresh();
    }
  } finally {
    clearTimeout(timer);
  }
}

function exchange(outgoing: Http.ClientRequest, request: HttpRequest): Promise<HttpResponse> {
  const { body, timeoutMs, signal } = request;
  return new Promise((resolve, reject) => {
    let isSettled = false;
    const timer = setTimeout(() => outgoing.destroy(timedOut(timeoutMs)), timeoutMs);
    const settle = (): void => {
      isSettled = true;
      clearTimeout(timer);
      signal?.removeEventListener('abort', cancel);
    };
    const fail = (e: Error): void => {
      // If all addresses of a host fail, Node's error has no message.
      if (e instanceof AggregateError) {
        e.message ||= (e.errors as Error[]).map(({ message }) => message).join(', ');
      }
      settle();
      reject(e);
    };
    // A request that is waiting for a tunnel has no socket yet, and would fail only later.
    const cancel = (): void => { fail(new Error('cancelled')); };
    signal?.addEventListener('abort', cancel);
    outgoing.on('error', fail).on('response', (response) => {
      settle();
      response.on('error', () => undefined);
      resolve({
        status: response.statusCode ?? 0,
        headers: response.headers,
        header: (name) => response.headers[name]?.toString(),
        body: bodyOf(response, timeoutMs),
        release() {
          if (!response.readableEnded || !outgoing.writableFinished) outgoing.destroy();
        },
      });
    });
    const slices = body.flatMap((chunk) => Array.from(
      { length: Math.ceil(chunk.length / SLICE_BYTES) },
      (_, i) => chunk.subarray(i * SLICE_BYTES, (i + 1) * SLICE_BYTES)));
    let sent = 0;
    const send = (e?: Error | null): void => {
      // A server may refuse a request before it has read the body.
      if (e != null || isSettled) return;
      timer.refresh();
      if (sent > 0) request.onProgress?.();
      const slice = slices[sent++];
      if (sent >= slices.length) outgoing.end(slice);
      else outgoing.write(slice, send);
    };
    const start = (): void => {
      clearTimeout(fallback);
      if (sent === 0) send();
    };
    const fallback = setTimeout(start, Math.min(CONTINUE_WAIT_MS, timeoutMs / 2)).unref();
    if (expectsContinue(request)) outgoing.on('continue', start);
    else start();
  });
}

/** Leaves time for further addresses within the timeout of a request. */
function connectOptionsOf({ timeoutMs }: HttpRequest): Http.AgentOptions {
  const shareMs = Math.max(ADDRESS_MS_MIN, Math.floor(timeoutMs / 3));
  return { autoSelectFamilyAttemptTimeout: Math.min(ADDRESS_MS_MAX, shareMs) };
}

/** @param ca trusted instead of Node's certificate authorities and NODE_EXTRA_CA_CERTS */
export function httpClient(ca?: string): HttpClient {
  const agents = new Map<string, Http.Agent>();
  return {
    async request(request) {
      const { origin, method, path, proxy, signal } = request;
      const scheme = origin.startsWith('https:') ? 'https' : 'http';
      const http = createRequire(import.meta.url)(`node:${scheme}`) as typeof Https;
      const route = `${scheme} ${proxy ?? ''}`;
      let agent = agents.get(route);
      if (agent === undefined) {
        const connectOptions = connectOptionsOf(request);
        agent = new http.Agent({ ...connectOptions, keepAlive: true, timeout: IDLE_MS, ca });
        agents.set(route, agent);
        if (scheme === 'https' && proxy !== undefined) {
          tunnelThrough(agent, proxy, request.timeoutMs, connectOptions);
        }
      }
      const options = { method, path, agent, signal, headers:
        { ...request.headers, ...expectsContinue(request) && { Expect: '100-continue' } } };
      if (scheme === 'https' || proxy === undefined) {
        return exchange(http.request(origin, options), request);
      }
      // Proxies commonly allow CONNECT only to port 443, so plain HTTP is forwarded instead.
      const response = await exchange(http.request(proxy, { ...options, path: origin + path }),
        request).catch((e: unknown) => { throw proxyFailure(proxy, e as Error); });
      if (response.status !== 407) return response;
      response.release();
      throw proxyRefusal(proxy, origin, response.status);
    },
    close() {
      for (const agent of agents.values()) agent.destroy();
    },
  };
}
