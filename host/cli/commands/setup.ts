/**
 * `scoutfs setup`: from blank devices to a supervised single host. It plans all steps
 * (admin/setup/), prints them, and runs those that are not done.
 *
 * Exit status: 0 complete, 1 refused or failed, 3 no systemd, 4 a rebuild has reported problems.
 */
import { hash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { isatty } from 'node:tty';
import { planArchive } from '../../admin/setup/archive.js';
import { checkMountPoint, planMount } from '../../admin/setup/mount.js';
import type { CommandCall, CommandOutput, Setup, Step } from '../../admin/setup/plan.js';
import { CONFLICT, checkOutside, futurePath, rebuildLogOf, refuse }
  from '../../admin/setup/plan.js';
import { TARGET_OPTIONS } from '../../admin/setup/policy.js';
import { DUMP_DIR, omittedServices, planServices } from '../../admin/setup/services.js';
import { inspectArchive } from '../../admin/setup/summary.js';
import { chooseDevices, planVolume } from '../../admin/setup/volume.js';
import { WARNING } from '../../disk/advice.js';
import { takeDevice } from '../../env/device/locks.js';
import { readSafe } from '../../env/os/proc.js';
import { makePublicDir, runRoot } from '../../env/os/rundir.js';
import { FSTAB, parseFstab } from '../../mount/fstab.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { printable, shellWord } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from '../command.js';
import { UsageError, withSubcommands } from '../command.js';
import { checkHost } from '../mounting/mount_volume.js';
import { isUnderSystemd } from '../mounting/supervision.js';
import { parseSize } from '../values.js';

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
  const words = [['MOUNT-POINT', args.positional(0)], ...OPTIONS.flatMap(({ long, value }) =>
    (value === undefined ? [] : args.values(long).map((text) => [`--${long}`, text])))];
  for (const [name, text = ''] of words) {
    if (/^$|[\p{Cc}\p{Cs}]/u.test(text)) throw new UsageError(`${name} must be printable text`);
  }
  for (const group of [['target', 'policy', 'from-kit'], ['kit', 'from-kit']]) {
    const [one, other] = group.filter((name) => args.flag(name));
    if (other !== undefined) throw new UsageError(`--${one} and --${other} exclude each other`);
  }
  for (const [needed, names] of [['target', TARGET_OPTIONS], ['from-kit', ['drill']]] as const) {
    const stray = args.flag(needed) ? undefined : names.find((name) => args.flag(name));
    if (stray !== undefined) throw new UsageError(`--${stray} needs --${needed}`);
  }
}

/** A hash keeps /mnt/a-b and /mnt/a/b apart. */
function configDirOf(dir: string): string {
  const suffix = /[^\w./]/.test(dir) ? `-${hash('sha256', dir).slice(0, 6)}` : '';
  return join('/etc/scoutfs', dir.slice(1).replace(/[^\w.]/g, '-') + suffix);
}

/** Until this process exits. */
function lockHost(): void {
  makePublicDir(runRoot());
  if (takeDevice(fs.openSync(join(runRoot(), '.setup'), 'w', 0o600), true)) return;
  throw errnoError('EBUSY', 'another setup is running on this host: wait until it has ended');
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

const linesOf = (step: Step): string[] => step.text.split('\n').map(printable);

function printPlan({ io, dir }: Setup, steps: readonly Step[]): void {
  io.out(`Plan for ${printable(dir)}:`);
  let nr = 0;
  for (const step of steps) {
    const [title, ...details] = linesOf(step);
    io.out(`${(step.isDone ? 'done' : `${++nr}.`).padStart(5)} ${title}`);
    if (!step.isDone) for (const line of details) io.out(`        ${line}`);
  }
}

async function confirm(args: Args, io: CommandIo): Promise<void> {
  if (args.flag('yes') || io.json || !isatty(0) || !isatty(1)) return;
  io.write('Continue? [y/N] ');
  const input = createInterface({ input: process.stdin });
  const answer = await input[Symbol.asyncIterator]().next();
  input.close();
  if (answer.done === true || !/^y(es)?$/i.test(answer.value.trim())) {
    refuse('cancelled; nothing was changed');
  }
}

async function apply(s: Setup, steps: readonly Step[]): Promise<void> {
  for (const [i, step] of steps.entries()) {
    s.io.out(`[${i + 1}/${steps.length}] ${linesOf(step)[0]}`);
    try {
      await step.run();
    } catch (e) {
      const { code, errno, message } = asScoutfsError(e);
      const next = code === CONFLICT ? '' : '; then run setup again to continue';
      throw errnoError(errno, `step ${i + 1}: ${message}${next}`);
    }
  }
}

/** Collects the command's standard output instead of printing it. */
async function runCommand(commands: readonly CommandSpec[],
  { name, positional, options }: CommandCall, io: CommandIo): Promise<CommandOutput> {
  const spec = withSubcommands(commands).find((c) => c.name === name) as CommandSpec;
  const values = (long: string): string[] => [options[long]].filter((v) => typeof v === 'string');
  const lines: string[] = [];
  let result: unknown;
  const status = await spec.run({
    positional: (i) => positional[i] ?? '', optional: (i) => positional[i], rest: () => positional,
    flag: (long) => (options[long] ?? false) !== false, value: (long) => values(long)[0], values,
  }, { ...io, json: false, write: () => undefined,
    out: (line) => { lines.push(line); }, result: (value) => { result = value; } });
  return { status, result, lines };
}

async function run(args: Args, io: CommandIo, commands: readonly CommandSpec[]): Promise<number> {
  checkUsage(args);
  checkHost();
  const [dir, isDry] = [futurePath(args.positional(0)), args.flag('dry-run')];
  const warnings: string[] = [];
  const s: Setup = { args, io, dir, configDir: configDirOf(dir), notes: [],
    hasSystemd: isUnderSystemd(), parseSize,
    runCommand: (command, stepIo) => runCommand(commands, command, { ...io, ...stepIo }),
    warn: (text) => { if (!warnings.includes(text)) warnings.push(text); } };
  if (!isDry) {
    // Users must be able to reach the mount point. Secrets get explicit modes.
    process.umask(0o022);
    lockHost();
  }
  const { steps, omitted, fsid } = await plan(s);
  const due = steps.filter(({ isDone }) => !isDone);
  printPlan(s, steps);
  for (const text of warnings) io.err(WARNING + printable(text));
  const printedNr = warnings.length;
  if (!isDry && due.length > 0) {
    await confirm(args, io);
    await apply(s, due);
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
