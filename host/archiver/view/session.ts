/**
 * Serves a history view on a FUSE connection.
 *
 * Invariants
 *   - every request runs on its own, so one that waits for a target delays no other user
 *   - a killed caller gets its reply at once. A signal with a handler ends only a long wait, so
 *     that programs get no EINTR from a call that a local file system would have completed.
 */
import type { FuseDevice } from '../../env/fuse/connection.js';
import { Channel } from '../../fuse/channel.js';
import { fillsCache } from '../../fuse/page_cache.js';
import { OP } from '../../fuse/protocol.js';
import type { Request } from '../../fuse/request.js';
import { errnoError } from '../../observe/errors.js';
import type { ViewOptions } from './fuse_ops.js';
import { ViewOps } from './fuse_ops.js';
import type { ViewSource } from './source.js';

const LONG_WAIT_MS = 1000;
const NO_OPERATIONS = { begin: () => null, end: () => undefined };

export interface SessionOptions extends ViewOptions {
  /** As in `env/os/caps.ts`. */
  isDying(tid: number): boolean;
  /** As in `env/os/pending_signals.ts`. */
  endsDataWait(tid: number, fillsCache: boolean, isHard: boolean): boolean;
}

export interface ViewSession {
  /** The kernel has accepted the connection. It fails as `ended` does. */
  ready: Promise<void>;
  /** The view was unmounted or closed. It rejects if the connection has failed. */
  ended: Promise<void>;
  /** Files that are still open then fail with ENOTCONN. */
  close(): void;
}

export function serveView(device: FuseDevice, source: ViewSource, o: SessionOptions): ViewSession {
  const { clock, log } = o;
  const ready: PromiseWithResolvers<void> = Promise.withResolvers();
  const ended: PromiseWithResolvers<void> = Promise.withResolvers();
  const arrivalMs = new WeakMap<Request, number>();

  const fail = (message: string): void => {
    ended.reject(errnoError('EIO', message));
    device.close();
  };

  const endsInFlight = (r: Request): boolean => {
    if (clock.monotonicMs() - (arrivalMs.get(r) ?? 0) < LONG_WAIT_MS) return false;

    // Programs expect EINTR from open(2) and read(2). Only Ctrl-C ends a call such as stat(2).
    const isHard = r.opcode !== OP.OPEN && r.opcode !== OP.READ;
    return o.endsDataWait(r.pid, fillsCache(r), isHard);
  };

  const channel = new Channel(device, NO_OPERATIONS, {
    handle: (r): Promise<void> | undefined => {
      arrivalMs.set(r, clock.monotonicMs());
      return ops.handle(r);
    },
    endsInFlight,
    isDying: (tid) => o.isDying(tid),
    nowMs: () => clock.monotonicMs(),
    after: (delayMs, fn) => { clock.after(delayMs, fn); },
    ready: () => { ready.resolve(); },
    refused: (why) => { fail(`the kernel cannot serve the view: ${why}`); },
    fatal: fail,
    end: (why) => {
      if (why === 'aborted') fail('the FUSE connection was aborted; run the command again');
      else ended.resolve();
    },
    log: (message) => { log.error(message); },

    // No request is parked, no cache is drained, and no node is remembered.
    admits: () => false,
    dismiss: () => true,
    endsDataWait: () => true,
    finished: () => undefined,
    forget: () => undefined,
  }, { acl: true });

  const ops: ViewOps = new ViewOps(channel, source, o);
  channel.start();

  return {
    ready: Promise.race([ready.promise, ended.promise]),
    ended: ended.promise,
    close() {
      device.close();
      ops.flushLog();
    },
  };
}
