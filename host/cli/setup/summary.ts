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
import { outdatedKitText } from '../archive/kit_file.js';
import { effectsOf } from '../archive/session.js';
import type { Setup } from './plan.js';

/** Adds warnings and notes. @returns a sentence if the volume may not write to its targets */
export function inspectArchive(s: Setup): Promise<string | null> {
  return keepingAlive(async () => {
    await using volume = await openMountedVolume(s.dir);
    await using ctx = await Context.open(effectsOf(volume, s.io, silentLog), { mode: 'probe' });
    const { owned, reason, interim } = await ctx.catalogue.ownership();
    const { unreachable } = await ctx.catalogue.list();
    for (const text of [...unreachable, await outdatedKitText(ctx, s.dir)]) {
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
