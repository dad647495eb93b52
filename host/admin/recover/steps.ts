/**
 * The steps of `scoutfs recover`, and what its plan says about the losses.
 *
 * Invariant: the volume reaches its mount point only after it was verified, and after the loss
 * report is durable. A continued recovery verifies it again, unless it is mounted there already.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { utcText } from '../../archiver.js';
import { timeText } from '../../env/clock.js';
import { mountOn } from '../../env/os/mount_table.js';
import { escapePath } from '../../env/os/path_bytes.js';
import { systemctl, unitProperty } from '../../env/os/systemd.js';
import { replaceFile } from '../../env/os/whole_file.js';
import type { Loss } from '../../tools/repair/losses.js';
import { counted } from '../../util/text.js';
import { exemptNote } from '../operations/loss_report.js';
import { installKitStep } from '../setup/from_kit.js';
import { planImages } from '../setup/images.js';
import type { Setup, Step } from '../setup/plan.js';
import { dumpStemOf } from '../setup/wanted_units.js';
import { mountUnitOf, retryUnitOf } from '../units.js';
import { overwrittenBy, situationText } from './decision.js';
import { advance, planFileSteps } from './file_steps.js';
import type { Journal } from './journal.js';
import { removeJournal, saveJournal } from './journal.js';
import { mountPrivately } from './private_mount.js';
import { mountOptionLines, publish } from './publish.js';
import { repairReportOf, repairReports } from './repair_losses.js';
import type { Request, Run } from './session.js';
import { isSingleHost, slotText } from './slots.js';
import { durationText } from './source.js';
import type { Survey } from './survey.js';
import { formatLines } from './volume_format.js';
import { checkUnchanged, createVolume, lossText, realLosses, saveLosses, setSlots, withoutExempt }
  from './volume_steps.js';

const EXAMPLE_LOSSES = 10;

export function reportPathOf({ configDir }: Setup, { startedMs }: Journal): string {
  const time = timeText({ sec: Math.floor(startedMs / 1000), nsec: 0 });
  return join(configDir, `recovery-${time.replace(/[-:]/g, '').replace(' ', 'T')}Z.txt`);
}

function listed(title: string, count: number, examples: readonly string[]): string[] {
  if (count === 0) return [];
  const more = count > examples.length ? [`and ${count - examples.length} more`] : [];
  return [title, ...[...examples, ...more].map((line) => `  ${line}`)];
}

function repairLossesOf({ repair, carried }: Survey): Loss[] {
  return [repair, carried].flatMap((each) => (each === null ? [] : realLosses(each)));
}

/** Whether the files of a dump get their blocks on the surviving data device. */
const keepsDumpedData = ({ route }: Journal): boolean =>
  route.volume === 'load' && route.situation === 'metadata_lost';

function unwantedLossesOf({ kit }: Request, found: Survey): Loss[] {
  const losses = repairLossesOf(found);
  return found.archive.isPolicyInForce ? withoutExempt(kit, losses) : losses;
}

/** @returns null unless the recovery gives up files whose rule makes no copies */
export function expectedExempt(s: Request, found: Survey): string | null {
  if (keepsDumpedData(found.journal)) return null;

  const count = overwrittenBy(found.journal.route).includes('meta') ? found.archive.exemptCount
    : repairLossesOf(found).length - unwantedLossesOf(s, found).length;
  return count === 0 ? null : exemptNote(count);
}

/** What the plan knows to be lost. The report has all files. */
export function expectedLosses(s: Request, found: Survey): string[] {
  const { journal, archive, carried, dump } = found;
  const { route: { situation }, head, at, answers } = journal;
  const time = utcText(head.timeMs);
  const lines: string[] = [];

  if (at !== null) {
    lines.push(`The volume gets the state of ${time}. Later changes stay on the targets.`);
  } else if (situation === 'both_lost' || situation === 'metadata_lost') {
    lines.push(`Changes after ${time}, the time of the last catalogue part${
      dump === null ? '' : ', unless the dump is newer'}.`);
  } else if (situation === 'behind' && answers.rollback !== 'keep-state') {
    lines.push(`The changes that the rollback has undone are known only up to ${time}.`);
  }

  // With a time, later parts can have the copies.
  if (at === null && (situation === 'both_lost' || situation === 'metadata_lost')) {
    const { count, examples } = archive.uncopied;
    lines.push(...listed(`The latest contents of ${counted(count, 'file')} without a copy:`, count,
      examples.map(escapePath)));
  }
  const fate = answers.keepsUnverified === true ? "stay, and may hold another file's data"
    : 'go to the quarantine';
  if (keepsDumpedData(journal) && archive.exemptCount > 0) {
    lines.push(`Possibly the data of ${counted(archive.exemptCount, 'file')} whose rule makes no `
      + `copies. Those in the dump ${fate}.`);
  }
  if (journal.olderDevice !== undefined) {
    lines.push(`Possibly the data of all files without a copy. They ${fate}.`);
  }

  const needsRules = ['both_lost', 'metadata_lost'].includes(situation) ||
    (situation === 'behind' && answers.rollback !== 'keep-state');
  if (needsRules && archive.unrecordedRules !== null) {
    const what = journal.route.files === 'rebuild' ? 'Any' : 'Later changes to';
    lines.push(`${what} quota rules, because ${archive.unrecordedRules}.`);
  }

  const losses = unwantedLossesOf(s, found);
  lines.push(...listed(`The repair reports ${counted(losses.length, 'loss', 'losses')}:`,
    losses.length, losses.slice(0, EXAMPLE_LOSSES).map(lossText)));

  if (journal.isRestarted && carried === null) {
    lines.push('If the unfinished recovery has run a repair, the files that it has not restored.');
  }
  if (journal.doubtsData) {
    lines.push('The data device seems to have wrong data. Files without a copy keep that.');
  }
  for (const name of archive.unreachable) lines.push(`Whatever only target ${name} has.`);
  return lines;
}

function volumeText(found: Survey): string {
  const { journal, journal: { route, meta, data }, archive, dump, choice } = found;
  const source = `Load the dump ${dump?.source ?? 'again'} onto ${meta}`;
  const title = {
    mkfs: `Format ${meta} for metadata and ${data} for data`,
    load: route.situation === 'both_lost' ? `${source} and ${data}, with all file data offline`
      : `${source}, and keep the file data on ${data}`,
    repair: route.situation === 'data_lost' ? `Repair ${meta} for the new data device ${data}`
      : `Repair the volume on ${meta} and ${data}`,
    keep: `Reserve the volume on ${meta} and ${data} for the recovery`,
  }[route.volume];

  const destroyed = overwrittenBy(route).flatMap((kind) => {
    const { path, contents } = found[kind];
    return contents.kind === 'foreign' ? `This DESTROYS ${contents.what} on ${path}` : [];
  });

  const isNew = route.volume === 'mkfs' || dump !== null;
  const format = isNew ? formatLines({ meta, data }, archive.volumeFormat, dump?.head) : [];
  const duration = isNew && route.situation === 'both_lost' ? [durationText(journal, archive)] : [];
  return [title, ...choice === null ? [] : [choice], ...duration, ...format, ...destroyed]
    .join('\n');
}

function publishText({ s, journal: { finalSlots } }: Run): string {
  const slots = `Quorum slots: ${finalSlots.map(slotText).join(' ')}`;
  const details = [slots, ...mountOptionLines(s)].join('\n');
  return isSingleHost(finalSlots)
    ? `Mount ${s.dir} through /etc/fstab, and start its services\n${details}`
    : `Unmount the volume, so that its hosts can mount it\n${details}`;
}

/**
 * A dead mount holds the mount point, a retry would take the devices, and the timer would dump the
 * unfinished volume. The last step starts them again, but only on a single host.
 */
async function stopServices({ s, journal }: Run): Promise<void> {
  const units = [retryUnitOf(s.dir), mountUnitOf(s.dir)];
  if (isSingleHost(journal.finalSlots)) units.push(`${dumpStemOf(journal.meta)}.timer`);

  for (const unit of s.hasSystemd ? units : []) {
    if (await unitProperty(unit, 'LoadState') === 'loaded') await systemctl('stop', unit);
  }
  if (mountOn(s.dir) !== null) await s.host.unmount(s.dir);
}

function beginJournal(run: Run, found: Survey): void {
  const { s, journal, report } = run;
  const given = s.args.value('repair-report');
  const losses = given === undefined ? null : fs.readFileSync(given);

  // The files that the earlier run's repair has lost may not have been restored yet.
  if (!journal.isRestarted) removeJournal(s);
  if (losses !== null) {
    replaceFile(repairReportOf(s, journal.startedMs, 'given'), losses, { withParents: true });
  }

  report.add('note', `Recovery of ${s.dir}, begun at ${utcText(journal.startedMs)}.`);
  report.add('note', `${situationText(journal)}.`);
  if (found.choice !== null) report.add('note', `${found.choice}.`);
  for (const line of expectedLosses(s, { ...found, repair: null })) {
    report.add('note', `Expected loss: ${line}`);
  }
  if (given !== undefined) report.add('loss', `an earlier repair lists its losses in ${given}`);
  if (journal.isRestarted) {
    report.add('loss', 'an unfinished recovery of this volume has its own report, on its host; '
      + 'get a file that it has not restored with "scoutfs archive restore PATH"');
    report.add('note', 'That recovery may have turned the sync log off.');
  }

  if (found.carried !== null) saveLosses(run, found.carried);
  saveJournal(s, journal);
}

async function prepareVolume(run: Run, found: Survey): Promise<void> {
  await stopServices(run);
  await checkUnchanged(run, [found.meta, found.data]);
  if (found.isResumed) run.saveJournal();
  else beginJournal(run, found);

  await createVolume(run, found.dump, found.archive);
  found.archive.plan?.close();
  advance(run, 'restore');
}

async function mountAgain(run: Run): Promise<void> {
  const { s, journal, mount } = run;
  await stopServices(run);
  if (journal.phase === 'publish') {
    await setSlots(run, [journal.slot]);
    advance(run, 'files');
  }
  saveJournal(s, journal);
  await mountPrivately(s, mount, journal, journal.slot);
}

/** @param omitted receives what a host without systemd does not get */
export function planSteps(run: Run, found: Survey, omitted: string[]): Step[] {
  const { s, journal, journal: { route, phase } } = run;
  const hasRepairs = route.volume === 'repair' || s.args.flag('repair-report') ||
    found.carried !== null ||
    ((found.isResumed || journal.isRestarted) && repairReports(s).length > 0);

  const privateSteps: Step[] = [
    { name: route.volume, text: volumeText(found), isDone: phase !== 'volume',
      run: () => prepareVolume(run, found) },
    { name: 'private_mount', text: 'Mount it where only root can reach it', isDone: false,
      run: () => mountAgain(run) },
    ...planFileSteps(run, hasRepairs),
  ];

  return [
    installKitStep(s, s.kit),
    ...phase === 'volume' ? planImages(s, journal) : [],
    ...privateSteps.map((step) => ({ ...step, isDone: step.isDone || found.isPublic })),
    { name: 'publish', text: publishText(run), isDone: false,
      run: async () => { omitted.push(...await publish(run)); } },
  ];
}
