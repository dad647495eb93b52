/**
 * Finds out why a user's `archive stage` is waiting, and reports it whenever the reason changes.
 */
import { warningLog } from '../../admin/archive/effects.js';
import type { MountedVolume } from '../../archiver.js';
import { NO_AGENT } from '../../archiver.js';
import type { AgentReport } from '../../observe/archive/agent_report.js';
import { REPORT_FILE, reportIn } from '../../observe/archive/agent_report.js';
import type { QueueState } from '../../observe/archive/queue.js';
import { reasonText } from '../../observe/archive/queue.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { CommandIo } from '../command.js';
import { askQueue } from './queue.js';

const HINT_MS = 10_000;
const ENTRIES_MAX = 200;

async function ownWaits(io: CommandIo, volume: MountedVolume): Promise<QueueState[]> {
  const { entries } = await askQueue(io, volume, { limit: ENTRIES_MAX, scope: 'local' });
  const own = entries.filter(({ pid }) => pid === process.pid);
  // The pid is another one in a container, and unknown on upstream's module.
  return own.length > 0 ? own : entries;
}

/** It is readable also with `users: off`. */
async function agentReport({ ident, root }: MountedVolume): Promise<AgentReport | null> {
  return reportIn(new Map([[REPORT_FILE, await root.readControlFile(ident, REPORT_FILE)]]));
}

/** @returns true in doubt */
export async function mayWaitForThaw(io: CommandIo, volume: MountedVolume): Promise<boolean> {
  const waits = await ownWaits(io, volume).catch(() => []);
  if (waits.length > 0) return waits.some(({ reason }) => reason === 'thawing');
  const report = await agentReport(volume).catch(() => null);
  return report?.targets.some(({ kind }) => kind === 's3') ?? true;
}

async function whyWaiting(io: CommandIo, volume: MountedVolume): Promise<QueueState | undefined> {
  try {
    return (await ownWaits(io, volume))[0];
  } catch (e) {
    const report = await agentReport(volume);
    if (report?.running !== true) {
      return asScoutfsError(e).code === NO_AGENT ? { reason: 'no_agent' } : undefined;
    }
    const down = report.targets.find(({ state }) => state === 'down' || state === 'refused');
    return down && { reason: 'target_down', target: down.name };
  }
}

/** @param doneFiles there is no report while it grows */
export function hintWhileWaiting(io: CommandIo, volume: MountedVolume, doneFiles: () => number):
{ cancel(): void } {
  let [before, reported, isCancelled] = [doneFiles(), '', false];
  const check = async (): Promise<void> => {
    const state = doneFiles() === before ? await whyWaiting(io, volume).catch(() => null) : null;
    if (isCancelled) return;
    const key = [state?.reason, state?.target].join();
    if (state && state.reason !== 'reading' && key !== reported) {
      reported = key;
      warningLog(io).warn(`still waiting (Ctrl-C is safe): ${reasonText(state)}${
        state.reason === 'no_agent' ? ' on this mount; ask root to start it' : ''}`);
    }
    before = doneFiles();
    timer = io.env.clock.after(HINT_MS, () => void check());
  };
  let timer = io.env.clock.after(HINT_MS, () => void check());
  return { cancel() {
    isCancelled = true;
    timer.cancel();
  } };
}
