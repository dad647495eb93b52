/**
 * `scoutfs archive versions`: lists the versions of a path, each with the time that makes
 * `restore --at` return it. The list comes from `archiver/restore/path_versions.ts`.
 */
import { listVersions, typeOf, utcText } from '../../archiver.js';
import type { PathVersion, Recovery, Source } from '../../archiver.js';
import { isoText } from '../../env/calendar.js';
import { decodePath } from '../../env/os/path_bytes.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { needsAgent, runThroughAgent } from './history_client.js';
import { archiveCommand } from './session.js';
import type { Mount } from './sources.js';
import { LITERAL_OPTION, POLICY_OPTION, withSources } from './sources.js';

const PERMISSION_BITS = 0o7777;

type Row = Record<'at' | 'type', string> & { inconsistent: boolean } &
  Record<'time_ms' | 'part' | 'size' | 'mtime_ms' | 'mode' | 'uid' | 'gid', number>;

function jsonOf({ atMs, part, inode, isInconsistent }: PathVersion): Row {
  const { size, mtime, mode, uid, gid } = inode;
  return { at: isoText(atMs), time_ms: atMs, part, type: typeOf(inode) ?? 'special',
    size: Number(size), mtime_ms: Number(mtime / 1_000_000n), mode: mode & PERMISSION_BITS, uid,
    gid, inconsistent: isInconsistent };
}

function tableOf(versions: readonly Row[]): string[] {
  const rows = [['AT', 'TYPE', 'MODE', 'OWNER', 'SIZE', 'MODIFIED'], ...versions.map((v) =>
    [v.at, v.type, v.mode.toString(8).padStart(4, '0'), `${v.uid}:${v.gid}`, String(v.size),
      utcText(v.mtime_ms) + (v.inconsistent ? '  (possibly inconsistent)' : '')])];
  const widths = rows.reduce<number[]>((max, row) =>
    row.map((cell, i) => Math.max(cell.length, max[i] ?? 0)), []);
  return rows.map((row) => row.map((cell, i) => cell.padEnd(widths[i] ?? 0)).join('  ').trimEnd());
}

export async function printVersions(_: Args, io: CommandIo, recovery: Recovery,
  sources: readonly Source[], mount: Mount | null): Promise<number> {
  const source = sources[0] as Source;
  const list = await listVersions(recovery, source, mount);
  recovery.progress.stop();
  const versions = list.versions.map(jsonOf);
  for (const line of tableOf(versions)) io.out(line);
  if (!list.isComplete) {
    io.out('Possibly incomplete: a target or catalogue part is missing or unreadable.');
  }
  io.result({ path: source.names.map(decodePath).join('/'), versions, complete: list.isComplete,
    unreachable: recovery.store.unreachable });
  return list.isComplete ? 0 : 1;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const path = args.positional(0);
  if (path === '') throw new UsageError('a path must not be empty');
  return needsAgent(args) ? runThroughAgent('versions', args, io, [path])
    : withSources(args, io, [path], printVersions.bind(null, args, io));
}

export const versionsCommand = archiveCommand({
  name: 'versions',
  args: ['PATH'],
  description: "List the versions of a path that 'archive restore --at' can return",
  options: [LITERAL_OPTION, POLICY_OPTION],
  examples: [
    ['List the versions of a file', 'scoutfs archive versions /mnt/archive/project/report.txt'],
  ],
  run,
});
