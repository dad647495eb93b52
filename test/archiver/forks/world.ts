/**
 * The state between two steps: volumes, targets, backups, and what users know. Nothing here calls
 * the archive manager.
 *
 * No process runs between steps, so the state is plain data. A step works on a copy with a clock
 * of its own, which lets all sequences with the same prefix share that prefix.
 */
import type { FileJournal } from '../../../host/admin/recover/file_steps.js';
import type { Journal } from '../../../host/admin/recover/journal.js';
import type { ListedLoss } from '../../../host/archiver.js';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import { nowMs } from '../../../host/observe/archive/stored.js';
import { SimClock } from '../../lib/simclock.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster } from '../sim_cluster.js';
import { Storage } from '../years/site.js';
import type { Addresses, DataDevice } from './data_device.js';
import { writeBlocks } from './data_device.js';
import type { Kit } from './kit.js';
import type { Tree } from './versions.js';
import { Versions } from './versions.js';

export const START_MS = 1_700_000_100_000;
/** Steps start at multiples of this, so that equal steps write equal timestamps. */
const SLOT_MS = 5 * MINUTE_MS;

/** A change that a user has made in a volume. */
export type Change = {
  readonly path: string;
  readonly isArchived?: boolean;
  /** It is in a dump, and a volume without it has written a catalogue part since. */
  readonly isOvertaken?: boolean;
} & (
  | { readonly kind: 'write' | 'rename' | 'delete'; readonly version: string }
  | { readonly kind: 'chmod'; readonly mode: number });

export interface Rebuilding {
  readonly kit: Kit;
  /** With `--at`. */
  readonly isPast: boolean;
}

/** The files that an unfinished `recover` keeps on its host. */
export interface Recovering {
  readonly journal: FileJournal & Pick<Journal, 'lease'>;
  readonly report: readonly string[];
  /** Of its repair. */
  readonly losses: readonly (Pick<ListedLoss, 'kind' | 'ino' | 'removed'> & { path: string })[];
  /** For the oracle: the recovery's sources show one of these trees. */
  readonly shown: readonly Tree[];
}

/** A volume with one mount, on a host of its own. Only `cluster` is changed in place. */
export interface Volume {
  name: string;
  rid: bigint;
  cluster: SimCluster;
  addresses: Addresses;
  device: DataDevice;
  /** What applications read, if all targets are reachable. */
  tree: Tree;
  /** For each path whose blocks were overwritten or reused: the version that it should have. */
  damaged: Tree;
  /** The paths that were already unreadable in its dump or snapshot, or at its takeover. */
  unreadableBefore?: readonly string[];
  changes: readonly Change[];
  /** The deleted paths that commands have reported as put back. */
  putBack: readonly string[];
  /** Those of an unfinished recovery. */
  uncheckedPutBack: readonly string[];
  /** A user has changed it, or it has written to a target. */
  isUsed: boolean;
  /** It, or the volume of its dump, has written a base. False in the middle of the first one. */
  hasBase?: boolean;
  /** The kit from which it was rebuilt, if the administrator had removed a lost target. */
  editedKit: Kit | null;
  hasKilledRollForward?: boolean;
  /** The versions that roll-forwards have added from a tip that is still open. */
  fromOpenTip?: readonly string[];
  /** Stays set if the rebuild was killed or has refused. */
  rebuilding: Rebuilding | null;
  /** Stays set if `recover` was killed or has refused. */
  recovering: Recovering | null;
}

export interface Violation {
  kind: string;
  text: string;
}

export class World {
  readonly clock: SimClock;
  /** By the name of the target. */
  readonly storages = new Map<string, Storage>();
  versions = new Versions();
  /** The volume that users and the administrator work on. */
  volume: Volume;
  /** An earlier volume whose devices still exist. */
  other: Volume | null = null;
  /** A metadata dump, and a snapshot of both devices from the same moment. */
  backup: Readonly<Volume> | null = null;
  /** A dump that is newer than the backup. A rollback can leave it in an abandoned history. */
  laterDump: Readonly<Volume> | null = null;
  /** The time for `rebuild --at`, and the versions that were current and archived then. */
  past: { atMs: number; versions: readonly string[] } = { atMs: 0, versions: [] };
  /** The catalogue shows one of these states of the volume. It is null after a disaster. */
  catalogued: readonly { seq: bigint; tree: Tree }[] | null = [];
  kit: Kit = { targets: [], keys: '' };
  /** The kit from before the last change of the policy. */
  oldKit: Kit | null = null;
  /** The administrator keeps policy files in place of kits. */
  hasOnlyPolicies = false;
  /** Mounts can skip inode numbers, unlike upstream's module and earlier releases. */
  skipsInos = false;

  /** The following fields describe only the step that has produced this state. */
  readonly violations: Violation[] = [];
  /** How many changes its commands have made to volumes and targets. */
  writes = 0;
  hasWrittenPart = false;
  /** Its command is killed after so many changes. */
  killAfter = Infinity;
  processes = 0;
  /** Of its `recover`. */
  status: number | 'refused' | 'killed' | null = null;

  constructor(readonly print?: (line: string) => void, startMs = START_MS) {
    this.clock = new SimClock(startMs / 1000);
    this.volume = this.newVolume('production');
  }

  get nowMs(): number {
    return nowMs(this.clock);
  }

  /** A copy for the next step, which starts after `waitMs`. */
  next(waitMs = 0): World {
    const startMs = (Math.floor((this.nowMs + waitMs) / SLOT_MS) + 1) * SLOT_MS;
    return this.copy(new World(this.print, startMs));
  }

  /** A copy for the oracle's own commands, in which all targets are reachable. */
  probe(): World {
    const probe = this.copy(new World(undefined, Math.ceil(this.nowMs / 1000 + 1) * 1000));
    probe.regainTargets();
    return Object.assign(probe, { violations: this.violations });
  }

  regainTargets(): void {
    for (const storage of this.storages.values()) storage.isScrapped = false;
  }

  get hasLostTarget(): boolean {
    return [...this.storages.values()].some((storage) => storage.isScrapped);
  }

  storage(name: string): Storage {
    const storage = this.storages.get(name) ?? new Storage(`/${name}`, this.clock);
    this.storages.set(name, storage);
    return storage;
  }

  /** `mkfs` on new devices. */
  newVolume(role: string): Volume {
    const serial = Math.floor((this.nowMs - START_MS) / 1000) + 1;
    const name = `${role}-${serial}`;

    return {
      name, rid: BigInt(serial), cluster: new SimCluster(this.clock, BigInt(serial)),
      addresses: new Map(), device: { name, blocks: [] }, tree: new Map(), damaged: new Map(),
      changes: [], putBack: [], uncheckedPutBack: [],
      isUsed: false, editedKit: null, rebuilding: null, recovering: null,
    };
  }

  /** The mount of the current volume. It has the same rid in every step. */
  get mount(): SimMount {
    const { cluster, rid } = this.volume;
    const [mount] = cluster.mounts;
    if (mount !== undefined) return mount;

    Object.assign(cluster, { lastRid: rid - 1n });
    return cluster.mount();
  }

  /** Commits the current volume, and writes its data to the device. */
  commit(): void {
    const { volume } = this;
    volume.cluster.commitAll();
    Object.assign(volume, writeBlocks(volume.cluster, volume.addresses, volume.device));
  }

  switchVolumes(): void {
    if (this.other !== null) [this.volume, this.other] = [this.other, this.volume];
  }

  copyOf(volume: Readonly<Volume>): Volume {
    return { ...volume, cluster: volume.cluster.clone(this.clock) };
  }

  trace(line: string): void {
    this.print?.(`${new Date(this.nowMs).toISOString().slice(5, 19)} ${line}`);
  }

  violate(kind: string, text: string): void {
    this.trace(`VIOLATION ${kind}: ${text}`);
    this.violations.push({ kind, text });
  }

  private copy(into: World): World {
    for (const [name, storage] of this.storages) {
      into.storage(name).copyFrom(storage, 'mirror');
      into.storage(name).isScrapped = storage.isScrapped;
    }

    const { backup, laterDump, past, catalogued, kit, oldKit, hasOnlyPolicies, skipsInos } = this;
    return Object.assign(into, {
      backup, laterDump, past, catalogued, kit, oldKit, hasOnlyPolicies, skipsInos,
      versions: this.versions.clone(),
      volume: into.copyOf(this.volume),
      other: this.other && into.copyOf(this.other),
    });
  }
}
