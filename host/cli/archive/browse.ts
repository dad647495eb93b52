/**
 * `scoutfs archive ls --at`, `ls --deleted` and `diff`: their options and output. The rows come
 * from `archiver/restore/browse.ts`.
 *
 * Invariants
 *   - a printed path begins with its argument, so `restore` accepts it in the same directory
 *   - standard output has only rows; a result that may be incomplete exits 1 with a message
 */
import type { DiffRow, HistoryRow, Recovery, Source } from '../../archiver.js';
import { Browser, catalogueText, typeOf, utcText } from '../../archiver.js';
import { isoText } from '../../env/calendar.js';
import { decodePath, encodePath, escapePath } from '../../env/os/path_bytes.js';
import { nowMs } from '../../observe/archive/stored.js';
import { inBatches } from '../../util/async.js';
import { bytesText, printable } from '../../util/text.js';
import type { Args, CommandIo, OptionSpec } from '../command.js';
import { UsageError } from '../command.js';
import { paceOutput } from '../crash.js';
import { bytesJson, printAll } from '../mounted.js';
import { needsAgent, runThroughAgent } from './history_client.js';
import { AT_OPTION, GAPS_OPTION, parseAt } from './recovery.js';
import { archiveCommand } from './session.js';
import type { Mount } from './sources.js';
import { LITERAL_OPTION, POLICY_OPTION, withSources } from './sources.js';

const PERMISSION_BITS = 0o7777;
const BATCH_ROWS = 1000;
const TIME_COLUMNS = utcText(0).length;

const SHARED_OPTIONS: OptionSpec[] = [
  { long: 'depth', value: 'N',
    description: 'Show only N levels of the history below a directory; 1 is its own entries' },
  LITERAL_OPTION,
  POLICY_OPTION,
  GAPS_OPTION,
];

/** Those of `ls`. */
export const HISTORY_OPTIONS: OptionSpec[] = [
  AT_OPTION,
  { long: 'deleted', description: 'List the paths in the catalogue that no longer exist' },
  { long: 'print0',
    description: 'Print only restorable paths, each ending with NUL, as input for --files-from' },
  ...SHARED_OPTIONS,
];

type Inode = HistoryRow['inode'];

const mtimeMs = ({ mtime }: Inode): number => Number(mtime / 1_000_000n);

function depthOf(args: Args): number | undefined {
  const text = args.value('depth');
  if (text === undefined) return undefined;
  if (/^[1-9]\d{0,8}$/.test(text)) return Number(text);
  throw new UsageError(`--depth '${printable(text)}' must be a positive number of levels`);
}

function pathOf({ source: { shown, names }, path }: HistoryRow | DiffRow): string {
  const below = path.slice(names.length).map(decodePath).join('/');
  if (below === '') return shown;
  return shown === '.' ? below : `${shown}${shown.endsWith('/') ? '' : '/'}${below}`;
}

function nameText(row: HistoryRow | DiffRow, inode: Inode, notes: readonly string[]): string {
  const path = escapePath(pathOf(row));
  return path + (typeOf(inode) === 'directory' && !path.endsWith('/') ? '/' : '') +
    (typeOf(inode) === 'symlink' ? ` -> ${escapePath(decodePath(inode.target))}` : '') +
    (notes.length === 0 ? '' : `  (${notes.join(', ')})`);
}

const sizeText = (inode: Inode): string =>
  (typeOf(inode) === 'file' ? bytesText(Number(inode.size)) : '-').padStart(10);

function inodeJson(inode: Inode): object {
  const { size, mode, uid, gid, target } = inode;
  return { type: typeOf(inode), size: Number(size), mtime_ms: mtimeMs(inode),
    mode: mode & PERMISSION_BITS, uid, gid, ...target.length > 0 && bytesJson('target', target) };
}

function historyLine(row: HistoryRow): string {
  const { inode, state, removal } = row;
  const timeMs = removal === null ? mtimeMs(inode) : removal.noticedMs;
  return [
    state.padEnd(11), (inode.mode & PERMISSION_BITS).toString(8).padStart(4, '0'),
    `${inode.uid}:${inode.gid}`.padEnd(11), sizeText(inode),
    (removal === null ? '' : removal.isMoved ? 'moved   ' : 'deleted ') +
      (timeMs === null ? 'recently' : utcText(timeMs)).padEnd(TIME_COLUMNS),
    nameText(row, inode, row.isInconsistent ? ['possibly inconsistent'] : []),
  ].join('  ');
}

function historyJson(row: HistoryRow): object {
  const { inode, state, part, removal } = row;
  return { ...bytesJson('path', encodePath(pathOf(row))), ...inodeJson(inode), state, part,
    inconsistent: row.isInconsistent,
    ...removal && { moved: removal.isMoved, deleted_ms: removal.noticedMs,
      at: isoText(removal.lastSeenMs), time_ms: removal.lastSeenMs } };
}

function diffLine(row: DiffRow): string {
  const inode = (row.after ?? row.before) as Inode;
  const implied = row.change === 'modified' ? ['contents', 'mtime'] : [];
  const notes = row.fields.filter((field) => !implied.includes(field));
  return [row.change.padEnd(10), sizeText(inode), nameText(row, inode, notes)].join('  ');
}

function diffJson(row: DiffRow): object {
  const { change, fields, before, after } = row;
  return { ...bytesJson('path', encodePath(pathOf(row))), change, fields,
    before: before && inodeJson(before), after: after && inodeJson(after) };
}

const PRINTED_STATES: readonly HistoryRow['state'][] = ['restorable', 'older', 'suspect'];

/** @returns false if it left out a file whose copies are unavailable */
async function printPaths(io: CommandIo, rows: AsyncIterable<HistoryRow>): Promise<boolean> {
  const leftOut = new Map<HistoryRow['state'], number>();
  for await (const batch of inBatches(rows, BATCH_ROWS)) {
    const paths: Buffer[] = [];
    // Restoring a moved file would duplicate it.
    for (const row of batch.filter(({ removal }) => removal?.isMoved !== true)) {
      const { state } = row;
      if (PRINTED_STATES.includes(state)) paths.push(encodePath(`${pathOf(row)}\0`));
      else leftOut.set(state, (leftOut.get(state) ?? 0) + 1);
    }
    io.write(Buffer.concat(paths));
    await paceOutput();
  }
  if (leftOut.size > 0) {
    io.err(`Left out: ${[...leftOut].map(([state, count]) => `${count} ${state}`).join(', ')}; `
      + 'omit --print0 to see these paths.');
  }
  return !leftOut.has('unavailable');
}

/** Names what the rows lack. @returns the exit status */
function finish(io: CommandIo, command: string, recovery: Recovery, { missing }: Browser,
  absence: string): number {
  for (const { shown } of missing) {
    io.err(`scoutfs: archive ${command}: ${escapePath(shown)}: ${
      recovery.access ? 'not accessible, or ' : ''}${absence}`);
  }
  if (recovery.doubts.status(0) !== 0) {
    io.err('Possibly incomplete: a target or catalogue part is missing or unreadable.');
  }
  return recovery.doubts.status(missing.length);
}

const partTexts = ({ chains }: Browser): string[] =>
  chains.map((chain) => catalogueText({ chain }));

export async function printHistory(args: Args, io: CommandIo, recovery: Recovery,
  sources: readonly Source[], mount: Mount | null): Promise<number> {
  const browser = new Browser(recovery, sources, mount, depthOf(args));
  const rows = args.flag('deleted') ? browser.listDeleted() : browser.listAt();
  let isComplete = true;
  if (args.flag('print0')) isComplete = await printPaths(io, rows);
  else await printAll(io, rows, historyLine, historyJson);
  const status = finish(io, 'ls', recovery, browser, args.flag('deleted')
    ? 'not in any catalogue part; check the path, or list the directory above it'
    : `not in ${partTexts(browser).join()}; check the path, or choose another time with --at`);
  return isComplete ? status : 1;
}

function timesOf(args: Args, io: CommandIo): number[] {
  return args.rest().slice(0, -1).map((text) => parseAt(text, nowMs(io.env.clock), 'TIME'));
}

export async function printDiff(args: Args, io: CommandIo, recovery: Recovery,
  sources: readonly Source[], mount: Mount | null): Promise<number> {
  const [fromMs = 0, toMs] = timesOf(args, io);
  const browser = new Browser(recovery, sources, mount, depthOf(args));
  await printAll(io, browser.diff(fromMs, toMs), diffLine, diffJson);
  io.err(`Compared ${partTexts(browser).join(' with ')}.`);
  return finish(io, 'diff', recovery, browser,
    'not in the catalogue at either time; check the path and the times');
}

function browse(args: Args, io: CommandIo, paths: readonly string[], print: typeof printDiff):
Promise<number> {
  if (paths.includes('')) throw new UsageError('a path must not be empty');
  depthOf(args);
  if (needsAgent(args)) {
    return print === printHistory ? runThroughAgent('ls', args, io, paths)
      : runThroughAgent('diff', args, io, paths, [...timesOf(args, io).map(isoText), ...paths]);
  }
  return withSources(args, io, paths,
    (recovery, sources, mount) => print(args, io, recovery, sources, mount));
}

/** Whether `ls` is asked about the history. @throws UsageError */
export function wantsHistory(args: Args): boolean {
  const given = HISTORY_OPTIONS.find(({ long }) => args.flag(long));
  if (given === undefined) return false;
  if (args.flag('at') || args.flag('deleted')) return true;
  throw new UsageError(`--${given.long} needs --at TIME or --deleted`);
}

export function listHistory(args: Args, io: CommandIo): Promise<number> {
  if (args.flag('at') && args.flag('deleted')) {
    throw new UsageError('give either --at or --deleted; for the deletions since a time, run '
      + "'scoutfs archive diff TIME PATH'");
  }
  if (args.flag('print0') && io.json) throw new UsageError('give either --print0 or --json');
  return browse(args, io, args.rest().length === 0 ? ['.'] : args.rest(), printHistory);
}

export const diffCommand = archiveCommand({
  name: 'diff',
  args: ['TIME', '[TIME]', 'PATH'],
  description: 'List what has changed below a path since a time, or between two times',
  json: 'lines',
  options: SHARED_OPTIONS,
  examples: [
    ['Show what has changed since yesterday', 'scoutfs archive diff 1d /mnt/archive/project'],
    ['Compare two dates', 'scoutfs archive diff 2026-01-01 2026-02-01 /mnt/archive/project'],
  ],
  run: (args, io) => {
    timesOf(args, io);
    return browse(args, io, args.rest().slice(-1), printDiff);
  },
});
