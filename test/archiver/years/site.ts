/**
 * The installation that one seed simulates: volumes, the storage behind the targets, and the
 * policy file. Nothing here calls the archive manager.
 */
import type { Target } from '../../../host/archiver/targets/target.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { DAY_MS } from '../../../host/archiver/tuning.js';
import { LOAD_GAP } from '../../../host/core/load_gap.js';
import { nowMs } from '../../../host/observe/archive/stored.js';
import { seeded } from '../../lib/core.js';
import { SimClock } from '../../lib/simclock.js';
import { KEYS } from '../codec_rig.js';
import { MemoryTarget } from '../memory_target.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster } from '../sim_cluster.js';

/** Long enough that a sweep probes the targets again between two deletions. */
const REFUSAL_MS = 6000;

/** The ways of failing. */
export type Check =
  /** `restore --at` does not return a version that was reported as copied. */
  | 'version lost'
  /** A file of the volume is missing, or cannot be staged. */
  | 'file unreadable'
  /** A read or a restore returns bytes that the file never had, and no command has said so. */
  | 'wrong bytes'
  | 'directory incomplete'
  | 'busy file not copied'
  /** A drill or a clone has stored or deleted an object. */
  | 'second volume wrote'
  /** `adopt` has neither named nor restored a file that is newer than the dump. */
  | 'newer file not named'
  | 'expired data kept'
  /** A target has bytes of a path after `purge` has exited with 0. */
  | 'purged data kept'
  /** A procedure of the manual cannot be completed, or files get no copies. */
  | 'no progress';

/** A directory or bucket. */
export class Storage {
  readonly objects: MemoryTarget['objects'] = new Map();
  /** Keys for which stat works and get fails. */
  readonly unreadable = new Set<string>();
  isAppendOnly = false;
  isScrapped = false;

  constructor(readonly path: string, private readonly clock: SimClock) {}

  get containers(): string[] {
    return [...this.objects.keys()].filter((key) => key.startsWith('c/'));
  }

  /** As rsync does; it skips what it cannot read. */
  copyFrom(source: Storage, mode: 'mirror' | 'add missing'): void {
    if (mode === 'mirror') this.objects.clear();
    for (const [key, object] of source.objects) {
      if (!this.objects.has(key) && !source.unreadable.has(key)) this.objects.set(key, object);
    }
  }

  /** One process's connection. */
  open(name: string, onChange: (op: 'put' | 'delete', key: string) => void): Target {
    const { objects } = this;
    const target = Object.assign(new MemoryTarget(name), { objects });
    target.onStep = async ({ op, key, phase }) => {
      if (this.isScrapped) throw new TargetError('down', name, 'no such storage');
      if (op === 'get' && this.unreadable.has(key) && objects.has(key)) {
        throw new TargetError('down', name, `GET ${key}: 500 InternalError`);
      }
      if (op === 'delete' && this.isAppendOnly) {
        await this.clock.sleep(REFUSAL_MS);
        throw new TargetError('refused', name, `DELETE ${key}: access denied`);
      }
      if ((op !== 'put' && op !== 'delete') || phase !== 'done') return;
      this.unreadable.delete(key);
      onChange(op, key);
    };
    return target;
  }
}

export interface TargetEntry {
  name: string;
  storage: Storage;
  isEncrypted: boolean;
}

/** The contents of a policy file. */
export interface Settings {
  targets: readonly TargetEntry[];
  copies: readonly string[];
  /** The targets of a separate rule for `home/**`. */
  homeCopies: readonly string[] | null;
  /** Infinity is `forever`. */
  keepMs: number;
  afterMs: number;
  /** The public key of the nodes, and those that they had before. */
  recipient: string;
  trust: readonly string[];
}

/** A volume with one mount, on a host of its own. */
export class Host {
  readonly mount: SimMount;
  /** What applications have written, by path. */
  files = new Map<string, Buffer>();
  mayWriteTargets = true;
  cloneId = 0;
  /** After `load-metadata`, a file's data version jumps at its first change. */
  versionMin = 0n;

  constructor(readonly name: string, readonly cluster: SimCluster) {
    this.mount = cluster.mount();
  }

  get isFromDump(): boolean {
    return this.versionMin > 0n;
  }
}

export class Site {
  readonly clock = new SimClock();
  readonly below: (n: number) => number;
  readonly storages = new Map<string, Storage>();
  /** `TARGET KEY` of each object that the manager has deleted. A rollback can bring one back. */
  readonly deleted = new Set<string>();
  /** The same for objects that a kill has left unknown to the volume. They are never deleted. */
  readonly orphans = new Set<string>();
  /** Strings that only purged files have had. */
  readonly purgedTags: string[] = [];
  readonly secrets = new Map<string, string>([['/id', KEYS[0].identity]]);
  readonly counts: Record<string, number> = {};
  /** The first of each kind. */
  readonly violations = new Map<Check, string>();
  /** The policy that the volume has stored. */
  settings: Settings;
  production: Host;
  event = 'init';
  private serial = 0;

  constructor(readonly seed: number, isEncrypted: boolean,
    private readonly print?: (line: string) => void) {
    this.below = seeded(Math.imul(seed + 1, 0x9e3779b1));
    const targets = [this.newTarget(isEncrypted)];
    if (this.below(3) > 0) targets.splice(this.below(2), 0, this.newTarget(false));
    this.settings = { targets, copies: targets.map(({ name }) => name), homeCopies: null,
      keepMs: this.pick([30, 30, 90, 365, Infinity]) * DAY_MS,
      afterMs: this.pick([0, 0, 0, 300_000]), recipient: KEYS[0].recipient, trust: [] };
    this.production = this.newHost('production');
  }

  get nowMs(): number {
    return nowMs(this.clock);
  }

  pick<T>(items: readonly T[]): T {
    return items[this.below(items.length)] as T;
  }

  oneIn(n: number): boolean {
    return this.below(n) === 0;
  }

  unique(prefix: string): string {
    return `${prefix}${++this.serial}`;
  }

  newStorage(): Storage {
    const storage = new Storage(this.unique('/storage'), this.clock);
    this.storages.set(storage.path, storage);
    return storage;
  }

  newTarget(isEncrypted: boolean): TargetEntry {
    return { name: this.unique('t'), storage: this.newStorage(), isEncrypted };
  }

  /** `mkfs` */
  newHost(role: string): Host {
    return new Host(this.unique(role), new SimCluster(this.clock, BigInt(this.serial)));
  }

  /** `dump-metadata`, with the contents of the data device. */
  dump(host = this.production): SimCluster {
    host.cluster.commitAll();
    return host.cluster.clone();
  }

  /** `load-metadata`, which skips the numbers that the original can have used. */
  load(role: string, dump: SimCluster): Host {
    const [name, skipped] = [this.unique(role), BigInt(this.serial * LOAD_GAP)];
    const host = new Host(name, Object.assign(dump.clone(), {
      lastSeq: BigInt(Math.floor(this.nowMs)) * 1000n + skipped, lastRid: skipped,
      inodesMade: skipped }));
    host.versionMin = skipped;
    return host;
  }

  count(what: string, by = 1): void {
    this.counts[what] = (this.counts[what] ?? 0) + by;
  }

  trace(text: string): void {
    this.print?.(`${dateText(this.nowMs)} ${text}`);
  }

  violate(check: Check, text: string): void {
    this.trace(`VIOLATION ${check}: ${text}`);
    if (!this.violations.has(check)) this.violations.set(check, `in '${this.event}': ${text}`);
  }
}

export function dateText(ms: number): string {
  return new Date(ms).toISOString().slice(0, 19);
}
