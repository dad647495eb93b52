/**
 * A fake host for the real checks of `doctor`, and the timer that runs `doctor --notify` on it.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { clustersOf } from '../../host/admin/cluster_view.js';
import { dumpRecordPath } from '../../host/admin/doctor/dump_check.js';
import type { Facts, MountFacts, SetupFacts, VolumeFacts } from
  '../../host/admin/doctor/finding.js';
import type { Verdict } from '../../host/admin/doctor/verdict.js';
import { verdictOf } from '../../host/admin/doctor/verdict.js';
import type { ToolIo } from '../../host/admin/io.js';
import { readUnits } from '../../host/admin/setup/wanted_units.js';
import { watchOnce } from '../../host/admin/watch/watch.js';
import { realClock } from '../../host/env/clock.js';
import type { DeviceProbe } from '../../host/env/device/probe.js';
import { realEnv } from '../../host/env/env.js';
import type { MountInfo } from '../../host/env/os/rundir.js';
import type { SystemFiles } from '../../host/env/os/system_files.js';
import type { UnitState } from '../../host/env/os/systemd.js';
import type { AgentReport, TargetReport, VolumeReport } from
  '../../host/observe/archive/agent_report.js';
import { REPORT_FILE } from '../../host/observe/archive/agent_report.js';
import { sampleReport } from '../archiver/sample_report.js';
import { tempDir } from '../lib/shared.js';

export const NOW_SEC = 1_800_000_000;
export const DAY_SEC = 86_400;
export const DUMP_TIMER = 'scoutfs-dump@dev-m.timer';
export const DUMP_SERVICE = 'scoutfs-dump@dev-m.service';
export const HEALTHY = /^scoutfs on \S+: No problems found\.\n/;

const temp = tempDir('scoutfs-watch');
t.teardown(temp.remove);
export const dir = temp.dir;
delete process.env['SCOUTFS_RUN_DIR'];

export const io: ToolIo = {
  env: { ...realEnv, clock: { ...realClock, sleep: () => Promise.resolve() } },
  style: (_, text) => text, out: () => undefined, err: () => undefined,
};

/** How a host differs from one that `setup` has just configured. */
export interface Host {
  units?: Record<string, Partial<UnitState>>;
  files?: Record<string, string>;
  report?: Partial<AgentReport>;
  volume?: Partial<VolumeReport>;
  runs?: Partial<SetupFacts['runs']>;
  setup?: Partial<SetupFacts>;
  days?: number;
  /** The control file debug/volume. */
  space?: string;
  control?: Record<string, string>;
  mount?: Partial<MountFacts>;
  devices?: Partial<VolumeFacts>;
  logs?: Facts['logs'];
  /** A second volume, on /mnt/b. */
  second?: Host;
}

export const DUMPS_OFF: Host = { units: { [DUMP_TIMER]: { isActive: false } } };
export const DUMP_FAILED: Host = { units: { [DUMP_SERVICE]: { hasFailed: true, exitStatus: 2 } } };
export const NO_AGENT: Host = { report: { running: false } };
export const NOT_UPLOADED: Host =
  { files: { [dumpRecordPath('a', 'dump_upload')]: '{"device":"/dev/m","failed":["t-1"]}' } };
export const EMPTIED = withTarget({ lacksObjects: true });
export const UNMOUNTED: Host = { setup: { mount: null } };
export const REMOUNTED: Host = { units: { [DUMP_SERVICE]: { hasFailed: true, exitStatus: 3 } } };

export function withTarget(more: Partial<TargetReport>): Host {
  return { report: { targets: [{ name: 't-1', kind: 'folder', state: 'up', errors: 0,
    missingCopies: 0, badCopies: 0, ...more }] } };
}

export function down(...names: string[]): Host {
  return { report: { targets: ['t-1', 't-2', 't-3'].map((name) => ({ name, kind: 'folder',
    state: names.includes(name) ? 'down' : 'up', errors: 0, missingCopies: 0, badCopies: 0 })) } };
}

/** The agent has not read the archive's status since its start. */
export function withoutStatus(uptimeSec: number): Host {
  return { report: { volume: null, targets: [], startedMs: (NOW_SEC - uptimeSec) * 1000 } };
}

export function members(last: string): Host {
  return { control: { 'debug/members': ['leader', 'begun', last].map((state, nr) =>
    `slot ${nr} addr 10.0.0.${nr + 1}:1 state ${state} rid ${nr} term 1\n`).join('') } };
}

export function systemOf(files: Record<string, string> = {}): SystemFiles {
  return { read: (path) => files[path] ?? '', names: () => [], link: () => '',
    exists: (path) => path in files || path === '/dev/fuse' };
}

async function setupOf(h: Host, name: string, fsid: bigint): Promise<SetupFacts> {
  const mountPoint = `/mnt/${name}`;
  const report = sampleReport({ kitSec: NOW_SEC, recoveryPointSec: 77, ...h.report }, h.volume);
  const mount: MountFacts = { stopped: false, logPath: null,
    mount: { ident: name, mountPoint, fsid, rid: 1n, pid: 7 } as MountInfo,
    files: new Map(Object.entries(
      { [REPORT_FILE]: JSON.stringify(report), 'debug/volume': h.space ?? '', ...h.control })),
    ...h.mount };
  const units = await readUnits(mountPoint, '/dev/m', async (names) => names.map((unit) => ({
    isMasked: false, isEnabled: true, isActive: true, hasFailed: false, exitStatus: 0,
    isRestarting: false, ...h.units?.[unit] })));
  return { dir: mountPoint, options: [], mount, units, mountPoint: null,
    record: { sec: NOW_SEC - (h.days ?? 0) * DAY_SEC, fsid: '1', archiveId: 'a' },
    runs: { dump: { sec: NOW_SEC, passed: true }, scrub: null, drill: null, ...h.runs },
    ...h.setup };
}

export const device = (state: DeviceProbe['state'], unallocatedBytes = 0): DeviceProbe => ({
  path: '/m.img', state, kind: 'file', majMin: '', sizeBytes: 0, unallocatedBytes,
  belowFreeBytes: 0, blocks: new Uint8Array(0) });

export async function factsOf(h: Host): Promise<Facts> {
  const setups = [await setupOf(h, 'a', 1n),
    ...h.second === undefined ? [] : [await setupOf(h.second, 'b', 2n)]];
  const mounts = setups.flatMap(({ mount }) => mount ?? []);
  const volumes = h.devices === undefined ? [] : [{ meta: device('read'), data: null, sb: null,
    fault: null, mounts: mounts.slice(0, 1), writers: [], latestEvent: null, ...h.devices }];

  return { nowSec: NOW_SEC, isRoot: true, system: systemOf(h.files), setups, mounts,
    dead: [], volumes, logs: h.logs ?? [], clusters: clustersOf(mounts) };
}

export const check = async (h: Host): Promise<Verdict> => verdictOf(await factsOf(h));

/** The code that a timer runs. */
export interface Release {
  verdictOf: typeof verdictOf;
  watchOnce: typeof watchOnce;
}

export const CURRENT: Release = { verdictOf, watchOnce };
export const REWORDED: Release = { watchOnce, verdictOf: (facts) => {
  const verdict = verdictOf(facts);
  return { ...verdict, findings: verdict.findings.map((f) => ({ ...f, text: 'reworded' })) };
} };

export class Timer {
  readonly root = fs.mkdtempSync(join(dir, 'host'));
  isProgramBroken = false;
  release = CURRENT;

  /** @param later the host at a second check @returns the message; empty without one */
  async run(host: Host, later = host): Promise<string> {
    const hosts = [host];
    let sent = '';
    await this.release.watchOnce({ io,
      statePaths: ['run', 'var'].map((top) => join(this.root, top, 'state')),
      check: async () => this.release.verdictOf(await factsOf(hosts.pop() ?? later)),
      send: async (message) => {
        if (this.isProgramBroken) throw new Error('not delivered');
        sent += message;
      } }, true);
    return sent;
  }

  reboot(): void {
    fs.rmSync(join(this.root, 'run'), { recursive: true });
  }
}
