/**
 * The metrics of the archive manager, taken from the report of this mount's agent. A mount on which
 * no agent has run has none of them. While the agent is down, only `agent_up` remains.
 */
import type { AgentReport, Precision, TargetReport, TaskReport, VolumeReport }
  from '../../observe/archive/agent_report.js';
import { TARGET_STATES } from '../../observe/archive/agent_report.js';
import type { Counters } from '../../observe/archive/counters.js';
import { LATENCY_BOUNDS_MS } from '../../observe/archive/counters.js';
import type { PassReport } from '../../observe/archive/passes.js';
import { PASS_NAMES } from '../../observe/archive/passes.js';
import type { TapeCount } from '../../observe/archive/tape_health.js';
import { TASK_NAMES } from '../../observe/archive/tasks.js';
import type { Sample } from './sample.js';
import type { Metric } from './table.js';

const group = 'Archive manager';
export const STAGE_BOUNDS_SEC = LATENCY_BOUNDS_MS.map((ms) => ms / 1000);

function live({ agent }: Sample): AgentReport | null {
  return agent?.running === true ? agent : null;
}

/** null until the agent has read the archive's status */
function targetsOf(s: Sample): readonly TargetReport[] | null {
  const agent = live(s);
  return agent === null || agent.volume === null ? null : agent.targets;
}

function ofVolume(name: string, key: Exclude<keyof VolumeReport, keyof Precision>, help: string):
Metric {
  return { name: `scoutfs_archive_${name}`, group, type: 'gauge',
    help: `${help}; the same on every mount`, read: (s) => live(s)?.volume?.[key] ?? null };
}

function ofTargets(name: string, key: 'errors' | 'missingCopies' | 'badCopies', help: string):
Metric {
  return { name: `scoutfs_archive_${name}`, group, type: key === 'errors' ? 'counter' : 'gauge',
    help, read: (s) => targetsOf(s)?.reduce((sum, target) => sum + target[key], 0) ?? null };
}

const total = (...counts: number[]): number => counts.reduce((sum, count) => sum + count);

function ofTapes(name: string, key: TapeCount, help: string, combine = total): Metric {
  return { name: `scoutfs_archive_tape_${name}`, group, type: 'gauge', help,
    read: (s) => {
      const counts = targetsOf(s)?.flatMap(({ tape }) => tape?.[key] ?? []) ?? [];
      return counts.length === 0 ? null : combine(...counts);
    } };
}

function ofAgent(name: string, key: keyof Counters, help: string): Metric {
  return { name: `scoutfs_archive_${name}_total`, group, type: 'counter', help,
    read: (s) => live(s)?.counters[key] ?? null };
}

function ofTasks(name: string, read: (task: TaskReport) => number | null, help: string): Metric {
  return { name: `scoutfs_archive_task_${name}`, group, type: 'gauge', help,
    label: { name: 'task', values: TASK_NAMES },
    readAll: (s) => {
      const tasks = new Map(live(s)?.tasks.map((task) => [task.name, read(task)]));
      return tasks.size === 0 ? null : TASK_NAMES.map((task) => tasks.get(task) ?? null);
    } };
}

function ofPasses(name: string, read: (pass: PassReport) => number | null, help: string): Metric {
  return { name: `scoutfs_archive_pass_${name}`, group, type: 'gauge', help,
    label: { name: 'pass', values: PASS_NAMES },
    readAll: (s) => {
      const passes = new Map(live(s)?.passes.map((pass) => [pass.name, read(pass)]));
      const values = PASS_NAMES.map((pass) => passes.get(pass) ?? null);
      return values.some((value) => value !== null) ? values : null;
    } };
}

export const ARCHIVE: readonly Metric[] = [
  { name: 'scoutfs_archive_agent_up', group, type: 'gauge',
    help: '1 if this mount\'s agent has reported within 30 seconds, else 0; absent until an agent '
      + 'has run on this mount',
    read: ({ agent }) => agent === null ? null : Number(agent.running) },
  { name: 'scoutfs_archive_failing_tasks', group, type: 'gauge',
    help: 'Tasks of this agent, such as copy or catalogue, whose last attempt failed',
    read: (s) => live(s)?.failingLoops ?? null },
  ofTasks('success_age_seconds', (task) => task.successAgeSec,
    'Time since a task of this agent last succeeded; absent until it has'),
  ofTasks('overdue', (task) => Number(task.overdue),
    '1 if a task of this agent has been due for longer than its limit without a success'),
  ofPasses('progress_ratio', (pass) => pass.progress,
    'Completed fraction of this agent\'s part of a running pass'),
  ofPasses('remaining_seconds', ({ remainingMs }) => remainingMs && remainingMs / 1000,
    'Estimated time until this agent completes a running pass'),
  ofPasses('too_slow', (pass) => Number(pass.tooSlow),
    '1 if the running or last pass of this agent takes longer than its interval'),
  { name: 'scoutfs_archive_status_age_seconds', group, type: 'gauge',
    help: 'Age of the figures that describe the whole archive',
    read: (s) => live(s)?.volume?.ageSec ?? null },
  ofVolume('archived_bytes', 'archivedBytes', 'File data that has a copy, counted once'),
  ofVolume('uncopied_files', 'uncopiedFiles',
    'Files that need a copy and have none (an estimate during a large backlog)'),
  { name: 'scoutfs_archive_uncopied_exact', group, type: 'gauge',
    help: '1 if the files without a copy were counted, 0 for an estimate or a lower bound',
    read: (s) => {
      const volume = live(s)?.volume ?? null;
      return volume && Number(volume.complete);
    } },
  ofVolume('uncopied_bytes', 'uncopiedBytes', 'Size of the files without a copy'),
  ofVolume('uncopied_age_seconds', 'uncopiedAgeSec', 'Age of the oldest change without a copy'),
  ofVolume('unrecoverable_age_seconds', 'unrecoverableAgeSec',
    'Age of the oldest change that has no copy or is not in the catalogue'),
  ofVolume('copy_max_delay_seconds', 'maxDelaySec',
    'The longest `max_delay` of the policy\'s rules, or `after` if that is `never`'),
  ofVolume('copy_delay_seconds', 'afterSec', 'The longest `after` of the policy\'s rules'),
  ofVolume('copy_overdue_seconds', 'copyOverdueSec',
    'The longest time that a file has been without a copy beyond the `after` of its rule'),
  ofVolume('recovery_overdue_seconds', 'recoveryOverdueSec',
    'The longest time that a change has been unrecoverable beyond the `max_delay` of its rule'),
  ofVolume('lost_bytes', 'lostBytes', 'File data in containers that have no good copy'),
  ofVolume('failed_files', 'failedFiles', 'Files whose last copy or stage failed'),
  ofVolume('conflicts', 'conflicts',
    'Files whose contents differed from their copy, until `scoutfs archive resolve`'),
  ofVolume('clock_jump_seconds', 'clockJumpSec',
    'Size of the latest jump of a host\'s clock within the last day, or 0'),
  { name: 'scoutfs_archive_open_tips', group, type: 'gauge',
    help: 'Histories of the archive with files that a recovery has left out of the volume',
    read: (s) => live(s)?.openTips ?? null },
  { name: 'scoutfs_archive_repeated_bytes', group, type: 'gauge',
    help: 'Projected size of the versions of files that this agent copies often, or 0 if small',
    read: (s) => (live(s) === null ? null : live(s)?.repeatedBytes ?? 0) },
  { name: 'scoutfs_archive_kit_outdated', group, type: 'gauge',
    help: '1 if the policy or a key file has changed since the latest recovery kit was written',
    read: (s) => (live(s) === null ? null : Number(live(s)?.kitOutdated === true)) },
  ofVolume('stage_requests', 'queued', 'Pending batch stage requests'),
  ofTargets('bad_copies', 'badCopies',
    'Container copies found corrupt or missing and not yet replaced; the same on every mount'),
  ofTargets('missing_copies', 'missingCopies',
    'Container copies that the policy requires and a target lacks; the same on every mount'),
  { name: 'scoutfs_archive_targets', group, type: 'gauge',
    help: 'Targets by state, as seen from this host',
    label: { name: 'state', values: TARGET_STATES },
    readAll: (s) => {
      const targets = targetsOf(s);
      return targets &&
        TARGET_STATES.map((state) => targets.filter((target) => target.state === state).length);
    } },
  { name: 'scoutfs_archive_expiring_targets', group, type: 'gauge',
    help: 'Buckets with a lifecycle rule that will delete archived objects',
    read: (s) => targetsOf(s)?.filter(({ expiresMs }) => expiresMs !== undefined).length ?? null },
  ofTargets('target_errors_total', 'errors', 'Failed target operations of this agent'),
  ofTapes('drives', 'drives', 'Drives of the tape targets, on all hosts'),
  ofTapes('busy_drives', 'busyDrives', 'Tape drives that are in use'),
  ofTapes('faulty_drives', 'faultyDrives', 'Tape drives with a fault since their last transfer'),
  ofTapes('cleaning_requests', 'cleaningRequests', 'Tape drives that request cleaning'),
  ofTapes('faulty_changers', 'faultyChangers', 'Changers whose inventory this host cannot read'),
  ofTapes('queued_writes', 'queuedWrites', 'Writes that wait for a tape drive or are in progress'),
  ofTapes('queued_reads', 'queuedReads', 'Reads that wait for a tape drive or are in progress'),
  ofTapes('queue_age_seconds', 'queueAgeSec', 'Age of the oldest queued tape request', Math.max),
  ofTapes('wanted_cartridges', 'wantedCartridges', 'Absent cartridges that readers wait for'),
  ofTapes('rejected_cartridges', 'rejectedCartridges',
    'Cartridges in the library that a drive has failed to load within a day'),
  ofTapes('writable_cartridges', 'writableCartridges',
    'Cartridges that can receive data, in the pool that has the fewest', Math.min),
  ofAgent('copied_bytes', 'copiedBytes', 'File data copied by this agent'),
  ofAgent('verified_bytes', 'verifiedBytes', 'Data read by this agent to verify copies'),
  ofAgent('bad_copies_found', 'badCopies', 'Copies that this agent found corrupt or missing'),
  ofAgent('healed_copies', 'healedCopies', 'Copies that this agent made from another copy'),
  ofAgent('failed_waits', 'failedWaiters',
    'Waits for offline data that this agent ended with an error'),
  { name: 'scoutfs_archive_stage_duration_seconds', group, type: 'histogram',
    help: 'Time from the agent seeing a blocked process to the data being online',
    label: { name: 'trigger', values: ['waiter'] }, boundsSec: STAGE_BOUNDS_SEC,
    histograms: (s) => {
      const latency = live(s)?.stageLatency;
      return latency === undefined ? null
        : [{ buckets: latency.counts, sum: latency.sumMs / 1000 }];
    } },
];
