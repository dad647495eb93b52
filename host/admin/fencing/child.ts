/**
 * Runs fence programs and fence agents within a time limit.
 *
 * Each child leads its own process group, so that a signal also reaches the tools it has started.
 *
 * Invariant: a child that timed out or was cancelled has no exit status, whatever it does
 * afterwards. A script that traps the signal and exits with 0 therefore fences nothing.
 */
import { spawn } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import { closeSync } from 'node:fs';
import type { Clock, TimerHandle } from '../../env/clock.js';
import { pipeTo } from '../../env/os/descriptors.js';
import { sendSignal } from '../../env/os/signal.js';
import { asScoutfsError } from '../../observe/errors.js';

/** Time between SIGTERM and SIGKILL for a cancelled child. */
const CANCEL_GRACE_MS = 2000;
/** A background process may keep standard error open after the child has exited. */
const LAST_OUTPUT_MS = 200;

export interface ChildContext {
  clock: Clock;
  env: Readonly<Record<string, string>>;
  /** Time limit of each child. */
  timeoutMs: number;
  /** Stops running children, and prevents new ones. */
  cancel?: AbortSignal;
}

export interface ChildResult {
  /** Null if it did not exit by itself. */
  status: number | null;
  /** How it ended, to follow its name in a message. */
  how: string;
}

/** Takes the output of a child without input. If it shared our log, it would fail with that. */
export interface ChildLog {
  out: (text: string) => void;
  err: (text: string) => void;
}

export interface ChildPipes {
  input: string;
  stderr(text: string): void;
}

/** @returns false if that is not permitted, as for a child that runs through sudo */
function signalGroup({ pid }: ChildProcess, signal: NodeJS.Signals): boolean {
  try {
    if (pid !== undefined) sendSignal(-pid, signal);
    return true;
  } catch {
    return false;
  }
}

function supervise(child: ChildProcess, c: ChildContext): Promise<ChildResult> {
  return new Promise((resolve) => {
    let grace: TimerHandle | null = null;
    let lastOutput: TimerHandle | null = null;
    const end = (status: number | null, how: string): void => {
      limit.cancel();
      grace?.cancel();
      lastOutput?.cancel();
      c.cancel?.removeEventListener('abort', cancel);
      child.removeAllListeners('exit').removeAllListeners('close');
      // A child in uninterruptible sleep must not keep this process alive.
      child.stderr?.destroy();
      child.unref();
      resolve({ status, how });
    };
    const kill = (why: string): void => {
      end(null, `${why} and ${signalGroup(child, 'SIGKILL') ? 'was' : 'cannot be'} killed`);
    };
    const cancel = (): void => {
      signalGroup(child, 'SIGTERM');
      grace = c.clock.after(CANCEL_GRACE_MS, () => { kill('was cancelled'); });
    };
    const limit = c.clock.after(c.timeoutMs,
      () => { kill(`did not finish within ${c.timeoutMs / 1000} s`); });
    c.cancel?.addEventListener('abort', cancel);
    child.on('error', (e) => { end(null, `cannot be run: ${asScoutfsError(e).message}`); });
    const exited = (): void => {
      if (grace !== null) kill('was cancelled');
      else if (child.signalCode !== null) end(null, `was killed by ${child.signalCode}`);
      else end(child.exitCode, `exited with status ${child.exitCode}`);
    };
    child.on('exit', () => { lastOutput = c.clock.after(LAST_OUTPUT_MS, exited); });
    child.on('close', exited);
  });
}

/** Runs a program until it exits, times out or is cancelled. Never rejects. */
export async function runChild(path: string, args: readonly string[], c: ChildContext,
  streams: ChildPipes | ChildLog): Promise<ChildResult> {
  if (c.cancel?.aborted === true) return { status: null, how: 'was cancelled' };
  const pipes = 'input' in streams ? streams : undefined;
  const logFds = 'input' in streams ? [] : [streams.out, streams.err].map(pipeTo);
  let child: ChildProcess;
  try {
    child = spawn(path, args, { detached: true, env: c.env,
      stdio: pipes === undefined ? ['ignore', ...logFds.map((fd) => fd ?? 'inherit' as const)]
        : ['pipe', 'ignore', 'pipe'] });
  } catch (e) {
    return { status: null, how: `cannot be run: ${asScoutfsError(e).message}` };
  } finally {
    for (const fd of logFds) if (fd !== null) closeSync(fd);
  }
  child.stderr?.setEncoding('utf8').on('data', (text: string) => { pipes?.stderr(text); });
  // A child that exits without reading is reported by its status.
  child.stdin?.on('error', () => undefined).end(pipes?.input);
  return supervise(child, c);
}
