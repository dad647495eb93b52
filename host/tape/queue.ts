/**
 * The requests that wait for a drive, as files that all hosts see.
 *
 *   INDEX/queue/ID.client    locked while the client lives
 *   INDEX/queue/ID.request   appears when the request is ready, and never changes
 *   INDEX/queue/ID.claim     locked by the owner that serves it; a line per unfinished attempt
 *   INDEX/queue/ID.reply
 *   SPOOL/POOL.ID.in         the data of a put, else empty. Only owners that see it can serve.
 *   SPOOL/POOL.ID.out        the data of a get
 *
 * Invariants
 *   - a request ends with its client, so nothing is synced, and any process removes the remains
 *   - a spool file is closed before the file that announces it appears, as NFS requires
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { removeFile } from '../env/os/whole_file.js';
import type { TapeContext } from './context.js';
import type { FailureKind } from './errors.js';
import type { Lock } from './files.js';
import { ifPresent, isLocked, makeDirectory, namesIn, publishJson, readJson } from './files.js';
import type { Entry } from './object_index.js';

/** The puts, and the gets, that a caller should keep in flight for each drive. */
export const QUEUE_DEPTH = 32;
/** A request fails after so many deaths of its owner. */
export const DEATHS_MAX = 5;
const LIVENESS_INTERVAL_MS = 1000;
const NFS_SUPER_MAGIC = 0x6969;

export interface Put {
  kind: 'put';
  key: string;
  size: number;
  sha256: string;
}

export interface Get {
  kind: 'get';
  cartridge: string;
  entry: Entry;
  isRange: boolean;
  /** Clients hash in parallel, and leave that to the owner only after a mismatch. */
  ownerHashes: boolean;
}

/** A `check` compares the end of a cartridge with the index. */
export type Operation = Put | Get | { kind: 'check'; cartridge: string };

export type Request = Operation & {
  /** Sorts by arrival. A repeated request keeps it. */
  order: string;
  /** The drives whose owners the client starts, and those on which the request has failed. */
  drives: number[];
  failedDrives: number[];
  onlyHost: string | null;
};

export interface Reply {
  drive: number;
  host: string;
  /** `headBytes` is that of BadBlocks. */
  error?: { kind: FailureKind; message: string; mayBeDrive: boolean; headBytes: number | null };
}

/** A request as one process sees it. Times are on that process's monotonic clock. */
export interface Item {
  id: string;
  request: Request;
  state: 'waiting' | 'claimed' | 'answered';
  /** Whether an owner on this host can serve it. */
  isLocal: boolean;
  seenMs: number;
  answeredMs: number;
}

export class Queue {
  /** As of the last `refresh`, oldest first: the requests, and the ids of those not yet ready. */
  items: Item[] = [];
  spooling: string[] = [];
  private readonly dir: string;
  private readonly isOnNfs: boolean;
  private livenessMs = -Infinity;

  constructor(private readonly ctx: TapeContext) {
    this.dir = join(ctx.config.index, 'queue');
    this.isOnNfs = fs.statfsSync(ctx.config.index).type === NFS_SUPER_MAGIC;
  }

  path(id: string, suffix: string): string {
    return `${this.dir}/${id}.${suffix}`;
  }

  spoolPath(id: string, suffix: 'in' | 'out'): string {
    return `${this.ctx.config.spool}/${this.ctx.config.pool}.${id}.${suffix}`;
  }

  /** The ids that have such a spool file. */
  spooled(suffix: 'in' | 'out'): string[] {
    return namesIn(this.ctx.config.spool).flatMap((name) => {
      const [, pool, id = '', end] = /^(.*)\.(\d{19}-[0-9a-f]+)\.(in|out)$/.exec(name) ?? [];
      return pool === this.ctx.config.pool && end === suffix ? [id] : [];
    });
  }

  /** Registers a client. */
  enter(): { id: string; lock: Lock } {
    const { clock, config, locks, random } = this.ctx;
    makeDirectory(this.dir);
    fs.mkdirSync(config.spool, { recursive: true, mode: 0o700 });
    for (;;) {
      const { sec, nsec } = clock.now();
      const id = `${String(sec).padStart(10, '0')}${String(nsec).padStart(9, '0')}-${
        random.u64().toString(16)}`;
      const lock = locks.take(this.path(id, 'client'));
      // Until it is locked, the file looks like that of a dead client.
      if (lock?.isRemoved() === false) return { id, lock };
      lock?.release();
    }
  }

  remove(id: string): void {
    const paths = ['client', 'request', 'request.new', 'claim', 'reply', 'reply.new']
      .map((suffix) => this.path(id, suffix));
    for (const path of [...paths, this.spoolPath(id, 'in'), this.spoolPath(id, 'out')]) {
      if (fs.existsSync(path)) removeFile(path);
    }
  }

  isAlive(id: string): boolean {
    return isLocked(this.path(id, 'client'));
  }

  reply(id: string): Reply | null {
    // NFS caches the absence of a file until its directory is opened.
    if (this.isOnNfs) fs.closeSync(fs.openSync(this.dir, 'r'));
    return readJson(this.path(id, 'reply')) as Reply | null;
  }

  /** The drives of the attempts that are running or whose owner died. */
  attempts(id: string): number[] {
    const path = this.path(id, 'claim');
    const text = fs.existsSync(path) ? ifPresent(() => fs.readFileSync(path, 'utf8')) : null;
    return text?.split('\n').slice(0, -1).map(Number) ?? [];
  }

  refresh(): void {
    const nowMs = this.ctx.clock.monotonicMs();
    const checksAll = nowMs - this.livenessMs >= LIVENESS_INTERVAL_MS;
    if (checksAll) this.livenessMs = nowMs;
    const names = new Set(namesIn(this.dir));
    const known = new Map(this.items.map((item) => [item.id, item]));
    [this.items, this.spooling] = [[], []];
    for (const id of new Set([...names].map((name) => name.split('.')[0] ?? '').sort())) {
      if ((checksAll || !known.has(id)) && this.removeIfDead(id)) continue;
      const item = known.get(id) ?? this.read(id, nowMs);
      if (item === null) {
        this.spooling.push(id);
        continue;
      }
      if (item.state !== 'answered') {
        item.answeredMs = nowMs;
        item.state = names.has(`${id}.reply`) ? 'answered'
          : names.has(`${id}.claim`) && isLocked(this.path(id, 'claim')) ? 'claimed' : 'waiting';
      }
      this.items.push(item);
    }
    this.items.sort((a, b) => a.request.order < b.request.order ? -1 : 1);
  }

  /** Removes the spool files whose requests were removed by a host with another spool. */
  sweepSpool(): void {
    for (const id of [...this.spooled('in'), ...this.spooled('out')]) this.removeIfDead(id);
  }

  /** Null if another owner has the request, or it has ended. */
  claim({ id }: Item, drive: number): Claim | null {
    const lock = this.ctx.locks.take(this.path(id, 'claim'));
    if (lock === null) return null;
    if (this.reply(id) !== null || this.removeIfDead(id)) {
      lock.release();
      return null;
    }
    const claim = new Claim(this.path(id, 'reply'), lock, { drive, host: this.ctx.hostname });
    if (this.attempts(id).length < DEATHS_MAX) {
      fs.writeSync(lock.fd, `${drive}\n`);
      return claim;
    }
    claim.answer({ kind: 'down', mayBeDrive: false, headBytes: null, message: 'the owner of ' +
      `drive ${drive} died ${DEATHS_MAX} times during this request; see the kernel log` });
    return null;
  }

  private removeIfDead(id: string): boolean {
    // The lock is held during the removal, so that a client that is just starting notices.
    const lock = this.ctx.locks.take(this.path(id, 'client'), 'shared');
    if (lock === null) return false;
    try {
      this.remove(id);
    } finally {
      lock.release();
    }
    return true;
  }

  private read(id: string, nowMs: number): Item | null {
    const request = readJson(this.path(id, 'request')) as Request | null;
    if (request === null) return null;
    const isLocal = (request.onlyHost ?? this.ctx.hostname) === this.ctx.hostname &&
      fs.existsSync(this.spoolPath(id, 'in'));
    return { id, request, state: 'waiting', isLocal, seenMs: nowMs, answeredMs: nowMs };
  }
}

/** An owner's exclusive right to answer a request. */
export class Claim {
  private isHeld = true;

  constructor(private readonly replyPath: string, private readonly lock: Lock,
    private readonly sender: Reply) {}

  answer(error?: Reply['error']): void {
    if (this.isHeld) publishJson(this.replyPath, { ...this.sender, error });
    this.isHeld = false;
    this.lock.release();
  }

  /** Returns an unanswered request to the queue. */
  release(): void {
    if (this.isHeld) ifPresent(() => { fs.ftruncateSync(this.lock.fd); });
    this.isHeld = false;
    this.lock.release();
  }
}
