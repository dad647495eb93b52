/**
 * Validates archive operations of a mount against the model, transaction by transaction.
 *
 * Before each transaction the file must match the model in its offline blocks and data version,
 * whichever mount changed them. `archive_steps.ts` defines what the transaction may do, and the
 * model then makes the same change. Every data version is also validated here: it must change
 * exactly when the contents do.
 */
import { StatMore } from '../../host/fs/ioctl/table.js';
import type { ErrnoName } from '../../host/observe/errors.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import type { ArchiveCall, ArchiveStep, ArchiveWatcher, Layout } from '../lib/archive_steps.js';
import { offlineBlocks, undone, watchArchive, wrongIn } from '../lib/archive_steps.js';
import type { InodeRec } from '../../host/fs/inode_item.js';
import type { U64 } from '../../host/core/u64.js';
import type { SimMount } from '../lib/simmount.js';
import type { Model, ModelInode, ModelMount } from './model.js';
import { BLOCK_BYTES } from './model.js';
import { applyStep } from './model_archive.js';

/** How often what was seen. */
export interface ArchiveChecks {
  released: number;
  staged: number;
  moved: number;
  punched: number;
  restored: number;
  refused: number;
  /** transactions of a punch or zero range that discarded data */
  zeroed: number;
  /** operations that found offline data where they need it */
  waited: number;
  /** inodes of batch calls */
  described: number;
  recorded: number;
  /** batch releases and stages that took one tick */
  changedAtOnce: number;
}

export function noArchiveChecks(): ArchiveChecks {
  return {
    released: 0, staged: 0, moved: 0, punched: 0, restored: 0, refused: 0, zeroed: 0, waited: 0,
    described: 0, recorded: 0, changedAtOnce: 0,
  };
}

const KINDS = {
  RELEASE: 'released', STAGE: 'staged', MOVE_BLOCKS: 'moved', PUNCH_OFFLINE: 'punched',
  SETATTR_MORE: 'restored',
} as const;

export class ArchiveObserver implements ArchiveWatcher {
  /** As this mount stored them last. */
  private readonly versions = new Map<number, U64>();

  /** `outside`: whether an error comes from devices or the cluster and not from the call. */
  constructor(private readonly model: Model, private readonly m: SimMount,
    private readonly life: ModelMount, private readonly checks: ArchiveChecks,
    private readonly outside: (errno: ErrnoName) => boolean) {
    watchArchive(m, this);
    const { waiters } = m.client.fs;
    const wait = waiters.wait.bind(waiters);
    waiters.wait = (...args) => {
      checks.waited += 1;
      return wait(...args);
    };
  }

  stored({ ino, dataVersion }: InodeRec): void {
    this.versions.set(ino, dataVersion);
  }

  /** An operation of this tick has stored the file. @returns the undo */
  newVersion(inode: ModelInode, changes: boolean): () => void {
    const { version } = inode;
    const is = this.versions.get(inode.ino) ?? version;
    if ((is !== version) !== changes) {
      this.wrong(`inode ${inode.ino}: data version ${version} became ${is}, contents ${
        changes ? 'changed' : 'did not'}`);
    }
    inode.version = is;
    return () => { inode.version = version; };
  }

  /** An operation proceeds that needs these bytes online. */
  mustBeOnline(what: string, inode: ModelInode, from: number, to: number): void {
    if (to <= from) return;
    for (const b of inode.offline) {
      if (b * BLOCK_BYTES < to && (b + 1) * BLOCK_BYTES > from) {
        this.wrong(`${what} of inode ${inode.ino} although block ${b} is offline`);
        return;
      }
    }
  }

  step(s: ArchiveStep): void {
    const { model, life } = this;
    const { call, file, source } = s;
    const inode = model.get(call.ino);
    const from = call.name === 'MOVE_BLOCKS' ? model.get(call.from) ?? null : null;
    if (inode === undefined || (source !== null && from === null)) {
      this.wrong(`${text(call)}: no such file`);
      return;
    }
    this.compare(call, inode, file.before);
    if (source !== null && from !== null) this.compare(call, from, source.before);
    const wrong = wrongIn(s);
    if (wrong !== null) this.wrong(`${text(call)}: ${wrong}`);
    this.checks[KINDS[call.name]] += 1;
    const undo = applyStep(model, s, inode, from);
    const touched = from === null ? [inode] : [inode, from];
    model.changed(life, this.m.client.trans.seq, text(call), touched, undo);
  }

  succeeded(call: ArchiveCall, result: number, last: ArchiveStep | null): void {
    const left = undone(call, result, last);
    if (left !== null) this.wrong(`${text(call)} succeeded: ${left}`);
  }

  doneAtOnce(call: ArchiveCall, last: ArchiveStep | null): void {
    const inode = this.model.get(call.ino);
    const size = inode?.data.length ?? 0;
    const isDone = call.name === 'RELEASE' ? last !== null || size === 0
      : ![...inode?.offline ?? []].some((b) => b * BLOCK_BYTES < size);
    if (inode?.version !== call.version || !isDone) this.wrong(`${text(call)} succeeded wrongly`);
    if (last !== null) this.checks.changedAtOnce += 1;
  }

  failed(call: ArchiveCall, e: unknown): void {
    const { errno, message } = asScoutfsError(e);
    if (this.outside(errno)) return;
    this.checks.refused += 1;
    const allowed = this.refusals(call);
    if (!allowed.includes(errno)) {
      this.wrong(`${text(call)} failed with ${errno} (${message}), which may be ${
        allowed.length === 0 ? 'nothing' : allowed.join(' ')}`);
    }
  }

  stat(ino: number, bytes: Uint8Array): void {
    const inode = this.model.get(ino);
    if (inode?.kind !== 'file') return;
    const { dataVersion, offlineBlocks: offline, crtimeSec } = StatMore.decode(bytes);
    const is = `data version ${dataVersion}, ${offline} offline blocks`;
    const want = `data version ${inode.version}, ${inode.offline.size} offline blocks`;
    if (is !== want) this.wrong(`inode ${ino} has ${is} instead of ${want}`);
    if (inode.crtimeSec !== null && BigInt(inode.crtimeSec) !== crtimeSec) {
      this.wrong(`inode ${ino} was created at ${crtimeSec} instead of ${inode.crtimeSec}`);
    }
  }

  private compare(call: ArchiveCall, inode: ModelInode, is: Layout): void {
    const show = (size: number, version: U64, offline: ReadonlySet<number>): string =>
      `size ${size}, data version ${version}, offline [${
        [...offline].sort((a, b) => a - b).join(' ')}]`;
    const got = show(is.size, is.version, offlineBlocks(is));
    const want = show(inode.data.length, inode.version, inode.offline);
    if (got === want) return;
    this.wrong(`${text(call)} finds inode ${inode.ino} with ${got} instead of ${want}`);
  }

  /** What the call may be refused with now. */
  private refusals(call: ArchiveCall): ErrnoName[] {
    const inode = this.model.get(call.ino);
    if (inode === undefined) return ['ENOENT'];
    if (call.name === 'SETATTR_MORE') return inode.version === 0 ? [] : ['EINVAL'];
    const stale: ErrnoName[] = inode.version === call.version ? [] : ['ESTALE'];
    if ('body' in call) {
      if (inode.nlink === 0) return ['ENOENT'];
      const isCut = call.name === 'STAGE' && call.end !== inode.data.length;
      return isCut ? [...stale, 'EBUSY', 'EINVAL'] : [...stale, 'EBUSY'];
    }

    const { first, last } = call.range;
    const blocks = Array.from({ length: last - first + 1 }, (_, i) => first + i);
    switch (call.name) {
      case 'RELEASE': return stale;
      case 'STAGE': {
        const { length } = inode.data;
        const cut = call.end % BLOCK_BYTES !== 0 && call.end !== length;
        return call.end > length || cut ? ['EINVAL'] : stale;
      }
      // Whether there is space in a hole only the mount knows.
      case 'PUNCH_OFFLINE':
        return blocks.every((b) => inode.offline.has(b) && inode.reserved?.has(b) !== true) ? stale
          : [...stale, 'EINVAL'];
      case 'MOVE_BLOCKS': {
        const from = this.model.get(call.from);
        if (from === undefined) return ['ENOENT'];
        if (from.offline.size > 0 || (!call.stage && inode.offline.size > 0)) {
          return call.stage ? [...stale, 'ENODATA'] : ['ENODATA'];
        }
        if (!call.stage) return ['EINVAL'];
        const shift = call.toBlock - first;
        return blocks.every((b) => inode.offline.has(b + shift)) ? stale
          : [...stale, 'EINVAL', 'ENOENT'];
      }
    }
  }

  private wrong(what: string): void {
    this.model.violated(`${this.life.name}: ${what}`);
  }
}

function text(call: ArchiveCall): string {
  const { name, ino, version, ...rest } = call;
  const more = JSON.stringify(rest, (key, v: unknown) =>
    key === 'body' ? 'batch' : typeof v === 'bigint' ? String(v) : v);
  return `${name} of inode ${ino}, data version ${version}, ${more}`;
}
