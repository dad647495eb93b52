/**
 * The services of `scoutfs setup`: mount retry, supervisor, archive agent and metadata dumps.
 *
 * Invariant: a step is done only on evidence. The agent has reported to its mount, and the first
 * dump is made by the unit that the timer starts, with that unit's environment.
 */
import * as fs from 'node:fs';
import { StateFiles, awaitsTakeover, openMountedVolume } from '../../archiver.js';
import { namesSafe } from '../../env/os/proc.js';
import { systemctl, unitNameOf, unitProperty } from '../../env/os/systemd.js';
import { asScoutfsError } from '../../observe/errors.js';
import { shellWord } from '../../util/text.js';
import { agentReportAt, agentUnitOf, mountUnitOf, retryUnitOf, supervisorUnitOf }
  from '../units.js';
import type { Setup, Step } from './plan.js';
import { call, createFile, refuse } from './plan.js';
import { isDegraded } from './summary.js';
import type { VolumePlan } from './volume.js';

/** As in scoutfs-dump@.service. */
export const DUMP_DIR = '/var/lib/scoutfs/dumps';
const DUMPS_KEPT = '24';
const DUMP_OPTIONS = `--keep=${DUMPS_KEPT} --upload`;
const DUMP_TEXT = `Dump the metadata to ${DUMP_DIR} and the targets`;
/** The exit status of `dump-metadata` if only an upload has failed. */
const NOT_UPLOADED_STATUS = 3;
const AGENT_WAIT_MS = 60_000;
const POLL_MS = 200;

function unitFailed(unit: string, what: string): never {
  return refuse(`${what}; the cause is in "journalctl -e -u ${shellWord(unit)}"`);
}

export async function unitCommand(verb: string, unit: string): Promise<void> {
  await systemctl(verb, unit).catch((e: unknown) => unitFailed(unit, asScoutfsError(e).message));
}

async function isActive(unit: string): Promise<boolean> {
  return await unitProperty(unit, 'ActiveState') === 'active';
}

async function isEnabledAndActive(unit: string): Promise<boolean> {
  return await unitProperty(unit, 'UnitFileState') === 'enabled' && await isActive(unit);
}

async function enable(unit: string): Promise<void> {
  for (const verb of ['enable', 'start']) await unitCommand(verb, unit);
}

async function checkRecovered(dir: string): Promise<void> {
  if ((await agentReportAt(dir))?.running === true) return;
  await using volume = await openMountedVolume(dir);
  await using files = await StateFiles.open(volume);
  if (!await awaitsTakeover(volume, files)) return;
  refuse(`${dir} was rebuilt, loaded or repaired: complete its recovery, such as the restore of `
    + `lost files, and run "scoutfs archive takeover -p ${shellWord(dir)}"`);
}

/** The supervisor starts the agent at boot. An enabled unit would also start during a recovery. */
async function agentStep({ dir, io: { env: { clock } } }: Setup, isSupervised: boolean):
Promise<Step> {
  const unit = agentUnitOf(dir);
  const isRunning = async (): Promise<boolean> => (await agentReportAt(dir))?.running === true &&
    await (isSupervised ? isActive(unit) : isEnabledAndActive(unit));
  return { name: 'agent', text: `Start the archive agent (${unit})`, isDone: await isRunning(),
    run: async () => {
      await checkRecovered(dir);
      await (isSupervised ? unitCommand('start', unit) : enable(unit));
      for (const endMs = clock.monotonicMs() + AGENT_WAIT_MS; !await isRunning();) {
        if (clock.monotonicMs() > endMs) unitFailed(unit, 'the archive agent does not run');
        await clock.sleep(POLL_MS);
      }
    } };
}

/** One surviving target is enough to complete a setup. The summary names the others. */
async function isDumpUsable(s: Setup, status: number): Promise<boolean> {
  return status === 0 || (status === NOT_UPLOADED_STATUS && await isDegraded(s));
}

export const dumpStemOf = (meta: string): string => `scoutfs-dump@${unitNameOf(meta)}`;

/** The dump units are named after the metadata device. The administrator's drop-ins follow it. */
export async function renameDumpUnits(oldMeta: string, meta: string): Promise<void> {
  for (const type of ['service', 'timer']) {
    const dirOf = (device: string): string => `/etc/systemd/system/${dumpStemOf(device)}.${type}.d`;
    if (!fs.existsSync(dirOf(oldMeta))) continue;
    fs.cpSync(dirOf(oldMeta), dirOf(meta), { recursive: true, force: false });
  }
  await systemctl('disable', '--now', `${dumpStemOf(oldMeta)}.timer`);
}

async function dumpSteps(s: Setup, v: VolumePlan): Promise<Step[]> {
  const stem = dumpStemOf(v.meta);
  const [service, timer] = [`${stem}.service`, `${stem}.timer`];
  // `systemctl edit` writes override.conf, which sorts later and so takes precedence.
  const dropIn = `/etc/systemd/system/${service}.d/10-setup.conf`;
  // The timer is enabled last, after the first dump has ended.
  const isTimed = await isEnabledAndActive(timer);
  const isDone = isTimed && fs.existsSync(dropIn) &&
    await unitProperty(service, 'Result') === 'success' &&
    namesSafe(DUMP_DIR).some((name) => name.startsWith(`${v.fsid.toString(16)}-`));
  return [
    { name: 'dump', text: `${DUMP_TEXT}\nThe options go to ${dropIn}`, isDone,
      run: async () => {
        // A `nofail` mount is not ordered before remote-fs.target.
        const text = `[Unit]\nAfter=${mountUnitOf(s.dir)}\n\n`
          + `[Service]\nEnvironment="SCOUTFS_DUMP_OPTIONS=${DUMP_OPTIONS}"\n`;
        if (!fs.existsSync(dropIn)) await createFile(dropIn, text, 0o644);
        await systemctl('daemon-reload');
        await unitCommand('start', service).catch(async (e: unknown) => {
          // A failing target must not prevent the local dumps, or those on other targets.
          await enable(timer);
          const status = Number(await unitProperty(service, 'ExecMainStatus'));
          if (status === 0 || !await isDumpUsable(s, status)) throw e;
          s.warn(`the dump is not on all targets; see "journalctl -e -u ${shellWord(service)}"`);
        });
      } },
    { name: 'timer', text: `Repeat the dump hourly (${timer})`, isDone: isTimed,
      run: () => enable(timer) },
  ];
}

async function dumpOnce(s: Setup, v: VolumePlan): Promise<void> {
  // There is no step for the agent, but the summary tells the administrator to start one.
  await checkRecovered(s.dir);
  fs.mkdirSync(DUMP_DIR, { recursive: true, mode: 0o700 });
  const { status } = await call(s, 'dump-metadata', [v.meta, DUMP_DIR],
    { online: true, keep: DUMPS_KEPT, upload: true });
  if (!await isDumpUsable(s, status)) refuse('the dump has the problem that is reported above');
}

async function retrySteps({ dir }: Setup): Promise<Step[]> {
  const unit = retryUnitOf(dir);
  if (await unitProperty(unit, 'LoadState') === 'masked') return [];
  return [{ name: 'mount_retry', text: `Retry the mount if it fails at boot (${unit})`,
    isDone: await unitProperty(unit, 'UnitFileState') === 'enabled',
    run: () => unitCommand('enable', unit) }];
}

export async function planServices(s: Setup, v: VolumePlan): Promise<Step[]> {
  if (!s.hasSystemd) {
    return [{ name: 'dump', text: DUMP_TEXT, isDone: false, run: () => dumpOnce(s, v) }];
  }
  const supervisor = supervisorUnitOf(s.dir);
  const isSupervised = await unitProperty(supervisor, 'LoadState') !== 'masked';
  const steps =
    [...await retrySteps(s), await agentStep(s, isSupervised), ...await dumpSteps(s, v)];
  if (!isSupervised) {
    s.warn(`${supervisor} is masked, so the volume will not be mounted again after a crash`);
    return steps;
  }
  return [{ name: 'supervisor', text: `Start the supervisor of the mount (${supervisor})`,
    isDone: await isActive(supervisor), run: () => unitCommand('start', supervisor) }, ...steps];
}

/** What the administrator has to arrange on a host without systemd. */
export function omittedServices({ dir, hasSystemd }: Setup, v: VolumePlan): string[] {
  return hasSystemd ? [] : [
    `Mount at boot and after a crash: mount ${shellWord(dir)}`,
    `Keep the archive agent running: scoutfs archive run -p ${shellWord(dir)}`,
    `Dump hourly: scoutfs dump-metadata --online --keep=24 --upload ${
      shellWord(v.meta)} ${DUMP_DIR}`,
  ];
}
