/**
 * The last lines of `scoutfs setup`.
 *
 * Invariant: they describe the archive's present state, also if no step had to run. Running
 * services do not show that files are archived.
 */
import { Context, openMountedVolume } from '../../archiver.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { silentLog } from '../../observe/log.js';
import { completeSuggestions } from '../../util/suggestions.js';
import { printable, shellWord } from '../../util/text.js';
import { effectsOf } from '../archive/effects.js';
import { outdatedKitText } from '../archive/kit_file.js';
import type { Setup } from './plan.js';

export function withContext<T>(s: Setup, use: (ctx: Context) => Promise<T>): Promise<T> {
  return keepingAlive(async () => {
    await using volume = await openMountedVolume(s.dir);
    await using ctx = await Context.open(effectsOf(volume, s.io, silentLog), { mode: 'probe' });
    return await use(ctx);
  });
}

/** Whether some targets are unreachable, but not all. */
export function isDegraded(s: Setup): Promise<boolean> {
  return withContext(s, async (ctx) => {
    const { reachable, unreachable } = await ctx.catalogue.list();
    return reachable.length > 0 && unreachable.length > 0;
  });
}

function removalAdvice(s: Setup, name: string): string {
  const dir = shellWord(s.dir);
  return `if target ${name} is lost for good, run "scoutfs archive policy -p ${dir} > FILE", `
    + `remove it from FILE, and run "scoutfs archive policy -p ${dir} FILE" and `
    + `"scoutfs archive forget -p ${dir} ${name}"`;
}

/**
 * Adds warnings and notes.
 * @param isTakingOver accepts a takeover that the agent still has to record on a target
 * @returns a sentence if the volume may not write to its targets
 */
export function inspectArchive(s: Setup, isTakingOver = false): Promise<string | null> {
  return withContext(s, async (ctx) => {
    const { owned, reason, interim } = await ctx.catalogue.ownership({ isTakingOver });
    const { reachable, unreachable } = await ctx.catalogue.list();
    const advice = reachable.length === 0 ? [] : ctx.policy.targets
      .filter(({ name }) => !reachable.some((target) => target.name === name))
      .map(({ name }) => removalAdvice(s, name));
    for (const text of [...unreachable, ...advice, await outdatedKitText(ctx, s.dir)]) {
      if (text !== null) s.warn(text);
    }
    if (interim) {
      s.notes.push('If the original volume is gone for good, make this one the owner of the '
        + `archive: scoutfs archive takeover -p ${shellWord(s.dir)}`);
    }
    return owned ? null : `${s.dir} is mounted, but new files are not archived: ${
      completeSuggestions(printable(reason), { mount: s.dir })}.`;
  });
}
