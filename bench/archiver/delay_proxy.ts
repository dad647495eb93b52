/**
 * An HTTP proxy on loopback that delays each request and records it. It passes the Host header on,
 * so S3 signatures stay valid.
 *
 * It runs on the benchmark's event loop, so its clients must be started asynchronously.
 */
import { once } from 'node:events';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { Agent, createServer, request as forward } from 'node:http';
import type { AddressInfo } from 'node:net';
import { pipeline } from 'node:stream/promises';
import { setTimeout as sleep } from 'node:timers/promises';

const POLL_MS = 50;

export interface Exchange {
  method: string;
  url: string;
  range: string;
  startMs: number;
  /** null while it is in flight. */
  endMs: number | null;
  status: number;
  /** Of the reply's body, as far as it was sent. */
  bytes: number;
}

export class DelayProxy implements Disposable {
  /** In the order of their arrival. */
  readonly exchanges: Exchange[] = [];
  private readonly agent = new Agent({ keepAlive: true });
  private readonly server = createServer((request, response) => {
    this.serve(request, response).catch(() => response.destroy());
  });

  constructor(private readonly upstream: string, private readonly delayMs: number) {}

  /** @returns its URL */
  async listen(): Promise<string> {
    await once(this.server.listen(0, '127.0.0.1'), 'listening');
    return `http://127.0.0.1:${(this.server.address() as AddressInfo).port}`;
  }

  [Symbol.dispose](): void {
    this.server.close().closeAllConnections();
    this.agent.destroy();
  }

  /** Waits until no request has begun and no byte has passed for `quietMs`. */
  async quiet(quietMs: number): Promise<void> {
    for (let [last, sinceMs] = [-1, performance.now()]; performance.now() - sinceMs < quietMs;) {
      await sleep(POLL_MS);
      const progress = this.exchanges.reduce((sum, { bytes }) => sum + 1 + bytes, 0);
      if (progress !== last) [last, sinceMs] = [progress, performance.now()];
    }
  }

  private async serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { method = '', url = '', headers } = request;
    const exchange: Exchange = { method, url, range: headers.range ?? '',
      startMs: performance.now(), endMs: null, status: 0, bytes: 0 };
    this.exchanges.push(exchange);
    response.on('close', () => { exchange.endMs = performance.now(); });
    await sleep(this.delayMs);

    const sent = forward(this.upstream, { method, path: url, headers, agent: this.agent });
    const [[reply]] = await Promise.all([
      once(sent, 'response') as Promise<[IncomingMessage]>, pipeline(request, sent)]);

    exchange.status = reply.statusCode ?? 502;
    response.writeHead(exchange.status, reply.headers);
    reply.on('data', (chunk: Buffer) => { exchange.bytes += chunk.length; });
    await pipeline(reply, response);
  }
}
