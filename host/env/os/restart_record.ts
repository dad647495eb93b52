/**
 * What `scoutfs restart` and a daemon exchange. The request goes to a control file. The progress is
 * a file in the mount's record, which stays readable while no program serves the control tree.
 *
 * Commands and daemons of different releases meet here, so fields may only be added.
 */
import { join } from 'node:path';
import { errnoError } from '../../observe/errors.js';
import { readSafe } from './proc.js';
import { recordOf } from './rundir.js';
import { PUBLIC_VOLATILE, replaceFile } from './whole_file.js';

/** The name of both files. */
export const RESTART_FILE = 'restart';
export const RESTART_TIMEOUT_MAX_MS = 3_600_000;

/** Absolute paths. */
export interface DaemonProgram {
  node: string;
  main: string;
}

export interface RestartRequest extends DaemonProgram {
  id: string;
  timeoutMs: number;
}

/** The steps in their order, then the results. */
export type RestartStep = 'rehearse' | 'shed' | 'pause' | 'cut' | 'exec' | 'restore' | 'greet' |
  'done' | 'refused' | 'fell_back' | 'failed';

export interface RestartProgress {
  id: string;
  step: RestartStep;
  /** For every result but `done`. */
  reason?: string;
  /** How long requests were held back. */
  pauseMs?: number;
}

/** @throws EINVAL */
export function parseRestartRequest(text: string): RestartRequest {
  const { id, node, main, timeoutMs } = parseObject(text) as Partial<Record<string, unknown>>;
  const isPath = (value: unknown): value is string =>
    typeof value === 'string' && value.startsWith('/');

  if (typeof id !== 'string' || !isPath(node) || !isPath(main) || typeof timeoutMs !== 'number' ||
      timeoutMs <= 0 || timeoutMs > RESTART_TIMEOUT_MAX_MS) {
    throw errnoError('EINVAL', 'not a restart request');
  }
  return { id, node, main, timeoutMs };
}

function parseObject(text: string): object {
  try {
    return Object(JSON.parse(text)) as object;
  } catch {
    return {};
  }
}

export function recordRestart(ident: string, progress: RestartProgress): void {
  const text = `${JSON.stringify(progress)}\n`;
  replaceFile(join(recordOf(ident), RESTART_FILE), text, PUBLIC_VOLATILE);
}

/** Null if the mount was never restarted. */
export function lastRestart(ident: string): RestartProgress | null {
  const progress = parseObject(readSafe(join(recordOf(ident), RESTART_FILE)));
  return 'step' in progress ? progress as RestartProgress : null;
}

export function isUnderWay(progress: RestartProgress | null): boolean {
  return progress !== null && !['done', 'refused', 'fell_back', 'failed'].includes(progress.step);
}
