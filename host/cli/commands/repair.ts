/**
 * `scoutfs repair`: makes a damaged, unmounted volume consistent, and reports every loss.
 *
 * The report is printed before the first write, so that an interruption cannot lose it. With
 * `--json` the result comes last, and the losses also go to standard error beforehand.
 */
import { existsSync } from 'node:fs';
import { inodeText, lossLine } from '../../admin/loss_lines.js';
import { readOnlyDevice } from '../../disk/read_only.js';
import { LOSSES, repairVolume } from '../../tools/repair.js';
import type { RepairOptions, RepairReport } from '../../tools/repair.js';
import type { Device } from '../../env/device.js';
import { nextData } from '../../env/device/holes.js';
import { deviceId } from '../../env/device/writers.js';
import { removeFile } from '../../env/os/whole_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { counted, printable } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { flushOutput, setCrashExit } from '../crash.js';
import { withNewImages } from '../../tools/dump/file.js';
import { toolProgress } from '../progress.js';
import { parseSize, parseSlots } from '../values.js';
import { forChange, forReadingAlone, withDevice, withPair } from '../../tools/with_devices.js';
import { findingLine } from './check.js';

const CANNOT_RUN_STATUS = 2;
const STATUS: Record<RepairReport['status'], number> =
  { 'consistent': 0, 'repaired': 1, 'repaired-with-loss': 3, 'not-repaired': 4 };
const AFTER_FIRST_WRITE =
  { name: 'repair', status: STATUS['not-repaired'], advice: 'run the repair again' };

function planLines({ damage, losses, recovered, notes }: RepairReport): string[] {
  const counts = Object.entries(LOSSES).flatMap(([kind, meaning]) => {
    const n = losses.filter((loss) => loss.kind === kind).length;
    return n === 0 ? [] : [`  ${String(n).padStart(10)} ${kind}: ${meaning}`];
  });
  return [
    ...damage.map(findingLine),
    ...recovered.map((r) => `recovered: ${inodeText(r)}`),
    ...losses.map(lossLine),
    ...recovered.length === 0 ? [] : [`${counted(recovered.length, 'inode is', 'inodes are')} `
      + 'recovered from older copies or from the intact sectors of bad blocks.'],
    ...counts.length === 0 ? [] : ['Losses:', ...counts],
    ...notes.map(printable),
  ];
}

/** Options that change the plan. They are of no use once the repair has run. */
function optionLines({ losses }: RepairReport): string[] {
  return [
    ...losses.some((l) => l.restricted !== undefined)
      ? ['To keep the last known owners and modes, repair with --keep-permissions.'] : [],
    ...losses.some((l) => l.kind === 'unverified' && l.newPath !== undefined)
      ? ['To leave unverified files in place, repair with --keep-unverified.'] : [],
  ];
}

function jsonOf({ status, damage, losses, recovered, notes, reason }: RepairReport): object {
  return { status, damage, losses, recovered, notes, ...reason !== undefined && { reason } };
}

function verdict({ status, reason = '' }: RepairReport, isDryRun: boolean, output?: string):
    string {
  if (status === 'not-repaired') return `The volume was not repaired: ${printable(reason)}`;
  const loss = status === 'repaired' ? 'without loss' : 'with the losses above';
  const where = output === undefined || isDryRun ? '' : ` Its metadata device is now ${output}.`;
  if (status === 'consistent') return `The volume is consistent.${where}`;
  return isDryRun ? `The volume can be repaired ${loss}. Nothing was written.`
    : `The volume was repaired ${loss}.${where}`;
}

/** Runs a repair with the output device. An image file is created, and kept only on success. */
function withOutput(io: CommandIo, path: string, sizeBytes: number, isDryRun: boolean,
  repair: (output: Device) => Promise<RepairReport>): Promise<RepairReport> {
  const open = (): Promise<RepairReport> =>
    withDevice(io.env, (isDryRun ? forReadingAlone : forChange)(path), repair);
  if (existsSync(path) || path.startsWith('/dev/') && !path.startsWith('/dev/shm/')) return open();
  if (isDryRun) return repair(readOnlyDevice(path, sizeBytes, (_, buf) => { buf.fill(0); }));
  return withNewImages([[path, sizeBytes]], async () => {
    const report = await open();
    if (report.status === 'not-repaired') removeFile(path);
    return report;
  });
}

function isWriteProtected(io: CommandIo, path: string): Promise<boolean> {
  return withDevice(io.env, forChange(path), () => Promise.resolve(false))
    .catch((e: unknown) => ['EROFS', 'EACCES', 'EPERM'].includes(asScoutfsError(e).errno));
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const [metaPath, dataPath] = [args.positional(0), args.positional(1)];
  const output = args.value('output');
  const [dryRun, slots] = [args.flag('dry-run'), args.values('quorum-slot')];
  const [dataOverwrittenBytes, dataTruncatedBytes] = ['data-overwritten', 'data-truncated']
    .map((long) => args.values(long).map(parseSize).at(-1));
  if (output !== undefined && [metaPath, dataPath].map(deviceId).includes(deviceId(output) ?? '')) {
    throw new UsageError('--output must be a third device; omit it to repair in place');
  }
  const progress = toolProgress(io);
  const state = { shown: null as RepairReport | null, isWriting: false };
  const opts: RepairOptions = {
    dryRun, force: args.flag('force'), isCrashed: args.flag('crashed'),
    isAllArchived: args.flag('assume-archived'), keepsUnverified: args.flag('keep-unverified'),
    dataOverwrittenBytes, dataTruncatedBytes, keepsSuper: args.flag('keep-super'),
    acceptsData: args.flag('accept-data'), discardsSyncLog: args.flag('discard-sync-log'),
    replaysSyncLog: args.flag('replay-sync-log'),
    rollback: args.flag('accept-rollback') ? 'accept' : undefined,
    nextFileData: (offset) => nextData(dataPath, offset),
    onWrite: () => {
      state.isWriting = true;
      setCrashExit(AFTER_FIRST_WRITE);
    },
    keepsPermissions: args.flag('keep-permissions'),
    slots: slots.length > 0 ? parseSlots(slots) : undefined,
    nextData: (offset) => nextData(metaPath, offset), random: io.env.random, clock: io.env.clock,
    onProgress: (step, done, total) => { progress.update(step, done, total); },
    onWarning: (text) => { io.err(`warning: ${text}`); },
    onPlan: async (report) => {
      progress.stop();
      state.shown = report;
      for (const line of planLines(report)) io.out(line);
      if (dryRun) for (const line of optionLines(report)) io.out(line);
      if (io.json && !dryRun) for (const loss of report.losses) io.err(lossLine(loss));
      // A refusal follows, and its JSON object has only the message.
      const isRefused = io.json && report.status === 'not-repaired';
      if (isRefused) for (const f of report.damage) io.err(findingLine(f));
      await flushOutput();
    },
  };
  try {
    const onlyReadsData =
      dryRun || (args.flag('discard-sync-log') && await isWriteProtected(io, dataPath));
    const report = await withPair(io.env,
      (dryRun || output !== undefined ? forReadingAlone : forChange)(metaPath),
      (onlyReadsData ? forReadingAlone : forChange)(dataPath), (meta, data) =>
        (output === undefined ? repairVolume(meta, data, opts)
          : withOutput(io, output, meta.sizeBytes, dryRun,
            (dev) => repairVolume(meta, data, { ...opts, output: dev }))));
    progress.stop();
    if (state.shown === null) for (const f of report.damage) io.out(findingLine(f));
    io.out(verdict(report, dryRun, output));
    io.result({ ...jsonOf(report), dryRun });
    return STATUS[report.status];
  } catch (e) {
    if (!state.isWriting) throw e;
    const { message } = asScoutfsError(e);
    io.err(`scoutfs: repair: ${message}; ${AFTER_FIRST_WRITE.advice}`);
    const shown = state.shown && jsonOf(state.shown);
    io.result({ ...shown, status: 'not-repaired', reason: message, dryRun });
    return AFTER_FIRST_WRITE.status;
  } finally {
    progress.stop();
  }
}

export const repairCommand: CommandSpec = {
  name: 'repair',
  group: 'Backup and repair',
  args: ['META-DEVICE', 'DATA-DEVICE'],
  description: 'Repair the metadata of an unmounted filesystem and report every loss',
  options: [
    { short: 'n', long: 'dry-run', description: 'Only report; write nothing' },
    { short: 'o', long: 'output', value: 'NEW-META',
      description: 'Write the repaired metadata to another device or a new image file' },
    { short: 'f', long: 'force', description: 'Overwrite existing contents of NEW-META' },
    { long: 'crashed', description: 'All hosts that had it mounted have since crashed or been ' +
      'powered off' },
    { long: 'assume-archived', description: 'Another archive agent has a copy of every file: ' +
      'make files with lost data offline instead of removing them' },
    { long: 'keep-unverified', description: 'Leave files in place whose data blocks may have ' +
      'been reallocated, although they may show another file\'s data' },
    { long: 'keep-permissions', description: 'Leave owners, modes and ACLs that may be outdated, ' +
      'although they may grant more access than before' },
    { long: 'data-overwritten', value: 'SIZE',
      description: 'DATA-DEVICE is the right device, and its first SIZE bytes were overwritten' },
    { long: 'data-truncated', value: 'SIZE',
      description: 'DATA-DEVICE is the right device, and its data after SIZE bytes is lost' },
    { long: 'accept-data', description: 'Continue although samples of file data look erased or ' +
      'foreign' },
    { long: 'accept-rollback', description: 'Allow mounts after a rollback of only one device, ' +
      'although files may show other files\' data' },
    { long: 'keep-super', description: 'Keep the state that the super block describes, although ' +
      'the devices show a newer or a former one' },
    { long: 'discard-sync-log', description: 'Discard the sync log records that cannot be ' +
      'replayed, and lose their fsynced changes' },
    { long: 'replay-sync-log', description: 'Write the file data in the sync log of a copied or ' +
      'outdated META-DEVICE, although it may overwrite newer data' },
    { short: 'Q', long: 'quorum-slot', value: 'NR,ADDR,PORT',
      description: 'Configure a quorum slot; replaces all slots, if they are lost or outdated' },
  ],
  abbreviations: Object.fromEntries(['ac', 'acc', 'acce', 'accep', 'accept', 'accept-']
    .map((prefix) => [prefix, 'accept-data'])),
  json: true,
  usageStatus: CANNOT_RUN_STATUS,
  failureStatus: CANNOT_RUN_STATUS,
  run,
};
