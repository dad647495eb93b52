/**
 * `scoutfs archive verify --source SOURCE DIR`: reads the tree that DIR was copied from, and
 * compares it with the SHA-256 of the archived copies. Erasing SOURCE needs status 0, and a drill
 * to find objects that are corrupt at the right size.
 */
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import type { MountedVolume } from '../../archiver.js';
import { Directory, SourceComparison } from '../../archiver.js';
import { limitHeap } from '../../env/heap.js';
import { isBelow, mountOf, mountOn, mountTable } from '../../env/os/mount_table.js';
import { encodePath, quotedPath, realPath } from '../../env/os/path_bytes.js';
import { readSafe } from '../../env/os/proc.js';
import { pathOfFd } from '../../env/os/tree_calls.js';
import { FSTAB, parseFstab } from '../../mount/fstab.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { paceOutput } from '../crash.js';
import { bytesJson } from '../mounted.js';
import { toolProgress } from '../progress.js';
import { FileArguments } from './files.js';
import { amountText, withArchive, withProgress } from './session.js';

const STALL_MS = 60_000;
/** Their owners and modes come from the mount options. */
const BUCKET_MOUNTS = ['fuse.rclone', 'fuse.s3fs', 'fuse.gcsfuse'];

/** @returns a function for each tick, which warns after every minute without progress */
function stallWarning(io: CommandIo): (path: Buffer | null, readBytes: number) => void {
  let last: { path: Buffer | null; readBytes: number; atMs: number } | undefined;
  return (path, readBytes) => {
    const atMs = io.env.clock.monotonicMs();
    if (path !== null && path === last?.path && readBytes === last.readBytes) {
      if (atMs - last.atMs < STALL_MS) return;
      io.err(`scoutfs: archive verify: no progress for a minute; waiting for ${quotedPath(path)}`);
    }
    last = { path, readBytes, atMs };
  };
}

function cannotOpen(path: Buffer): (e: unknown) => never {
  return (e) => {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `cannot open ${quotedPath(path)}: ${strerror(errno)}`);
  };
}

/** Follows symlinks, as mount(8) does, as far as the path exists. */
function resolved(path: string): string {
  try {
    return realPath(path);
  } catch {
    return path === dirname(path) ? path : join(resolved(dirname(path)), basename(path));
  }
}

/** An unmounted file system looks like an empty directory, and its files would not be compared. */
function checkMounted(io: CommandIo, realSource: string): void {
  const table = mountTable();
  for (const { dir, options } of parseFstab(readSafe(FSTAB))) {
    if (!dir.startsWith('/') || mountOn(dir, table) !== null) continue;
    const realDir = resolved(dir);
    if (!isBelow(realDir, realSource) || mountOn(realDir, table) !== null) continue;

    const problem = `${printable(dir)} of the source is not mounted, although ${FSTAB} lists it`;
    if (!options.includes('noauto')) {
      throw errnoError('EINVAL', `${problem}: mount it, or remove its line`);
    }
    io.err(`warning: ${problem} with noauto: its files are not compared`);
  }
}

export async function statDirectory(volume: MountedVolume, path: Buffer): Promise<fs.BigIntStats> {
  const dir = await fs.promises.stat(path, { bigint: true }).catch(cannotOpen(path));
  if (dir.isDirectory() && dir.dev === volume.root.dev) return dir;
  throw errnoError('ENOTDIR', `${quotedPath(path)} is not a directory of the volume`);
}

export function printOutcome(io: CommandIo, outcome: string, path: Buffer, reason?: string): void {
  const line = `${outcome.padEnd(10)} ${quotedPath(path)}`;
  io.out(reason === undefined ? line : `${line}: ${printable(reason)}`);
  io.result({ outcome, ...bytesJson('path', path), reason: reason ?? null });
}

/** @param problem of the catalogue */
export function printSummary(io: CommandIo, { same, ...others }: Record<string, number>,
  amount: { files: number; bytes: number }, problem: string | null): void {
  io.out(`${same} same (${amountText(amount)}), ${
    Object.entries(others).map(([outcome, count]) => `${count} ${outcome}`).join(', ')}`);
  if (problem !== null) io.err(`scoutfs: archive verify: ${printable(problem)}`);
}

export function runVerifySource(args: Args, io: CommandIo, sourceText: string): Promise<number> {
  if (args.flag('online')) throw new UsageError('give either --online or --source');
  if (args.values('source').length > 1) {
    throw new UsageError('give --source once, and run the command for each source');
  }
  if (args.rest().length !== 1) {
    throw new UsageError('give the one directory of the volume that SOURCE was copied to');
  }
  const named = new FileArguments(args, io, 'verify');
  const [sourcePath, dirPath] = [encodePath(sourceText), encodePath(named.paths[0] ?? '')];

  limitHeap();
  return withArchive(args, io, async (ctx, volume) => {
    const dir = await statDirectory(volume, dirPath);

    const warnIfStalled = stallWarning(io);
    await using source = await withProgress(io, () => { warnIfStalled(sourcePath, 0); },
      () => Directory.open(sourcePath).catch(cannotOpen(sourcePath)));
    const realSource = fs.readlinkSync(pathOfFd(source.file.fd));
    checkMounted(io, realSource);
    const isBucket = BUCKET_MOUNTS.includes(mountOf(realSource, mountTable())?.type ?? '');

    const counts =
      { same: 0, differs: 0, changed: 0, missing: 0, unarchived: 0, exempt: 0, unreadable: 0 };
    const amount = { files: 0, bytes: 0 };
    let attributes = 0;
    const comparison = new SourceComparison(ctx, dir, (entry) => {
      const { path, outcome, reason, file } = entry;
      counts[outcome]++;
      if (outcome !== 'same') {
        printOutcome(io, outcome, path, reason);
        return;
      }

      if (entry.hasOtherOwnerOrMode === true && !isBucket) {
        attributes++;
        printOutcome(io, 'attributes', path, 'it has another owner, group or mode');
      }
      if (file !== undefined) {
        amount.files++;
        amount.bytes += file.size;
      }
    });

    const problem = await withProgress(io, (progress) => {
      progress.count('bytes of the source read', comparison.readBytes);
      warnIfStalled(comparison.currentPath, comparison.readBytes);
    }, () => comparison.run(source, paceOutput), toolProgress(io));

    const isArchived = problem === null &&
      Object.entries(counts).every(([outcome, count]) => outcome === 'same' || count === 0);
    if (isArchived && amount.files === 0) {
      throw errnoError('ENOENT', `${quotedPath(sourcePath)} has no files; is it mounted?`);
    }

    printSummary(io, counts, amount, problem);
    const passed = isArchived && attributes === 0;
    io.result({ passed, ...counts, attributes, ...amount, read_bytes: comparison.readBytes,
      catalogue_error: problem });
    if (!isArchived) return 1;
    return passed ? 0 : 4;
  }, { path: named.volumePath });
}
