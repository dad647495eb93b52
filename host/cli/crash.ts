/**
 * Errors that no command catches: an uncaught exception, or output that cannot be written.
 *
 * Node exits with 1 for these, and a closed pipe is normally a success. For `check` and `repair`,
 * both statuses are statements about the volume.
 *
 * Invariant: a command whose exit status is a result exits with its failure status after such an
 * error, and reports the error in one line.
 */
import { writeSync } from 'node:fs';
import { asScoutfsError } from '../observe/errors.js';
import { strerrorNr } from '../observe/strerror.js';
import { clearStatusLine } from './status_line.js';

const STDERR = 2;
/** Until the commands are loaded, it is not known what 1 would mean. */
const CANNOT_START_STATUS = 2;

/** How the process ends after an uncaught error. */
export interface CrashExit {
  /** The command, for the message. */
  name: string;
  status: number;
  /** What state the command leaves, and the way out. */
  advice?: string;
}

let crashExit: CrashExit | null = null;

function crash({ name, status, advice }: CrashExit, cause: string): never {
  const text = [cause.trim().replace(/\s*\n\s*/g, '; '), advice ?? []].flat().join('; ');
  try {
    clearStatusLine();
    writeSync(STDERR, `scoutfs: ${name}: ${text}\n`);
  } catch {
    // Standard error may be what failed.
  }
  process.exit(status);
}

function outputFailed(stream: string, e: unknown): never {
  const { errno } = asScoutfsError(e);
  // A closed pipe (`scoutfs print | head`) is not a failure.
  if (crashExit === null && errno === 'EPIPE' && stream === 'output') process.exit(0);
  crash(crashExit ?? { name: process.argv[2] ?? '', status: 1 },
    `cannot write to standard ${stream}: ${strerrorNr(errno)}`);
}

/** Installs the handlers for this process. */
export function handleCrashes(): void {
  process.stdout.on('error', (e) => outputFailed('output', e));
  process.on('uncaughtExceptionMonitor', (e) => {
    if (crashExit !== null) crash(crashExit, asScoutfsError(e).message);
  });
}

/** Runs the part of the program that precedes the choice of a command. */
export async function starting<T>(load: () => Promise<T>): Promise<T> {
  try {
    return await load();
  } catch (e) {
    crash({ name: 'cannot start', status: CANNOT_START_STATUS }, asScoutfsError(e).message);
  }
}

/** Has no effect unless the handlers are installed. */
export function setCrashExit(exit: CrashExit): void {
  crashExit = exit;
}

/** Waits until all output has left the process. @throws if some of it could not be written */
export async function flushOutput(): Promise<void> {
  for (const stream of [process.stdout, process.stderr]) {
    const error = await new Promise((resolve) => stream.write('', resolve));
    if (error instanceof Error) throw error;
  }
}

/** Waits for a slow reader, such as a pager, so that a long listing does not pile up in memory. */
export async function paceOutput(): Promise<void> {
  if (!process.stdout.writableNeedDrain) return;
  await new Promise((resolve) => process.stdout.write('', resolve));
}
