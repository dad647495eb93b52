/**
 * The holders and waiters of file locks in `scoutfs cluster`, from the control trees of this host.
 *
 * The leader knows the locks of all mounts that use cluster-wide locks. Any other mount knows only
 * its own. Format of the files: host/server/file_lock_lines.ts.
 */
import { linesOf } from '../super/member_states.js';
import { hex16, printable, tableLines } from '../util/text.js';
import type { MountReply } from './cluster_view.js';

const OWN_FILE = 'debug/file_locks';
const SERVER_FILE = 'debug/server_file_locks';
export const FILE_LOCK_FILES = [OWN_FILE, SERVER_FILE] as const;

/** The table has at most this many rows. */
const ROWS_MAX = 50;

export interface ShownFileLock {
  /** held or waiting */
  state: string;
  ino: number;
  /** flock or fcntl */
  kind: string;
  /** shared or exclusive */
  mode: string;
  /** Decimal strings, because offsets can exceed 2^53. `end` is included, or is `eof`. */
  start: string;
  end: string;
  rid: string;
  /** null unless the mount is on this host */
  mountPoint: string | null;
  pid: number;
  uid: number;
}

/** A mount whose locks do not reach other mounts. */
export interface LocalLockMount {
  rid: string;
  mountPoint: string | null;
  /**
   * option: `locks=local` or `norecovery`; leader: it has no file locks; unknown: the mount is on
   * another host
   */
  reason: string;
}

export interface FileLocks {
  /** The leader is on this host, so the lists cover other hosts too. */
  complete: boolean;
  /** Files with waiters first; within a file, holders first. */
  locks: ShownFileLock[];
  /** Ranges and waiters that the control files leave out. */
  omitted: number;
  local: LocalLockMount[];
}

/** Why a mount has no cluster-wide locks; undefined if it has, or if it does not say. */
function localReason({ files }: MountReply): string | undefined {
  return /^scope \w+ reason (\w+)$/m.exec(files?.get(OWN_FILE) ?? '')?.[1];
}

/** The file locks of the volume `fsid`. */
export function fileLocksOf(all: readonly MountReply[], fsid: string): FileLocks {
  const replies = all.filter((r) => hex16(r.mount.fsid) === fsid);
  const mountPointOf = (rid: string): string | null =>
    replies.find((r) => hex16(r.mount.rid) === rid)?.mount.mountPoint ?? null;
  const server = replies.find((r) => r.files?.get('quorum/is_leader') === '1')?.files
    ?.get(SERVER_FILE);
  const own = replies.filter((r) => server === undefined || localReason(r) !== undefined);
  const lines = [server, ...own.map((r) => r.files?.get(OWN_FILE))].flatMap((t) => linesOf(t));
  const locks = lines.filter((f) => f.has('state')).map((f): ShownFileLock => {
    const get = (name: string): string => f.get(name) ?? '';
    return {
      state: get('state'), ino: Number(get('ino')), kind: get('kind'), mode: get('mode'),
      start: get('start'), end: get('end'), rid: get('rid'), mountPoint: mountPointOf(get('rid')),
      pid: Number(get('pid')), uid: Number(get('uid')),
    };
  });
  const wanted = new Set(locks.filter((l) => l.state === 'waiting').map((l) => l.ino));
  const rank = ({ ino }: ShownFileLock): number => (wanted.has(ino) ? 0 : 1);
  locks.sort((a, b) => rank(a) - rank(b) || a.ino - b.ino || a.state.localeCompare(b.state));
  const reasons = new Map(lines.flatMap((f) => f.get('local') ?? []).map((r) => [r, 'unknown']));
  for (const reply of replies) {
    const reason = localReason(reply);
    if (reason !== undefined) reasons.set(hex16(reply.mount.rid), reason);
  }
  return {
    complete: server !== undefined, locks,
    omitted: lines.reduce((nr, f) => nr + Number(f.get('omitted') ?? 0), 0),
    local: [...reasons].map(([rid, reason]) => ({ rid, mountPoint: mountPointOf(rid), reason })),
  };
}

/** The section in human-readable form; empty if there is nothing to show. */
export function fileLockSection({ complete, locks, omitted, local }: FileLocks): string[] {
  if (locks.length + local.length === 0) return [];
  const rows = locks.slice(0, ROWS_MAX).map((l) => [l.ino, l.state, l.kind, l.mode,
    `${l.start}-${l.end}`, l.pid, l.uid, l.mountPoint ?? l.rid].map(String));
  const more = omitted + locks.length - rows.length;
  return [
    '', complete ? 'File locks' : 'File locks (only the leader lists those of other hosts)',
    ...rows.length === 0 ? []
      : tableLines([['INODE', 'STATE', 'KIND', 'MODE', 'BYTES', 'PID', 'UID', 'MOUNT'], ...rows])
        .map((line) => `  ${line}`),
    ...more === 0 ? [] : [`  and ${more} more`],
    ...local.map(({ rid, mountPoint, reason }) => `  the locks of ${mountPoint ?? `mount ${rid}`} ${
      reason === 'leader' ? 'fail, because the leader has no file locks' : 'are local to it'}`),
  ].map(printable);
}
