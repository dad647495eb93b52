/**
 * `scoutfs archive sweep [--dry-run]`: the keeper's daily pass over the containers, now. It prints
 * a line for each verdict, and nothing for a container that is simply in use.
 */
import { sweepNow } from '../../archiver.js';
import type { SweepLine } from '../../archiver.js';
import { bytesText, counted, printable } from '../../util/text.js';
import { archiveCommand, deletionLog, withArchive } from './session.js';

function textOf({ action, container, target, key, bytes, reason }: SweepLine): string {
  const subject = target === null ? `container ${container}` : `${target} ${key ?? ''}`;
  const size = bytes === null ? '' : ` (${bytesText(bytes)})`;
  return printable(`${action.padEnd(6)}  ${subject}${size}: ${reason}`);
}

export const sweepCommand = archiveCommand({
  name: 'sweep',
  args: [],
  description: "Delete the objects that nothing has needed for the policy's keep time, as the "
    + 'agent does daily',
  options: [{ long: 'dry-run', description: 'Print the verdicts; mark and delete nothing' }],
  printsAdvice: true,
  run: (args, io) => withArchive(args, io, async (ctx) => {
    const isDryRun = args.flag('dry-run');
    const verdicts: SweepLine[] = [];
    let [objects, bytes] = [0, 0];
    const failures = await sweepNow(ctx, isDryRun, (line) => {
      io.out(textOf(line));
      if (args.flag('json')) verdicts.push(line);
      if (line.action === 'delete') [objects, bytes] = [objects + 1, bytes + (line.bytes ?? 0)];
    });
    io.out(`${isDryRun ? 'would delete' : 'deleted'} ${counted(objects, 'object')}, ${
      bytesText(bytes)}`);
    if (failures > 0) {
      io.err(`scoutfs: archive sweep: ${counted(failures, 'object')} had to stay because of the `
        + 'faults above; run it again when they are fixed');
    }
    io.result({ dry_run: isDryRun, objects, bytes, failures, verdicts });
    return failures === 0 ? 0 : 1;
    // JSON comes only at the end, which an interrupted run does not reach.
  }, args.flag('json') ? { logDeletion: deletionLog(io) } : {}),
});
