/**
 * Releases files for a command, whatever their last use. The checks are the agent's; a catalogue
 * part is written first if the files need one.
 */
import type { ReleaseResult } from '../reclaim/release.js';
import { releaseAll } from '../reclaim/release_all.js';
import { Evidence } from '../reclaim/release_evidence.js';
import type { StageService } from '../stage/stage.js';
import { unmarkBusy } from '../state/busy.js';
import type { Stop } from '../stop.js';
import type { Context } from '../store/context.js';
import { awaitLeases } from './busy_pass.js';

/** A running agent can touch a file, or write the part, at the same time. */
const CATALOGUE_ATTEMPTS = 3;

/** What an agent does in its own way when it releases files for a command. */
export interface ReleaseCaller {
  /** Ends the batch after the files that are being released. */
  stop: Stop;
  writePart(): Promise<unknown>;
  fillTargets(): Promise<unknown>;
}

function commandCaller(ctx: Context): ReleaseCaller {
  return {
    stop: ctx.stop,
    writePart: async () => {
      await ctx.state.settle(ctx.clock);
      await ctx.catalogue.write({ drain: true });
    },
    fillTargets: () => ctx.catalogue.maintain({ keepMs: null, isForRelease: true }),
  };
}

export async function releaseNow<F extends { ino: bigint }>(ctx: Context, stager: StageService,
  batch: readonly F[], onDone: (file: F, result: ReleaseResult) => void,
  caller = commandCaller(ctx)): Promise<void> {
  let open = batch;
  for (let attempt = 0; open.length > 0; attempt++) {
    if (attempt > 0) await caller.writePart();
    // Filling a lagging target can take hours, so only the files that a part has not helped wait.
    if (attempt > 1) await caller.fillTargets();
    const evidence = await Evidence.gather(ctx);
    const [left, leased]: [F[], bigint[]] = [[], []];
    const lagging = new Set<string>();
    await releaseAll(ctx, stager, open, evidence, (file, result) => {
      const isLeased = attempt === 0 && result.outcome === 'refused' && result.cause === 'leased';
      if (isLeased) leased.push(file.ino);
      const needsPart = result.outcome === 'uncatalogued' ? attempt < CATALOGUE_ATTEMPTS
        : attempt === 0 && 'isOfLastPart' in result;
      if (!isLeased && !needsPart) {
        onDone(file, result);
        return;
      }
      left.push(file);
      for (const name of 'lagging' in result ? result.lagging : []) lagging.add(name);
    }, { stop: caller.stop });
    for (const name of lagging) await ctx.targets.get(name).require();
    await awaitLeases(ctx, leased);
    for (const ino of leased) await unmarkBusy(ctx.volume, ino);
    open = left;
  }
}
