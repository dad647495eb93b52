/**
 * TCP and UDP over IPv4.
 *
 * TCP sockets deliver bytes and one `closed` call, after which nothing more comes. Writes made in
 * one tick leave in one segment. An unresponsive peer is detected after `silenceTimeoutMs`: by the
 * kernel if the socket options can be set (sockopt.ts), otherwise by closing a socket that has
 * received nothing for that long after a write.
 *
 * A simulation replaces the whole `Net`. Source: net.md 1, quorum.md 2.
 */
import * as dgram from 'node:dgram';
import * as net from 'node:net';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { hasCarrier, isLocalAddr } from './host_addr.js';
import { setTcpTimeouts } from './sockopt.js';
import type { TlsRole } from './tls_psk.js';
import { startTlsPsk } from './tls_psk.js';

/** An IPv4 endpoint; 127.0.0.1 is 0x7f000001. */
export interface Endpoint {
  addr: number;
  port: number;
}

export interface TcpEvents {
  /** Bytes in order; the buffer belongs to the receiver. */
  data(bytes: Uint8Array): void;
  /** Called once, the last call; `error` is null for an ordinary end. */
  closed(error: ScoutfsError | null): void;
}

export interface TcpSocket {
  readonly remote: Endpoint;
  /** Starts delivery; bytes that came earlier are delivered first. */
  start(events: TcpEvents): void;
  /** Queues bytes; they must not be changed afterwards. Ignored after the socket closed. */
  write(bytes: Uint8Array): void;
  /** Bytes written and not yet taken by the kernel. */
  readonly queuedBytes: number;
  /** Stops and resumes `data` calls. */
  pause(): void;
  resume(): void;
  /** Sends what is queued, then closes. */
  end(): void;
  /** Closes at once; `closed` is still called. */
  destroy(): void;
  /**
   * Continues a started socket with TLS. Nothing may be written until `established` is called. A
   * failed handshake closes the socket with the error code TLS. Only a cluster key needs this.
   */
  startTls?(role: TlsRole, established: () => void): void;
}

export interface TcpListener {
  readonly local: Endpoint;
  /** Stops accepting; sockets accepted earlier stay. */
  close(): Promise<void>;
}

export interface UdpSocket {
  readonly local: Endpoint;
  /** Sends one datagram without waiting; failures are reported to `failed` only. */
  send(bytes: Uint8Array, to: Endpoint, failed?: (error: ScoutfsError) => void): void;
  close(): Promise<void>;
}

export interface ConnectOptions {
  timeoutMs: number;
  silenceTimeoutMs: number;
}

export interface Net {
  /** @throws ETIMEDOUT, ECONNREFUSED and other system errors */
  connect(to: Endpoint, opts: ConnectOptions): Promise<TcpSocket>;
  /** @throws EADDRINUSE and other system errors */
  listen(at: Endpoint, silenceTimeoutMs: number, accept: (s: TcpSocket) => void):
  Promise<TcpListener>;
  /** `closed` is called when receiving fails permanently. @throws EADDRINUSE */
  bindUdp(at: Endpoint, received: (bytes: Uint8Array, from: Endpoint) => void,
    closed: (error: ScoutfsError) => void): Promise<UdpSocket>;
  /** Whether an interface that is up and has a carrier has this address. */
  isOnline(addr: number): boolean;
  /** Whether this host has the address, with or without a carrier. */
  isLocal(addr: number): boolean;
}

const LISTEN_BACKLOG = 255;

/** Dotted quad of an address. */
export function ipv4String(addr: number): string {
  return [24, 16, 8, 0].map((shift) => (addr >>> shift) & 255).join('.');
}

/**
 * Why an address with a leading zero is refused, or null if it has none. inet_aton(3) reads
 * 127.0.0.010 as 127.0.0.8, other parsers as 127.0.0.10.
 */
export function leadingZeroFault(text: string): string | null {
  return /(^|[.:])0\d/.test(text)
    ? `'${text}' has a leading zero, which could mean octal: write it without` : null;
}

/** Address of a dotted quad. @throws EINVAL */
export function parseIpv4(text: string): number {
  const parts = text.replace(/^::ffff:/, '').split('.');
  const ok = parts.length === 4 && parts.every((p) => /^\d{1,3}$/.test(p) && Number(p) < 256);
  const message = ok ? leadingZeroFault(text) : `'${text}' is not IPv4`;
  if (message !== null) throw new ScoutfsError('BAD_ADDRESS', 'EINVAL', { message });
  return parts.reduce((addr, p) => (addr * 256) + Number(p), 0);
}

/** `address:port` for messages. */
export function endpointString(e: Endpoint): string {
  return `${ipv4String(e.addr)}:${e.port}`;
}

function systemError(e: unknown, what: string): ScoutfsError {
  const err = asScoutfsError(e);
  const message = err.errno === 'EADDRINUSE'
    ? `${what}: the address is in use, probably by another mount in the same quorum slot`
    : `${what}: ${err.message}`;
  return new ScoutfsError(err.code, err.errno, { message, cause: e });
}

/** Why an address cannot be bound. */
function bindError(e: unknown, what: string): ScoutfsError {
  const err = asScoutfsError(e);
  if (err.errno !== 'EADDRNOTAVAIL') return systemError(e, what);
  return new ScoutfsError(err.code, err.errno, {
    message: `${what}: not an address of this host: use the quorum slot whose address it has`,
    cause: e,
  });
}

/** OpenSSL's errors have a short `reason`; the others come from the TCP connection. */
function tlsError(e: Error & { reason?: string }): ScoutfsError {
  return e.reason === undefined ? systemError(e, 'connection lost')
    : new ScoutfsError('TLS', 'EBADMSG', { message: `TLS failed (${e.reason})`, cause: e });
}

class RealSocket implements TcpSocket {
  readonly remote: Endpoint;
  private events: TcpEvents | null = null;
  private closedWith: ScoutfsError | null = null;
  private isClosed = false;
  private corked = false;

  /** `socket` is replaced by the TLS socket on top of it; both close together. */
  constructor(private socket: net.Socket, silenceTimeoutMs: number) {
    this.remote = {
      addr: parseIpv4(socket.remoteAddress ?? '0.0.0.0'), port: socket.remotePort ?? 0,
    };
    socket.setNoDelay(true);
    socket.setKeepAlive(true, Math.max(1000, silenceTimeoutMs - 3000));
    const fd = (socket as unknown as { _handle?: { fd?: number } })._handle?.fd ?? -1;
    if (!setTcpTimeouts(fd, silenceTimeoutMs)) this.emulateUserTimeout(silenceTimeoutMs);
    socket.pause();
    socket.on('error', (e) => { this.closedWith = systemError(e, 'connection lost'); });
    socket.on('close', () => {
      this.isClosed = true;
      this.events?.closed(this.closedWith);
    });
  }

  start(events: TcpEvents): void {
    this.events = events;
    this.deliver();
    if (this.isClosed) events.closed(this.closedWith);
    else this.socket.resume();
  }

  startTls(role: TlsRole, established: () => void): void {
    const raw = this.socket;
    raw.uncork();
    raw.removeAllListeners('data');
    startTlsPsk(raw, role, (secure) => {
      this.socket = secure;
      this.deliver();
      established();
    }, (e) => {
      this.closedWith ??= tlsError(e);
      raw.destroy();
    });
  }

  private deliver(): void {
    this.socket.on('data', (bytes: Buffer) => { this.events?.data(bytes); });
    this.socket.on('end', () => { this.socket.destroy(); });
  }

  write(bytes: Uint8Array): void {
    if (this.isClosed || this.socket.destroyed) return;
    if (!this.corked) {
      this.corked = true;
      this.socket.cork();
      process.nextTick(() => {
        this.corked = false;
        this.socket.uncork();
      });
    }
    this.socket.write(bytes);
  }

  get queuedBytes(): number {
    return this.socket.writableLength;
  }

  pause(): void {
    this.socket.pause();
  }

  resume(): void {
    this.socket.resume();
  }

  end(): void {
    this.socket.end(() => { this.socket.destroy(); });
  }

  destroy(): void {
    this.socket.destroy();
  }

  /** Fallback for TCP_USER_TIMEOUT: closes if nothing is received for that long after a write. */
  private emulateUserTimeout(silenceTimeoutMs: number): void {
    let wroteAt = 0;
    let lastWritten = 0;
    let lastRead = 0;
    const timer = setInterval(() => {
      if (this.socket.bytesRead !== lastRead) {
        lastRead = this.socket.bytesRead;
        lastWritten = this.socket.bytesWritten;
        wroteAt = 0;
      } else if (this.socket.bytesWritten !== lastWritten) {
        wroteAt += 1000;
        if (wroteAt >= silenceTimeoutMs) {
          this.socket.destroy(new ScoutfsError('ETIMEDOUT', 'ETIMEDOUT', {
            message: `no response for ${silenceTimeoutMs} ms`,
          }));
        }
      }
    }, 1000);
    timer.unref();
    this.socket.on('close', () => { clearInterval(timer); });
  }
}

/** The address from which this host connects to `addr`; null without a route. Sends nothing. */
export function sourceAddrFor(addr: number): Promise<number | null> {
  const anyPort = 9;
  const socket = dgram.createSocket({ type: 'udp4' });
  return new Promise<number | null>((resolve) => {
    socket.once('error', () => { resolve(null); });
    socket.once('connect', () => { resolve(parseIpv4(socket.address().address)); });
    socket.connect(anyPort, ipv4String(addr));
  }).finally(() => { socket.close(); });
}

function connect(to: Endpoint, opts: ConnectOptions): Promise<TcpSocket> {
  return new Promise((resolve, reject) => {
    const socket = net.connect({ host: ipv4String(to.addr), port: to.port, family: 4 });
    const timer = setTimeout(() => {
      socket.destroy();
      reject(new ScoutfsError('ETIMEDOUT', 'ETIMEDOUT', {
        message: `connecting to ${endpointString(to)} took more than ${opts.timeoutMs} ms`,
      }));
    }, opts.timeoutMs);
    const failed = (e: Error): void => {
      clearTimeout(timer);
      reject(systemError(e, `connecting to ${endpointString(to)}`));
    };
    socket.once('error', failed);
    socket.once('connect', () => {
      clearTimeout(timer);
      socket.off('error', failed);
      resolve(new RealSocket(socket, opts.silenceTimeoutMs));
    });
  });
}

function listen(at: Endpoint, silenceTimeoutMs: number, accept: (s: TcpSocket) => void):
Promise<TcpListener> {
  return new Promise((resolve, reject) => {
    const server = net.createServer({ allowHalfOpen: false }, (socket) => {
      // The peer may have disconnected already.
      if (socket.remoteAddress === undefined) socket.destroy();
      else accept(new RealSocket(socket, silenceTimeoutMs));
    });
    server.once('error', (e) => { reject(bindError(e, `listening on ${endpointString(at)}`)); });
    // Node sets the address reuse option on every listener.
    server.listen({ host: ipv4String(at.addr), port: at.port, backlog: LISTEN_BACKLOG }, () => {
      const port = (server.address() as net.AddressInfo).port;
      resolve({
        local: { addr: at.addr, port },
        close: () => new Promise((done) => { server.close(() => { done(); }); }),
      });
    });
  });
}

function bindUdp(at: Endpoint, received: (bytes: Uint8Array, from: Endpoint) => void,
  closed: (error: ScoutfsError) => void): Promise<UdpSocket> {
  return new Promise((resolve, reject) => {
    const socket = dgram.createSocket({ type: 'udp4' });
    let isClosed = false;
    const refused = (e: Error): void => {
      reject(bindError(e, `binding UDP ${endpointString(at)}`));
    };
    socket.once('error', refused);
    socket.on('message', (bytes, from) => {
      received(bytes, { addr: parseIpv4(from.address), port: from.port });
    });
    socket.bind({ address: ipv4String(at.addr), port: at.port, exclusive: true }, () => {
      socket.off('error', refused);
      socket.on('error', (e) => { closed(systemError(e, `UDP ${endpointString(at)}`)); });
      resolve({
        local: { addr: at.addr, port: socket.address().port },
        send(bytes, to, failed) {
          if (isClosed) return;
          socket.send(bytes, to.port, ipv4String(to.addr), (e) => {
            if (e !== null) failed?.(systemError(e, `sending to ${endpointString(to)}`));
          });
        },
        close: () => new Promise((done) => {
          isClosed = true;
          socket.close(() => { done(); });
        }),
      });
    });
  });
}

/** The machine's sockets. */
export const realNet: Net = {
  connect, listen, bindUdp, isOnline: hasCarrier, isLocal: isLocalAddr,
};
