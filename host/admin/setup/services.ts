/**
 * The services of `scoutfs setup`: mount retry, supervisor, shutdown, archive agent, metadata
 * dumps, scrub and health check. wanted_units.ts defines when each unit is in order.
 *
 * Invariant: a step is done only on evidence. The agent has reported to its mount, and the first
 * dump is made by the unit that the timer starts, with that unit's environment.
 */
import * as fs from 'node:fs';
import { resolve } from 'node:path';
import { STATE, State, StateFiles, awaitsTakeover, openMountedVolume } from '../../archiver.js';
import { namesSafe } from '../../env/os/proc.js';
import { realSystem } from '../../env/os/system_files.js';
import { systemctl, unitProperty } from '../../env/os/systemd.js';
import { createFile } from '../../env/os/whole_file.js';
import { FSTAB, parseFstab } from '../../mount/fstab.js';
import { asScoutfsError } from '../../observe/errors.js';
import { shellWord } from '../../util/text.js';
import { DumpSchedule, periodSecOf } from '../dump_schedule.js';
import { isOverdue, lastRun, readSetupRecord, writeSetupRecord } from '../health_records.js';
import { startShutdownUnit } from '../shutdown_guard.js';
import { SHUTDOWN_UNIT, agentReportAt, mountUnitOf } from '../units.js';
import { planNotify } from './notify.js';
import type { Setup, Step } from './plan.js';
import { refuse } from './plan.js';
import { isDegraded } from './summary.js';
import type { VolumePlan } from './volume.js';
import type { VolumeUnits, WantedUnit } from './wanted_units.js';
import { NOT_UPLOADED_STATUS, dropInOf, dumpStemOf, readUnits } from './wanted_units.js';

/** As in scoutfs-dump@.service. */
export const DUMP_DIR = '/var/lib/scoutfs/dumps';
const DUMPS_KEPT = 24;
const DUMP_OPTIONS = `--keep=${DUMPS_KEPT} --upload`;
const DUMP_TEXT = `Dump the metadata to ${DUMP_DIR} and the targets`;
const AGENT_WAIT_MS = 60_000;
const POLL_MS = 200;

function unitFailed(unit: string, what: string): never {
  return refuse(`${what}; the cause is in "journalctl -e -u ${shellWord(unit)}"`);
}

export async function unitCommand(verb: string, unit: string): Promise<void> {
  await systemctl(verb, unit).catch((e: unknown) => unitFailed(unit, asScoutfsError(e).message));
}

async function unitsOf({ dir }: Setup, v: VolumePlan): Promise<VolumeUnits> {
  return await readUnits(dir, v.meta) ??
    refuse('systemd does not report the state of the units: check "systemctl status"');
}

async function activate(s: Setup, { unit, verbs }: WantedUnit): Promise<void> {
  // An upgrade with npm installs no new units.
  if (await unitProperty(unit, 'LoadState') === 'not-found') {
    s.host.installHelpers();
    await systemctl('daemon-reload');
  }

  if (unit === SHUTDOWN_UNIT) await startShutdownUnit();
  else for (const verb of verbs) await unitCommand(verb, unit);
}

function unitSteps(s: Setup, wanted: WantedUnit): Step[] {
  const { name, unit, action, lack, isDone, isMasked } = wanted;
  if (isMasked) {
    s.warn(`${unit} is masked, so ${lack}`);
    return [];
  }

  return [{ name, text: `${action} (${unit})`, isDone, run: () => activate(s, wanted) }];
}

async function checkRecovered(dir: string): Promise<void> {
  if ((await agentReportAt(dir))?.running === true) return;
  await using volume = await openMountedVolume(dir);
  await using files = await StateFiles.open(volume);
  if (!await awaitsTakeover(volume, files)) return;
  refuse(`${dir} was rebuilt, loaded or repaired: complete its recovery, such as the restore of `
    + `lost files, and run "scoutfs archive takeover -p ${shellWord(dir)}"`);
}

async function agentStep(s: Setup, v: VolumePlan, agent: WantedUnit): Promise<Step> {
  const { dir, io: { env: { clock } } } = s;
  const { name, unit, action } = agent;
  const isRunning = async (): Promise<boolean> => (await agentReportAt(dir))?.running === true &&
    (await unitsOf(s, v)).wanted.agent.isDone;
  return { name, text: `${action} (${unit})`, isDone: await isRunning(),
    run: async () => {
      await checkRecovered(dir);
      await activate(s, agent);
      for (const endMs = clock.monotonicMs() + AGENT_WAIT_MS; !await isRunning();) {
        if (clock.monotonicMs() > endMs) unitFailed(unit, 'the archive agent does not run');
        await clock.sleep(POLL_MS);
      }
    } };
}

/** Called if the first dump has not reached all targets. @returns whether to continue */
type OnNotUploaded = () => Promise<boolean> | boolean;

/** The dump units are named after the metadata device. The administrator's drop-ins follow it. */
export async function renameDumpUnits(oldMeta: string, meta: string): Promise<void> {
  for (const type of ['service', 'timer']) {
    const dirOf = (device: string): string => `/etc/systemd/system/${dumpStemOf(device)}.${type}.d`;
    if (!fs.existsSync(dirOf(oldMeta))) continue;
    fs.cpSync(dirOf(oldMeta), dirOf(meta), { recursive: true, force: false });
  }
  await systemctl('disable', '--now', `${dumpStemOf(oldMeta)}.timer`);
}

function hasRecentDump({ io }: Setup, v: VolumePlan): boolean {
  const fsid = v.fsid.toString(16);
  const last = lastRun(realSystem, 'dump', fsid);
  const periodSec = periodSecOf(new DumpSchedule(fsid).lastRun());
  return last !== null && !isOverdue('dump', last.sec, io.env.clock.now().sec, periodSec) &&
    namesSafe(DUMP_DIR).some((name) => name.startsWith(`${fsid}-`));
}

function dumpSteps(s: Setup, v: VolumePlan, units: VolumeUnits, onNotUploaded: OnNotUploaded):
Step[] {
  const { timer } = units.wanted;
  if (timer.isMasked) return unitSteps(s, timer);

  const service = `${dumpStemOf(v.meta)}.service`;
  const dropIn = dropInOf(service);
  // The timer is enabled last, after the first dump has ended.
  const isDone = timer.isDone && fs.existsSync(dropIn) && !units.dumpService.hasFailed &&
    hasRecentDump(s, v);
  return [
    { name: 'dump', text: `${DUMP_TEXT}\nThe options go to ${dropIn}`, isDone,
      run: async () => {
        // A `nofail` mount is not ordered before remote-fs.target.
        const text = `[Unit]\nAfter=${mountUnitOf(s.dir)}\n\n`
          + `[Service]\nEnvironment="SCOUTFS_DUMP_OPTIONS=${DUMP_OPTIONS}"\n`;
        if (!fs.existsSync(dropIn)) createFile(dropIn, text, { mode: 0o644 });
        await systemctl('daemon-reload');
        new DumpSchedule(v.fsid.toString(16)).makeDue();
        await unitCommand('start', service).catch(async (e: unknown) => {
          // A failing target must not prevent the local dumps, or those on other targets.
          await activate(s, timer);
          const status = Number(await unitProperty(service, 'ExecMainStatus'));
          if (status !== NOT_UPLOADED_STATUS || !await onNotUploaded()) throw e;
          s.warn(`the dump is not on all targets; see "journalctl -e -u ${shellWord(service)}"`);
        });
      } },
    ...unitSteps(s, timer),
  ];
}

async function dumpOnce(s: Setup, v: VolumePlan, onNotUploaded: OnNotUploaded): Promise<void> {
  // There is no step for the agent, but the summary tells the administrator to start one.
  await checkRecovered(s.dir);
  fs.mkdirSync(DUMP_DIR, { recursive: true, mode: 0o700 });
  const status = await s.host.dumpOnline(v.meta, DUMP_DIR, DUMPS_KEPT);
  const isUsable = status === 0 || (status === NOT_UPLOADED_STATUS && await onNotUploaded());
  if (!isUsable) refuse('the dump has the problem that is reported above');
}

/** Whether an earlier run has started this host's services, and was not undone. */
export function isSetUp({ dir }: Setup): boolean {
  return readSetupRecord(realSystem, dir) !== null &&
    parseFstab(realSystem.read(FSTAB)).some((entry) => entry.dir === dir);
}

function recordStep(s: Setup, v: VolumePlan): Step {
  const { dir, io } = s;
  const fsid = v.fsid.toString(16);
  return { name: 'health_records', text: 'Record the times of dumps, scrubs and drills for doctor',
    isDone: isSetUp(s) && readSetupRecord(realSystem, dir)?.fsid === fsid,
    run: async () => {
      await using volume = await openMountedVolume(dir);
      await using state = await State.open(volume);
      const archiveId = (await state.get(STATE.id))?.id ?? '';

      writeSetupRecord(dir, { sec: io.env.clock.now().sec, fsid, archiveId });
    } };
}

/** By default, one surviving target is enough for the dump. The summary names the others. */
export async function planServices(s: Setup, v: VolumePlan,
  onNotUploaded: OnNotUploaded = () => isDegraded(s)): Promise<Step[]> {
  if (!s.hasSystemd) {
    const dump = { name: 'dump', text: DUMP_TEXT, isDone: false,
      run: () => dumpOnce(s, v, onNotUploaded) };
    return [recordStep(s, v), ...planNotify(s, false), dump];
  }

  const units = await unitsOf(s, v);
  const { wanted } = units;
  return [
    ...unitSteps(s, wanted.supervisor), ...unitSteps(s, wanted.shutdown),
    ...unitSteps(s, wanted.mount_retry),
    await agentStep(s, v, wanted.agent), recordStep(s, v),
    // A dump that fails must not leave the host unmonitored.
    ...unitSteps(s, wanted.scrub_timer), ...unitSteps(s, wanted.doctor_timer),
    ...planNotify(s, wanted.doctor_timer.isMasked), ...dumpSteps(s, v, units, onNotUploaded),
  ];
}

/** What the administrator has to arrange on a host without systemd. */
export function omittedServices({ args, dir, hasSystemd }: Setup, v: VolumePlan): string[] {
  const program = args.value('notify');
  return hasSystemd ? [] : [
    `Mount at boot and after a crash: mount ${shellWord(dir)}`,
    `Keep the archive agent running: scoutfs archive run -p ${shellWord(dir)}`,
    `Dump hourly: scoutfs dump-metadata --online --keep=24 --upload --if-due ${
      shellWord(v.meta)} ${DUMP_DIR}`,
    `Scrub weekly: scoutfs scrub ${shellWord(dir)}`,
    `Check the health every five minutes: scoutfs doctor --quiet --notify ${
      program === undefined ? 'PROGRAM' : shellWord(resolve(program))}`,
  ];
}
