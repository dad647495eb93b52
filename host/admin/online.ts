/**
 * Runs `check --online` and `dump-metadata --online` on a commit that the leader holds.
 *
 * The command asks a mount of this host for the hold (observe/hold_lines.ts), and reads the device
 * itself. It may have read reused blocks unless the leader confirms the hold at the end, so no
 * result is reported and no dump is completed before `end` has returned. Decision 39.
 */
import * as fs from 'node:fs';
import { dumpRecordPath } from './doctor/dump_check.js';
import type { DumpRecords } from './doctor/dump_check.js';
import type { ToolIo } from './io.js';
import { beforeReads, pacer } from './pacing.js';
import { BlockHeader, SUPER_BLKNO, SuperBlock } from '../core/format.js';
import { WARNING } from '../disk/advice.js';
import { readBlock } from '../disk/block.js';
import { dataStandIn } from '../tools/dump/save.js';
import { quorumBlocks } from '../tools/rewrite/rewrite.js';
import { snapshotDevice } from '../tools/snapshot.js';
import type { Device } from '../env/device.js';
import { mayBeSameDevice } from '../env/device/writers.js';
import type { Env } from '../env/env.js';
import { readControl, writeControl } from '../env/os/control_access.js';
import { runInBackground } from '../env/os/priority.js';
import type { MountInfo } from '../env/os/rundir.js';
import { controlDirOf, listMounts } from '../env/os/rundir.js';
import { PUBLIC_VOLATILE, replaceFile } from '../env/os/whole_file.js';
import { decode } from '../net/messages.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { DUMPED, DUMP_PERIOD, HOLDS_FILE, HOLD_FILE } from '../observe/hold_lines.js';
import { strerrorNr } from '../observe/strerror.js';
import { reclaimAll } from '../server/reclaim_all.js';
import { viewOf } from '../util/bytes.js';
import { counted, printable } from '../util/text.js';

/** How often a command verifies its hold, so that it stops soon after losing it. */
const CHECK_MS = 1000;
const RESULT_BYTES_MAX = 4096;
const PROBE_TIMEOUT_MS = 5000;
const NOTIFY_TIMEOUT_MS = 30_000;
const NOT_MOUNTED = 'the volume is not mounted on this host; mount it, or omit --online';

export interface Held {
  /** The held commit. */
  sb: SuperBlock;
  /** The shared device. Its reads are rate-limited, and fail once the hold is known to be lost. */
  meta: Device;
  /** Some mounts did not commit in time. */
  hasLateMounts: boolean;
  /** Ends the hold. @throws NO_HOLD unless the commit was intact until now */
  end(): void;
}

function noHold(meta: Device, why: string): ScoutfsError {
  return new ScoutfsError('NO_HOLD', 'ESTALE', { message: `${meta.path}: ${why}` });
}

/** The header of the device's super block, unverified because the read can overlap a commit. */
async function superHeader(meta: Device): Promise<BlockHeader> {
  return BlockHeader.read(viewOf(await readBlock(meta, 'small', SUPER_BLKNO)), 0);
}

/** Hexadecimal, without leading zeros. */
export async function fsidOf(meta: Device): Promise<string> {
  return (await superHeader(meta)).fsid.toString(16);
}

/** The volume's mounts on this host. A call to one that does not respond would block for good. */
async function mountsOf(meta: Device): Promise<{ responsive: MountInfo[]; silent: MountInfo[] }> {
  const { fsid } = await superHeader(meta);
  // The path alone is not enough: one that no longer exists matches every device.
  const mounts = listMounts()
    .filter((m) => m.alive && m.fsid === fsid && mayBeSameDevice(m.metaDevice, meta.path));
  const replies = await Promise.all(mounts.map(({ ident }) =>
    readControl(controlDirOf(ident), ['rid'], PROBE_TIMEOUT_MS)));
  return {
    responsive: mounts.filter((_, i) => replies[i] !== null),
    silent: mounts.filter((_, i) => replies[i] === null),
  };
}

/** Where the volume is mounted on this host. @throws NO_HOLD */
export async function mountPointOf(meta: Device): Promise<string> {
  const [mount] = (await mountsOf(meta)).responsive;
  if (mount === undefined) throw noHold(meta, 'no mount of the volume responds on this host');
  return mount.mountPoint;
}

/** The calls block, because the checker does not return to the event loop. */
class HoldFile {
  private failure: ScoutfsError | null = null;

  constructor(private readonly meta: Device, private readonly fd: number) {}

  /** @returns the words of the result @throws NO_HOLD, and the same error from then on */
  request(word: 'begin' | 'check' | 'end'): string[] {
    this.verify();
    const buffer = Buffer.alloc(RESULT_BYTES_MAX);
    let result: string;
    try {
      fs.writeSync(this.fd, `${word}\n`, 0);
      result = buffer.toString('utf8', 0, fs.readSync(this.fd, buffer, 0, buffer.length, 0));
    } catch {
      result = 'error the mount that held the commit is gone; mount it and run the command again';
    }
    const [status, ...words] = result.trim().split(' ');
    if (status !== 'ok') this.failure = noHold(this.meta, words.join(' '));
    this.verify();
    return words;
  }

  verify(): void {
    if (this.failure !== null) throw this.failure;
  }
}

/** Opens the file `hold` of a mount of this host. @throws NO_HOLD */
async function openHoldFile(meta: Device): Promise<number> {
  const { responsive, silent: [silent] } = await mountsOf(meta);
  let why = silent === undefined ? NOT_MOUNTED : `the control files of the mount at ${
    printable(silent.mountPoint)} do not respond; see scoutfs doctor, or use another host`;
  for (const { ident, mountPoint } of responsive) {
    try {
      return fs.openSync(`${controlDirOf(ident)}/${HOLD_FILE}`, 'r+');
    } catch (e) {
      const { errno } = asScoutfsError(e);
      why = `the mount at ${printable(mountPoint)} cannot hold a commit: ${
        errno === 'ENOENT' ? 'it runs an older release or has no control files; mount it again'
          : `${strerrorNr(errno)}${errno === 'EACCES' ? '; run the command as root' : ''}`}`;
    }
  }
  throw noHold(meta, why);
}

/** Has all mounts commit, and runs `fn` while the leader holds that commit. @throws NO_HOLD */
export async function withHold<T>(io: ToolIo, meta: Device, bytesPerSec: number,
  fn: (held: Held) => Promise<T>): Promise<T> {
  const { clock } = io.env;
  const fd = await openHoldFile(meta);
  const file = new HoldFile(meta, fd);
  try {
    const [late = '0', hex = ''] = file.request('begin');
    const sb = decode(SuperBlock, Buffer.from(hex, 'hex'));
    // A copy of the mounted device has its fsid, but not this commit.
    if ((await superHeader(meta)).seq < sb.hdr.seq) throw noHold(meta, NOT_MOUNTED);
    const hasLateMounts = late !== '0';
    if (hasLateMounts) {
      io.err(`${WARNING}${meta.path}: ${counted(Number(late), 'mount')} did not commit in time; ` +
        `uncommitted changes are not included${sb.syncLog === true ? ', even if fsynced' : ''}`);
    }
    runInBackground();
    meta.refreshSize?.();
    let checkedMs = clock.monotonicMs();
    const pace = pacer(clock, bytesPerSec);
    const watch = (lenBytes: number): number => {
      file.verify();
      if (clock.monotonicMs() - checkedMs >= CHECK_MS) {
        file.request('check');
        checkedMs = clock.monotonicMs();
      }
      return pace(lenBytes);
    };
    return await fn({
      sb, hasLateMounts, meta: beforeReads(meta, clock, watch), end: () => { file.request('end'); },
    });
  } catch (e) {
    // Any other error may only be a consequence.
    file.verify();
    throw e;
  } finally {
    fs.closeSync(fd);
  }
}

/**
 * The held commit as a volume that all hosts have unmounted.
 * @returns it, and the error if a corrupt tree has kept some mounts from being removed
 */
export async function unmountedSnapshot(env: Pick<Env, 'clock' | 'random'>,
  { meta, sb }: Pick<Held, 'meta' | 'sb'>, memoryBytes?: number):
Promise<{ device: Device; error: ScoutfsError | null }> {
  const device = snapshotDevice(meta, sb, quorumBlocks(sb.hdr.fsid));
  const error = await reclaimAll(env, device, dataStandIn(meta, sb), sb, memoryBytes)
    .then(() => null, asScoutfsError);
  return { device, error };
}

/** Reports a good dump to the volume's mounts on this host, for their metrics. */
export async function recordDump(io: ToolIo, meta: Device): Promise<void> {
  for (const { ident, mountPoint } of (await mountsOf(meta)).responsive) {
    const path = `${controlDirOf(ident)}/${HOLDS_FILE}`;
    if (await writeControl(path, `${DUMPED}\n`, NOTIFY_TIMEOUT_MS)) continue;
    io.err(`${printable(mountPoint)}: the mount did not record the dump; its metrics lack it`);
  }
}

/** Likewise the period of the scheduled dumps. */
export async function recordDumpPeriod(meta: Device, periodSec: number): Promise<void> {
  for (const { ident } of (await mountsOf(meta)).responsive) {
    await writeControl(`${controlDirOf(ident)}/${HOLDS_FILE}`, `${DUMP_PERIOD} ${periodSec}\n`);
  }
}

/** Leaves a result of a dump for `doctor`. */
export async function recordForDoctor<K extends keyof DumpRecords>(io: ToolIo, meta: Device,
  name: K, record: DumpRecords[K]): Promise<void> {
  try {
    for (const { ident } of (await mountsOf(meta)).responsive) {
      replaceFile(dumpRecordPath(ident, name), JSON.stringify(record), PUBLIC_VOLATILE);
    }
  } catch (e) {
    io.err(`${WARNING}doctor will not know about this dump: ${asScoutfsError(e).message}`);
  }
}
