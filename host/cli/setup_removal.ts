/**
 * The dialogue of `scoutfs setup --remove`, and of a setup that finds an earlier volume's keys.
 */
import { planLeftovers } from '../admin/setup/leftovers.js';
import type { Setup, Step } from '../admin/setup/plan.js';
import { planRemoval } from '../admin/setup/remove.js';
import { apply, printPlan } from '../admin/setup/steps.js';
import { WARNING } from '../disk/advice.js';
import { printable } from '../util/text.js';
import type { CommandIo } from './command.js';
import { confirm } from './questions.js';

const DRY_RUN_TEXT = 'Dry run: nothing was changed.';

async function carryOut(s: Setup, io: CommandIo, steps: readonly Step[],
  warnings: readonly string[]): Promise<void> {
  printPlan(s, steps);
  for (const text of warnings) io.err(WARNING + printable(text));
  if (s.args.flag('dry-run')) return;

  const printedNr = warnings.length;
  await confirm(s.args, io);
  await apply(s, steps.filter(({ isDone }) => !isDone), 'run the command again to continue');
  for (const text of warnings.slice(printedNr)) io.err(WARNING + printable(text));
}

function report(s: Setup, io: CommandIo, steps: readonly Step[], warnings: readonly string[],
  notes: readonly string[]): void {
  for (const note of notes) io.out(printable(note));

  io.result({ mount_point: s.dir, config_dir: s.configDir, dry_run: s.args.flag('dry-run'),
    omitted: [], warnings, notes,
    steps: steps.map(({ name, text, isDone }) => ({ name, text, was_done: isDone })) });
}

/** @returns the exit status */
export async function removeSetup(s: Setup, io: CommandIo, warnings: readonly string[]):
Promise<number> {
  const removal = await planRemoval(s);
  const { steps } = removal;
  const isDry = s.args.flag('dry-run');

  if (steps.length === 0) {
    io.out(`${printable(s.dir)} is not set up on this host: nothing to do.`);
  } else {
    await carryOut(s, io, steps, warnings);
    io.out(`\n${isDry ? DRY_RUN_TEXT : `The setup of ${printable(s.dir)} is removed.`}`);
  }

  report(s, io, steps, warnings, isDry ? s.notes : [...removal.notes(), ...s.notes]);
  return 0;
}

/** @returns whether there were any; a dry run then cannot plan any further */
export async function setLeftoversAside(s: Setup, io: CommandIo, warnings: readonly string[]):
Promise<boolean> {
  const steps = await planLeftovers(s);
  if (steps.length === 0) return false;

  io.out('An earlier volume has left its keys or its policy. The new volume gets its own.');
  await carryOut(s, io, steps, []);
  io.out('');

  if (s.args.flag('dry-run')) {
    report(s, io, steps, warnings, [`${DRY_RUN_TEXT} The new volume's plan follows these steps.`]);
  }
  return true;
}
