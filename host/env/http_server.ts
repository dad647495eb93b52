/**
 * A small web server with limits that protect its process from abuse.
 *
 * It serves GET and HEAD, and passes only the path and Host header to the handler. A request has no
 * body, at most 8 KiB of headers, and 5 s to arrive. A connection lasts at most 30 s, and there are
 * at most 16: a new one displaces another (crowding.ts), an idle one if possible. The handler
 * must bound its own cost.
 */
import * as http from 'node:http';
import type { AddressInfo, Socket } from 'node:net';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import type { ScoutfsError } from '../observe/errors.js';
import { firstOfBusiest } from './crowding.js';
import type { HttpAddress } from './http_address.js';
import { httpAddressText } from './http_address.js';

const CONNECTIONS_MAX = 16;
const HEADERS_MAX_BYTES = 8192;
const REQUEST_TIMEOUT_MS = 5000;
const CONNECTION_MAX_MS = 30_000;
/** An older connection is closed after its next response, so that no response is interrupted. */
const CONNECTION_OLD_MS = 20_000;
const CHECK_MS = 1000;

export interface HttpReply {
  status: number;
  /** The Content-Type. */
  type: string;
  body: string | Uint8Array;
  headers?: Readonly<Record<string, string>>;
}

export interface HttpServer {
  readonly port: number;
  close(): Promise<void>;
}

/** `path` excludes the query. `hostHeader` is the request's Host header. */
export type HttpHandler = (path: string, hostHeader: string) => HttpReply | Promise<HttpReply>;

export function plainReply(status: number, text: string): HttpReply {
  return { status, type: 'text/plain; charset=utf-8', body: `${text}\n` };
}

/** A readable error for a failed listen. */
function listenError(e: unknown, at: HttpAddress): ScoutfsError {
  const { errno, message } = asScoutfsError(e);
  const where = httpAddressText(at);
  switch (errno) {
    case 'EADDRINUSE': return errnoError(errno, `${where} is in use by another program`);
    case 'EACCES':
      return errnoError(errno, `${where}: ports below 1024 need root privileges`);
    case 'EADDRNOTAVAIL': return errnoError(errno, `${where} is not an address of this host`);
    default: return errnoError(errno, `${where}: ${message}`);
  }
}

async function respond(req: http.IncomingMessage, res: http.ServerResponse, handler: HttpHandler,
  isOld: () => boolean): Promise<void> {
  let reply: HttpReply;
  const { headers, method } = req;
  const { 'content-length': length, 'transfer-encoding': coding } = headers;
  if (method !== 'GET' && method !== 'HEAD') {
    reply = { ...plainReply(405, 'only GET and HEAD'), headers: { Allow: 'GET, HEAD' } };
  } else if (length !== undefined || coding !== undefined) {
    reply = plainReply(413, 'request bodies are not accepted');
  } else {
    try {
      reply = await handler((req.url ?? '/').replace(/\?.*$/s, ''), headers.host ?? '');
    } catch (e) {
      reply = plainReply(503, asScoutfsError(e).message);
    }
  }
  const body = Buffer.from(reply.body as string);
  res.writeHead(reply.status, {
    'Content-Type': reply.type, 'Content-Length': body.length, 'Cache-Control': 'no-store',
    'X-Content-Type-Options': 'nosniff', ...reply.headers,
    // do not read further requests after an error
    ...reply.status >= 400 || isOld() ? { Connection: 'close' } : {},
  });
  res.end(method === 'HEAD' ? undefined : body);
}

interface Connection {
  beganMs: number;
  /** Requests whose handler is running. */
  active: number;
}

/** Closes one of `open`, which has the oldest first. */
function makeRoom(open: Map<Socket, Connection>): void {
  const idleFirst = [...open].sort(([, a], [, b]) => Math.sign(a.active) - Math.sign(b.active));
  const victim = firstOfBusiest(idleFirst.map(([socket]) => socket), (s) => s.remoteAddress);
  if (victim === undefined) return;
  open.delete(victim);
  victim.destroy();
}

/** Serves until `close`. @throws EADDRINUSE, EACCES, EADDRNOTAVAIL with the address */
export function serveHttp(at: HttpAddress, handler: HttpHandler): Promise<HttpServer> {
  const open = new Map<Socket, Connection>();
  const server = http.createServer({
    maxHeaderSize: HEADERS_MAX_BYTES, headersTimeout: REQUEST_TIMEOUT_MS,
    requestTimeout: REQUEST_TIMEOUT_MS, connectionsCheckingInterval: CHECK_MS,
    keepAliveTimeout: REQUEST_TIMEOUT_MS,
  }, (req, res) => {
    const c = open.get(req.socket);
    if (c === undefined) return;
    c.active++;
    void respond(req, res, handler, () => performance.now() - c.beganMs > CONNECTION_OLD_MS)
      .finally(() => { c.active--; });
  });
  server.on('connection', (socket: Socket) => {
    if (open.size >= CONNECTIONS_MAX) makeRoom(open);
    open.set(socket, { beganMs: performance.now(), active: 0 });
    const timer = setTimeout(() => { socket.destroy(); }, CONNECTION_MAX_MS);
    timer.unref();
    socket.once('close', () => {
      clearTimeout(timer);
      open.delete(socket);
    });
  });
  return new Promise((resolve, reject) => {
    server.once('error', (e) => { reject(listenError(e, at)); });
    server.listen(at.port, at.host, () => {
      server.on('error', () => { /* an accept error: keep listening */ });
      resolve({
        port: (server.address() as AddressInfo).port,
        close: () => new Promise((done) => {
          server.close(() => { done(); });
          server.closeAllConnections();
        }),
      });
    });
  });
}
