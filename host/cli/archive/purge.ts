/**
 * `scoutfs archive purge PATH [--confirm]`: erases the history of a deleted path from the targets,
 * or prints the plan for that. The work is done in `archiver/commands/purge.ts`.
 *
 * Invariant: the exit status is 0 only if no target has the data, with or without `--confirm`.
 * It is 4 if only files that the warnings name may still have it.
 */
import { purge, utcText } from '../../archiver.js';
import type { PurgeLine, Purged } from '../../archiver.js';
import { decodePath, escapePath } from '../../env/os/path_bytes.js';
import { realScratch } from '../../env/scratch.js';
import { bytesText, printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { archiveCommand, deletionLog, withArchive } from './session.js';
import { LITERAL_OPTION, resolverFor, volumePathOf } from './sources.js';

/** For each action, so that a long plan does not displace the `remain` lines. */
const JSON_LINES_MAX = 10_000;
const UNSEEN_COPIES = "A target's storage may keep copies that purge cannot see, such as snapshots "
  + "or Google Cloud Storage's soft-deleted objects.";
const FAILURE_TEXTS = {
  plan: 'nothing was erased; add --confirm to carry out this plan, which cannot be undone',
  remains: "data remains; resolve the 'keep' and 'remain' lines, and run the command again",
  uncertain: 'no target has its known versions, but data may remain under other names; follow '
    + 'the warnings above',
};
const STATUSES = { erased: 0, plan: 1, remains: 1, uncertain: 4 };

function outcomeOf({ isComplete, warnings }: Purged, isPlan: boolean): keyof typeof STATUSES {
  if (isPlan) return 'plan';
  if (!isComplete) return 'remains';
  return warnings.length > 0 ? 'uncertain' : 'erased';
}

function textOf(line: PurgeLine): string {
  const action = line.action.padEnd(6);
  if ('path' in line) {
    const why = line.action === 'keep' ? ': to erase it, delete and purge this path' : '';
    return `${action}  ${escapePath(line.path)} (${bytesText(line.bytes)})${why}`;
  }

  const subject = line.key === null ? `target ${line.target}` : `${line.target} ${line.key}`;
  if (line.action !== 'remain') return printable(`${action}  ${subject}`);
  const until = line.untilMs === null ? '' : `, until ${utcText(line.untilMs)}`;
  return printable(`${action}  ${subject}: ${line.reason}${until}`);
}

function jsonOf(line: PurgeLine): object {
  if (line.action !== 'remain') return line;
  const { untilMs, ...rest } = line;
  return { ...rest, until_ms: untilMs };
}

function namesText({ namesUntilMs }: Purged): string {
  const dumps = 'in earlier metadata dumps until those are replaced';
  if (namesUntilMs === null) return `Names and xattrs remain ${dumps}.`;
  const until = namesUntilMs === 'forever' ? "while 'keep' is forever"
    : `until ${utcText(namesUntilMs)} or later`;
  return `Names and xattrs remain in older catalogue parts ${until}, and ${dumps}.`;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const path = args.positional(0);
  if (path === '') throw new UsageError('a path must not be empty');
  const confirm = args.flag('confirm');

  return withArchive(args, io, async (ctx, volume) => {
    const source = await (await resolverFor(args, volume.root))(path);
    const lines: object[] = [];
    const counts = { erase: 0, keep: 0, repack: 0, delete: 0, remain: 0 };
    let omitted = 0;
    let objects = 0;
    const result = await purge(ctx, source, { confirm, scratch: realScratch, onLine: (line) => {
      io.out(textOf(line));
      counts[line.action]++;
      if (counts[line.action] > JSON_LINES_MAX) omitted++;
      else lines.push(jsonOf(line));
      if (line.action !== 'keep' && line.action !== 'remain') objects++;
    } });

    const outcome = outcomeOf(result, !confirm && objects > 0);
    const erased = outcome === 'erased';
    io.out(namesText(result));
    if (erased) {
      io.out(`No target has the data of ${escapePath(path)}.`);
      io.out(UNSEEN_COPIES);
    } else {
      io.err(`scoutfs: archive purge: ${escapePath(path)}: ${FAILURE_TEXTS[outcome]}`);
    }

    const { namesUntilMs, warnings } = result;
    io.result({ path: source.names.map(decodePath).join('/'), confirmed: confirm, erased, lines,
      lines_omitted: omitted, warnings, names_in_catalogue: namesUntilMs !== null,
      names_until_ms: namesUntilMs === 'forever' ? null : namesUntilMs });
    return STATUSES[outcome];
  }, { path: await volumePathOf(args, path), logDeletion: deletionLog(io) });
}

export const purgeCommand = archiveCommand({
  name: 'purge',
  args: ['PATH'],
  description: 'Erase all versions of a deleted file or directory from the targets',
  options: [{ long: 'confirm', description: 'Erase the data; by default only the plan is printed' },
    LITERAL_OPTION],
  examples: [
    ['Show what would be erased', 'scoutfs archive purge /mnt/archive/home/alice'],
    ['Erase it', 'scoutfs archive purge --confirm /mnt/archive/home/alice'],
  ],
  printsAdvice: true,
  run,
});
