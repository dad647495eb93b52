/**
 * An HTTP and HTTPS client with keep-alive connections and a limit on time without progress.
 *
 * It follows no redirects and uses no proxy. The time limit runs only while the client waits for
 * the server, so a slow consumer of a response does not trigger it. Failures are Node's errors;
 * a timeout has the code ETIMEDOUT.
 */
import type * as Http from 'node:http';
import type * as Https from 'node:https';
import { createRequire } from 'node:module';

export interface HttpRequest {
  /** Scheme, host and port. */
  origin: string;
  method: string;
  /** With the query; sent as it is. */
  path: string;
  headers: Record<string, string>;
  body: readonly Uint8Array[];
  timeoutMs: number;
}

export interface HttpResponse {
  status: number;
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
  const { body, timeoutMs } = request;
  return new Promise((resolve, reject) => {
    let isSettled = false;
    const timer = setTimeout(() => outgoing.destroy(timedOut(timeoutMs)), timeoutMs);
    const settle = (): void => {
      isSettled = true;
      clearTimeout(timer);
    };
    outgoing.on('error', (e) => { settle(); reject(e); }).on('response', (response) => {
      settle();
      response.on('error', () => undefined);
      resolve({
        status: response.statusCode ?? 0,
        header: (name) => response.headers[name]?.toString(),
        body: bodyOf(response, timeoutMs),
        release() {
          if (!response.readableEnded || !outgoing.writableEnded) outgoing.destroy();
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

/** @param ca trusted instead of Node's certificate authorities and NODE_EXTRA_CA_CERTS */
export function httpClient(ca?: string): HttpClient {
  const agents = new Map<string, Http.Agent>();
  return {
    async request(request) {
      const scheme = request.origin.startsWith('https:') ? 'https' : 'http';
      const http = createRequire(import.meta.url)(`node:${scheme}`) as typeof Https;
      const agent = agents.get(scheme) ??
        new http.Agent({ keepAlive: true, timeout: IDLE_MS, ...ca === undefined ? {} : { ca } });
      agents.set(scheme, agent);
      const { method, path } = request;
      const headers =
        { ...request.headers, ...expectsContinue(request) && { Expect: '100-continue' } };
      return exchange(http.request(request.origin, { method, path, headers, agent }), request);
    },
    close() {
      for (const agent of agents.values()) agent.destroy();
    },
  };
}
