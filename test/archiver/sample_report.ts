/** The report of a healthy archive agent, for tests of what reads it. */
import type { AgentReport, VolumeReport } from '../../host/observe/archive/agent_report.js';
import { Stats } from '../../host/archiver/stats.js';

export function sampleReport(more: Partial<AgentReport> = {}, volume: Partial<VolumeReport> = {}):
AgentReport {
  const stats = new Stats();
  for (const ms of [5, 50, 50, 2000]) stats.addStageLatency(ms);
  return {
    startedMs: 1000, running: true, stages: true, failingLoops: 0, openTips: 0,
    tasks: [{ name: 'copy', successAgeSec: 2, overdue: false },
      { name: 'sweep', successAgeSec: null, overdue: false }],
    passes: [{ name: 'verify', progress: 0.25, remainingMs: 5_400_000, durationMs: 7_200_000,
      intervalMs: 86_400_000, tooSlow: false }],
    counters: { ...stats.counters, copiedBytes: 4096 }, stageLatency: stats.stageLatency,
    targets: [
      { name: 'near', kind: 'folder', state: 'up', errors: 0, missingCopies: 0, badCopies: 0 },
      { name: 'far', kind: 's3', state: 'up', errors: 3, missingCopies: 0, badCopies: 0 },
    ],
    volume: {
      ageSec: 1, agents: 1, archivedBytes: 4096, containers: 1, uncopiedFiles: 2,
      unrecoverableAgeSec: 20, maxDelaySec: 86_400, copyOverdueSec: 0, recoveryOverdueSec: 0,
      uncopiedBytes: 8192, uncopiedAgeSec: 20, afterSec: 300, lostContainers: 0, lostBytes: 0,
      conflicts: 0, clockJumpSec: 0, unmaintainedLimits: 0,
      failedFiles: 0, queued: 0, complete: true, ...volume,
    },
    ...more,
  };
}
