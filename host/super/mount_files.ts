/**
 * The control files of a mount.
 *
 *   data_device_maj_min format_version fsid rid      identity
 *   options log_level                                ours: mount options as text; the log
 *   sync_log                                         ours: whether the volume has the sync log
 *   cluster_key                                      ours: key ids, net/key/key_ring.ts
 *   opened_inodes                                    ours: for archive agents, fs/opened_inodes.ts
 *   unlinked_inodes                                  ours: likewise, fs/removals.ts
 *   clone_id                                         ours: likewise, disk/clone_id.ts
 *   next_ino                                         ours: likewise, core/load_gap.ts
 *   waiting_users, waiting_threads                   ours: likewise, fs/data_waiters.ts
 *   dropped_pages                                    ours: observe/dropped_pages.ts
 *   data_mismatches                                  ours: observe/data_mismatches.ts
 *   archive_agent                                    ours: agent reports, metrics/agent_file.ts
 *   hold debug/holds                                 ours: for --online, observe/hold_lines.ts
 *   counters/<name>                                  upstream's 202
 *   mount_options/<name> volume_options/<name>       changeable while mounted
 *   srch/compact_delay_ms
 *   debug/client_locks debug/trigger/<name> ...      upstream's debugfs
 *   debug/pending debug/mounts debug/members         ours: for `scoutfs cluster`
 *   debug/events                                     ours: likewise, super/membership.ts
 *   debug/file_locks debug/server_file_locks         ours: server/file_lock_lines.ts
 *   debug/volume                                     ours: for `scoutfs doctor`
 *   debug/corruption                                 ours: observe/corruption_log.ts
 *   debug/growth                                     ours: observe/growth_lines.ts
 *   debug/unwritten                                  ours: for `scoutfs umount`
 *   debug/metrics debug/summary                      ours: for `scoutfs dashboard`, super/metrics/
 *   quorum/ fence/                                   of members: server/member_files.ts
 *
 * Names, formats and ranges are upstream's. Spec: cli.md 3, super.md 2, recovery.md 7.
 */
import type { VolumeOptions } from '../core/format.js';
import { VOLOPT_DATA_ALLOC_ZONE_BLOCKS_BIT } from '../core/constants.js';
import { COUNTER_MAX } from '../core/load_gap.js';
import type { MountOptions } from '../mount/options.js';
import { NUMBER_OPTIONS, parseCInteger, shownOptions } from '../mount/options.js';
import type { ControlTree } from '../observe/control.js';
import { COUNTER_NAMES, OWN_START } from '../observe/counters.js';
import { errnoError } from '../observe/errors.js';
import type { Log, LogLevel } from '../observe/log.js';
import { LOG_LEVELS, isLogLevel } from '../observe/log.js';
import type { TriggerName } from '../observe/triggers.js';
import { TRIGGER_NAMES } from '../observe/triggers.js';
import { MEMBER_VIEWS } from '../server/quorum/member_protocol.js';
import type { MemberView } from '../server/quorum/member_protocol.js';
import { hex16 } from '../util/text.js';

/** Options that upstream does not show as files. */
const NOT_SHOWN = new Set(['tcp_keepalive_timeout_ms']);
/** Maximum length of a value written to a volume option. */
const VOLOPT_BYTES_MAX = 31;
const COMPACT_DELAY_MIN_MS = 1000;
const COMPACT_DELAY_MAX_MS = 60_000;

/** The mount interface that the control files use. */
export interface ShownMount {
  readonly fsid: bigint;
  readonly rid: bigint;
  readonly formatVersion: number;
  readonly hasSyncLog: boolean;
  readonly cloneId: number;
  readonly dataMajMin: readonly [number, number];
  readonly options: Readonly<MountOptions>;
  readonly log: Log;
  /** Changes a live option. @throws EINVAL, ESHUTDOWN */
  setOption(name: string, text: string): void;
  setLogLevel(level: LogLevel): void;
  compactDelayMs: number;
  /** The value of one counter, the quorum thread's included. `nr` is a member of `C`. */
  counter(nr: number): number | Promise<number>;
  /** The first inode number that the server has not given to a mount. */
  nextIno(): Promise<number>;
  /** This mount and the server issue no lower number afterwards. @throws EOPNOTSUPP, EROFS */
  skipInos(first: number): Promise<void>;
  getVolopt(): Promise<VolumeOptions>;
  setVolopt(options: VolumeOptions): Promise<void>;
  clearVolopt(options: VolumeOptions): Promise<void>;
  /** One line per lock. */
  lockLines(): string[];
  /** Drops the cached roots for weak reads. */
  dropWeakItems(): void;
  /** Drops cached quota check results. */
  dropQuotaChecks(): void;
  isArmed(name: TriggerName): boolean | Promise<boolean>;
  arm(name: TriggerName, on: boolean): void;
  /** The state of every slot according to the quorum blocks. @throws ETIMEDOUT */
  members(): Promise<string>;
  /** Recent elections, joins and departures. */
  events(): string;
  /** Space usage and pending background work. @throws device errors */
  volume(): Promise<string>;
  /** Bytes that a commit would have to write. */
  unwrittenBytes(): number;
  /** The lines of `volume` about pending background work. */
  leftOver(): Promise<string[]>;
  /** A debug view of the quorum member's server; empty without one. */
  serverView(name: MemberView): Promise<string>;
}

/** Adds all control files except those of the quorum member. */
export function addMountFiles(tree: ControlTree, m: ShownMount): void {
  const [major, minor] = m.dataMajMin;
  tree.add('data_device_maj_min', { read: () => `${major}:${minor}\n` });
  tree.add('format_version', { read: () => `${m.formatVersion}\n` });
  tree.add('sync_log', { read: () => `${Number(m.hasSyncLog)}\n` });
  tree.add('fsid', { read: () => `${hex16(m.fsid)}\n` });
  tree.add('clone_id', { read: () => `${m.cloneId}\n` });
  tree.add('next_ino', {
    read: () => line(m.nextIno()),
    write: (text) => {
      const first = /^\d+\n?$/.test(text) ? Number(text) : Infinity;
      if (first > COUNTER_MAX) throw errnoError('EINVAL', 'next_ino must be a number up to 2^52');
      return m.skipInos(first);
    },
  });
  tree.add('rid', { read: () => `${hex16(m.rid)}\n` });
  tree.add('options', { read: () => `${shownOptions(m.options)}\n` });
  tree.add('log_level', {
    read: () => `${m.log.level}\n`,
    write: (text) => {
      const level = text.trim();
      if (!isLogLevel(level)) {
        throw errnoError('EINVAL', `log level: not one of ${LOG_LEVELS.join(', ')}`);
      }
      m.setLogLevel(level);
    },
  });
  COUNTER_NAMES.slice(0, OWN_START).forEach((name, nr) => {
    tree.add(`counters/${name}`, { read: () => line(m.counter(nr)), looksWritable: true });
  });
  addOptions(tree, m);
  addVolumeOptions(tree, m);
  addDebug(tree, m);
}

function line(n: number | Promise<number>): string | Promise<string> {
  return typeof n === 'number' ? `${n}\n` : n.then((value) => `${value}\n`);
}

function addOptions(tree: ControlTree, m: ShownMount): void {
  tree.add('mount_options/metadev_path', { read: () => m.options.metadevPath ?? '' });
  for (const spec of NUMBER_OPTIONS) {
    if (spec.own === true || NOT_SHOWN.has(spec.name)) continue;
    const { name, key, live } = spec;
    // As upstream, only the slot number ends with a newline.
    const read = live ? () => String(m.options[key]) : () => `${String(m.options[key] ?? -1)}\n`;
    tree.add(`mount_options/${name}`, live
      ? { read, write: (text) => { m.setOption(name, withoutBreak(text)); } } : { read });
  }
  tree.add('srch/compact_delay_ms', {
    read: () => String(m.compactDelayMs),
    write: (text) => {
      const ms = parseCInteger(withoutBreak(text));
      if (ms === null || ms < COMPACT_DELAY_MIN_MS || ms > COMPACT_DELAY_MAX_MS) {
        throw errnoError('EINVAL',
          `compact_delay_ms must be ${COMPACT_DELAY_MIN_MS} to ${COMPACT_DELAY_MAX_MS}`);
      }
      m.compactDelayMs = ms;
    },
  });
}

function addVolumeOptions(tree: ControlTree, m: ShownMount): void {
  const bit = BigInt(VOLOPT_DATA_ALLOC_ZONE_BLOCKS_BIT);
  const args = (blocks: number): VolumeOptions => ({
    setBits: bit, dataAllocZoneBlocks: blocks, futureExpansion: [],
  });
  tree.add('volume_options/data_alloc_zone_blocks', {
    async read() {
      const { setBits, dataAllocZoneBlocks } = await m.getVolopt();
      return (setBits & bit) === 0n ? '' : String(dataAllocZoneBlocks);
    },
    write(text) {
      if (/^[\r\n]/.test(text)) return m.clearVolopt(args(0));
      if (text.length > VOLOPT_BYTES_MAX) throw errnoError('ERANGE');
      const blocks = parseCInteger(withoutBreak(text));
      if (blocks === null) throw errnoError('EINVAL', 'data_alloc_zone_blocks: not a number');
      return m.setVolopt(args(blocks));
    },
  });
}

function addDebug(tree: ControlTree, m: ShownMount): void {
  const lines = (all: string[]): string => all.map((l) => `${l}\n`).join('');
  tree.add('debug/client_locks', { read: () => lines(m.lockLines()) });
  tree.add('debug/drop_weak_item_cache', { read: () => '', write: () => { m.dropWeakItems(); } });
  tree.add('debug/drop_quota_check_cache', {
    read: () => '', write: () => { m.dropQuotaChecks(); },
  });
  tree.add('debug/members', { read: () => m.members() });
  tree.add('debug/events', { read: () => m.events() });
  tree.add('debug/volume', { read: () => m.volume() });
  tree.add('debug/unwritten', { read: () => `${m.unwrittenBytes()}\n` });
  for (const name of MEMBER_VIEWS) {
    tree.add(`debug/${name}`, { read: () => m.serverView(name) });
  }
  for (const name of TRIGGER_NAMES) {
    tree.add(`debug/trigger/${name}`, {
      read: async () => await m.isArmed(name) ? '1\n' : '0\n',
      write: (text) => {
        const on = parseCInteger(withoutBreak(text));
        if (on !== 0 && on !== 1) throw errnoError('EINVAL', 'a trigger takes 0 or 1');
        m.arm(name, on === 1);
      },
    });
  }
}

/** Strips the newline that echo adds. */
function withoutBreak(text: string): string {
  return text.endsWith('\n') ? text.slice(0, -1) : text;
}
