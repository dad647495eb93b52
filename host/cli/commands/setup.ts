/**
 * `scoutfs setup`: from blank devices to a supervised single host. It plans all steps
 * (admin/setup/), prints them, and runs those that are not done.
 *
 * Exit status: 0 complete, 1 refused or failed, 3 no systemd, 4 a rebuild has reported problems.
 */
import * as fs from 'node:fs';
import { journalPathOf, readJournal } from '../../admin/recover/journal.js';
import { planArchive } from '../../admin/setup/archive.js';
import { checkMountPoint, planMount } from '../../admin/setup/mount.js';
import type { Setup, Step } from '../../admin/setup/plan.js';
import { checkOutside, futurePath, rebuildLogOf, refuse } from '../../admin/setup/plan.js';
import { TARGET_OPTIONS } from '../../admin/setup/policy.js';
import { DUMP_DIR, omittedServices, planServices } from '../../admin/setup/services.js';
import { apply, lockHost, printPlan } from '../../admin/setup/steps.js';
import { inspectArchive } from '../../admin/setup/summary.js';
import { chooseDevices, planVolume } from '../../admin/setup/volume.js';
import { WARNING } from '../../disk/advice.js';
import { readSafe } from '../../env/os/proc.js';
import { FSTAB, parseFstab } from '../../mount/fstab.js';
import { printable, shellWord } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from '../command.js';
import { UsageError } from '../command.js';
import { checkHost } from '../mounting/mount_volume.js';
import { checkPrintable, confirm, newSetup } from '../setup_session.js';

const NO_SYSTEMD_STATUS = 3;
const PROBLEMS_STATUS = 4;

const OPTIONS: readonly OptionSpec[] = [
  { long: 'meta', value: 'DEVICE', description: 'The metadata device' },
  { long: 'data', value: 'DEVICE', description: 'The data device' },
  { long: 'images', value: 'DIR', description: 'Reserve image files in DIR instead of devices' },
  { long: 'size', value: 'SIZE',
    description: 'Size of the data image (default: half of the space that the metadata leaves)' },
  { long: 'no-sync-log',
    description: 'Create the volume without the sync log, as upstream\'s kernel module requires' },
  { short: 't', long: 'target', value: 'LOCATION', description: 'Archive to a directory or to ' +
    'https://HOST/BUCKET[/PREFIX]; can be repeated, and can start with NAME=' },
  { long: 's3-keys', value: 'FILE', description: 'The access keys of the S3 targets' },
  { long: 'region', value: 'NAME', description: 'The region of the S3 targets' },
  { long: 'ca', value: 'FILE', description: 'The private CA certificate of the S3 targets' },
  { long: 'billed-egress',
    description: 'Verify S3 objects by checksum and 1% samples, instead of downloading all' },
  { long: 'encrypt', description: 'Create keys, and encrypt all targets' },
  { long: 'compress', description: 'Compress all targets' },
  { long: 'policy', value: 'FILE', description: 'Use this policy instead of --target' },
  { long: 'kit', value: 'FILE', description: 'Write the recovery kit here (default: in /root)' },
  { long: 'from-kit', value: 'FILE',
    description: 'Rebuild the files of a recovery kit\'s archive' },
  { long: 'drill', description: 'With --from-kit: make a trial, which never writes to a target' },
  { short: 'o', long: 'options', value: 'OPTIONS', description: 'Additional mount options' },
  { short: 'n', long: 'dry-run', description: 'Print the plan, and change nothing' },
  { short: 'y', long: 'yes', description: 'Do not ask for confirmation on a terminal' },
  { short: 'f', long: 'force',
    description: 'Format devices that contain data, other than a scoutfs volume' },
];

function checkUsage(args: Args): void {
  checkPrintable(args, ['MOUNT-POINT'], OPTIONS);
  for (const group of [['target', 'policy', 'from-kit'], ['kit', 'from-kit']]) {
    const [one, other] = group.filter((name) => args.flag(name));
    if (other !== undefined) throw new UsageError(`--${one} and --${other} exclude each other`);
  }
  for (const [needed, names] of [['target', TARGET_OPTIONS], ['from-kit', ['drill']]] as const) {
    const stray = args.flag(needed) ? undefined : names.find((name) => args.flag(name));
    if (stray !== undefined) throw new UsageError(`--${stray} needs --${needed}`);
  }
}

async function plan(s: Setup): Promise<{ steps: Step[]; omitted: string[]; fsid: bigint }> {
  const fstab = parseFstab(readSafe(FSTAB));
  const entry = fstab.find((e) => e.dir === s.dir);
  const devices = chooseDevices(s, fstab);
  const isMounted = await checkMountPoint(s, devices, entry !== undefined);
  for (const path of [s.configDir, DUMP_DIR]) checkOutside(s, 'the directory', path);
  const volume = await planVolume(s, devices, fstab);
  const mount = await planMount(s, volume, entry, isMounted);
  const { beforeVolume, afterMount } = await planArchive(s, volume, isMounted);
  return { omitted: omittedServices(s, volume), fsid: volume.fsid, steps:
    [...beforeVolume, ...volume.steps, ...mount, ...afterMount, ...await planServices(s, volume)] };
}

async function run(args: Args, io: CommandIo, commands: readonly CommandSpec[]): Promise<number> {
  checkUsage(args);
  checkHost();
  const [dir, isDry] = [futurePath(args.positional(0)), args.flag('dry-run')];
  const warnings: string[] = [];
  const s = newSetup(args, io, commands, dir, warnings);
  if (!isDry) {
    // Users must be able to reach the mount point. Secrets get explicit modes.
    process.umask(0o022);
    lockHost();
  }
  if (readJournal(s) !== null) {
    refuse(`the recovery of ${dir} is unfinished: run "scoutfs recover" again, or if you have `
      + `given it up, delete ${journalPathOf(s)}`);
  }

  const { steps, omitted, fsid } = await plan(s);
  const due = steps.filter(({ isDone }) => !isDone);
  printPlan(s, steps);
  for (const text of warnings) io.err(WARNING + printable(text));
  const printedNr = warnings.length;
  if (!isDry && due.length > 0) {
    await confirm(args, io);
    await apply(s, due, 'run setup again to continue');
  }
  const notArchived = isDry ? null : await inspectArchive(s);
  for (const text of warnings.slice(printedNr)) io.err(WARNING + printable(text));
  if (notArchived !== null) warnings.push(notArchived);
  const notes = isDry ? [] : [...new Set(s.notes)];
  const ready = !s.hasSystemd ? `${dir} is mounted.`
    : `${dir} is ready. To see its archive: scoutfs archive status -p ${shellWord(dir)}`;
  io.out(`\n${isDry ? 'Dry run: nothing was changed.' : notArchived ?? ready}`);
  for (const note of notes) io.out(note);
  if (omitted.length > 0) {
    io.err([`${WARNING}systemd is not running, so setup does not do the following:`, ...omitted]
      .join('\n  '));
  }
  const log = rebuildLogOf(s, fsid);
  const hasProblems = !isDry && fs.existsSync(log);
  if (hasProblems) {
    const text = `the rebuild has reported problems, so files may be missing: read ${log}, and `
      + 'delete it to end this warning';
    warnings.push(text);
    io.err(WARNING + text);
  }
  io.result({ mount_point: dir, config_dir: s.configDir, dry_run: isDry, omitted, warnings, notes,
    steps: steps.map(({ name, text, isDone }) => ({ name, text, was_done: isDone })) });
  return hasProblems ? PROBLEMS_STATUS : isDry || s.hasSystemd ? 0 : NO_SYSTEMD_STATUS;
}

/** @param commands returns all commands, some of which this one runs */
export function setupCommand(commands: () => readonly CommandSpec[]): CommandSpec {
  return {
    name: 'setup',
    group: 'Setup',
    args: ['MOUNT-POINT'],
    description: 'Set up a single host: volume, mount, archive, dumps and recovery kit',
    options: OPTIONS,
    examples: [
      ['Set up a volume on image files that archives to a directory',
        'scoutfs setup --images /srv/scoutfs --target /backup/near /mnt/archive'],
      ['Use two devices and an encrypted bucket', 'scoutfs setup --meta /dev/sdb --data /dev/sdc ' +
        '--target https://s3.example.org/bucket --s3-keys s3.keys --encrypt /mnt/archive'],
      ['Bring the files back on a blank host',
        'scoutfs setup --from-kit archive.kit --images /srv/scoutfs /mnt/archive'],
    ],
    json: true,
    usageStatus: 2,
    run: (args, io) => run(args, io, commands()),
  };
}
