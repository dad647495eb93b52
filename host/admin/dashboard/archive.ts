/**
 * The data of the dashboard's archive panel, combined from the reports of a volume's local agents.
 */
import { reportIn } from '../../observe/archive/agent_report.js';
import { STAGE_BOUNDS_SEC } from '../../super/metrics/archive_table.js';
import type { MountReply } from '../cluster_view.js';
import type { PageArchive } from './state.js';

const sum = (numbers: readonly number[]): number => numbers.reduce((a, b) => a + b, 0);

/** @param replies of one volume. @returns null if no agent has run on any of its local mounts */
export function archiveOf(replies: readonly MountReply[], copyBytesPerSec: number | null = null):
PageArchive | null {
  const mounts = replies.filter(({ files }) => files !== null)
    .map(({ mount, files }) => ({ mountPoint: mount.mountPoint, report: reportIn(files) }))
    .sort((a, b) => a.mountPoint.localeCompare(b.mountPoint));
  if (mounts.every(({ report }) => report === null)) return null;
  const live = mounts.flatMap(({ report }) => report?.running === true ? [report] : []);
  const [newest] = live.filter(({ volume }) => volume !== null)
    .sort((a, b) => (a.volume?.ageSec ?? 0) - (b.volume?.ageSec ?? 0));
  const stages = sum(live.flatMap((r) => r.stageLatency.counts));
  const bucket = (i: number): number => sum(live.map((r) => r.stageLatency.counts[i] ?? 0));
  let below = 0;
  return {
    volume: newest?.volume ?? null,
    copyBytesPerSec,
    stages: {
      count: stages,
      meanSecs: sum(live.map((r) => r.stageLatency.sumMs)) / 1000 / Math.max(1, stages),
      p99BelowSecs: STAGE_BOUNDS_SEC.find((_, i) => (below += bucket(i)) >= 0.99 * stages) ?? null,
    },
    targets: (newest?.targets ?? []).map((target) => {
      const seen = live.flatMap((r) => r.targets.filter(({ name }) => name === target.name));
      return { ...target, errors: sum(seen.map(({ errors }) => errors)),
        state: seen.find(({ state }) => state !== 'up')?.state ?? 'up' };
    }),
    agents: mounts.map(({ mountPoint, report }) => ({
      mountPoint, counters: report?.running === true ? report.counters : null,
      state: report?.running !== true ? 'not running' : report.failingLoops > 0 ? 'failing'
        : report.stages ? 'running' : 'running, no staging',
    })),
  };
}
