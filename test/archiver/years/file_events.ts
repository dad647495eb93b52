/** Events that users and their applications cause. */
import { DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS } from '../../../host/archiver/tuning.js';
import { describe } from './oracle.js';
import type { Routine } from './routine.js';

const AGENT_SPELL_MS = 4 * SECOND_MS;

/** A script changes or deletes a file as soon as `copy` has succeeded. */
export async function copyCommand(r: Routine): Promise<void> {
  const path = r.site.pick([r.newPath(), ...r.paths.slice(0, 1)]);
  await r.write(path);
  await r.product.copy([path]);
  r.oracle.noteCopied(path, 'copy');
  await r.wait(SECOND_MS);
  await r.change(path);
  await r.archive();
}

/** Files change as soon as `ls` shows that an agent has copied them, or after its clean stop. */
export function agentSpell(r: Routine): Promise<void> {
  const { site } = r;
  const pause = (): Promise<void> => {
    site.production.mount.commit();
    return site.clock.advance(AGENT_SPELL_MS);
  };
  return r.withAfter(0, async () => {
    await r.product.withAgent(async () => {
      await pause();
      const path = site.pick([r.newPath(), ...r.paths.slice(0, 1)]);
      for (let left = site.below(3); left > 0; left--) {
        await r.write(path);
        await pause();
        await r.report('a running agent', [path]);
        await r.change(path);
      }
      await r.edit();
      await pause();
    });
    await r.report('a stopped agent');
    await r.work();
  });
}

/** A log grows for hours, and never rests for `after`. */
export function busyFile(r: Routine): Promise<void> {
  const { site } = r;
  return r.withAfter(5 * MINUTE_MS, async () => {
    const path = site.pick([r.newPath(), ...r.paths.slice(0, 1)]);
    const sizeBefore = site.production.files.get(path)?.length ?? 0;
    for (let line = 0; line <= 60; line++) {
      await r.append(path, 20);
      if (line % 20 === 0) await r.run();
      await r.wait(4 * MINUTE_MS);
    }
    const { files, output } = await r.product.restore([path], site.nowMs, 'policy');
    const [found, log] = [files.get(path), site.production.files.get(path) as Buffer];
    site.count('busy files restored');
    if (found === undefined || found.length <= sizeBefore) {
      site.violate('busy file not copied',
        `${path} has grown for 4 hours, and restore returns ${describe(found)} (${output})`);
    } else if (!found.equals(log.subarray(0, found.length))) {
      site.violate('wrong bytes', `restore returns ${describe(found)} for the log ${path}`);
    }
    await r.archive();
  });
}

/** All files are overwritten. The restored ones depend on containers that were about to expire. */
export async function massOverwrite(r: Routine): Promise<void> {
  const { site, paths, site: { nowMs, production: { files } } } = r;
  const before = new Map(files);
  await r.wait(SECOND_MS);
  for (const path of paths) await r.write(path, site.pick([0, undefined]), files.get(path)?.length);
  await r.archive();
  const halfKeepMs = Math.min(site.settings.keepMs, 365 * DAY_MS) / 2;
  for (let left = site.below(3); left > 0; left--) {
    await r.wait(site.pick([2 * DAY_MS, halfKeepMs - HOUR_MS]));
    await r.run();
  }
  await r.product.restoreReleased(paths, nowMs);
  for (const path of paths) {
    files.set(path, before.get(path) as Buffer);
    r.oracle.noteChanged(path);
  }
  await r.oracle.checkFiles();
  await r.wait(site.pick([SECOND_MS, r.pastKeepMs]));
  await r.archive();
}

/** Catalogue parts are written during `rm -r`. Days later, `restore DIR` must undo all of it. */
export async function slowRemoval(r: Routine): Promise<void> {
  const { site } = r;
  const top = site.unique(site.pick(['project', 'home/project']));
  const order = ['a/1', 'a/2', 'a', '3', 'b/c/4', 'b/c', 'b/5', 'b'].map((p) => `${top}/${p}`);
  const paths = order.filter((path) => /\d$/.test(path));
  for (const path of paths) await r.write(path);
  await r.archive();
  const expected = new Map(site.production.files);
  await r.wait(site.pick([MINUTE_MS, DAY_MS]));
  for (const path of [...order, top]) {
    r.remove(path);
    if (path !== top && !site.oneIn(4)) continue;
    await r.run();
    await r.wait(10 * MINUTE_MS);
  }
  await r.wait(site.below(20) * DAY_MS);
  await r.run();
  const { files, output } = await r.product.restore([top], undefined, 'volume');
  const back = paths.filter((path) => files.get(path)?.equals(expected.get(path) as Buffer));
  site.count('directories restored');
  if (back.length === paths.length) return;
  site.violate('directory incomplete',
    `restore ${top} returns ${back.length} of ${paths.length} files (${output})`);
}
