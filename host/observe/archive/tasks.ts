/**
 * The names of an agent's tasks (`archiver/agent/tasks.ts`), for its report and the metrics.
 */

export const TASK_NAMES = [
  'waiters', 'control', 'heartbeat', 'state', 'quota', 'limits', 'reads', 'clock', 'space',
  'survey', 'staged', 'copy', 'moves', 'online', 'verify', 'rescan', 'retry', 'busy', 'flags',
  'requests', 'release', 'ledgers', 'catalogue', 'index', 'heal', 'sweep', 'audit', 'lease',
  'base', 'expiry', 'help', 'locks', 'pins',
] as const;

export type TaskName = (typeof TASK_NAMES)[number];
