/**
 * An erasure request for a directory that shares its containers with other files.
 *
 * The promise: after exit status 0 no object on a target has its bytes, now or later. All other
 * versions stay with the oracle, also between a kill and the next attempt.
 */
import { DAY_MS, MINUTE_MS, SECOND_MS } from '../../../host/archiver/tuning.js';
import type { Routine } from './routine.js';
import { disaster } from './volume_events.js';

/** About as many writes to the volume and the targets as a purge makes. */
const KILL_STEPS_MAX = 100;
/** Each write repeats a tag that no other one has. */
const TAG = /<v\d+>/g;

/** @returns the tags of all versions, and all names that the files have had */
async function fillDirectory(r: Routine, top: string):
Promise<{ tags: string[]; names: string[] }> {
  const { site } = r;
  const tags: string[] = [];
  const write = async (path: string): Promise<void> => {
    await r.write(path, undefined, 100 + site.below(3000));
    tags.push(...new Set(site.production.files.get(path)?.toString().match(TAG)));
  };
  const neighbour = `${top}-colleague`;
  const draft = r.newPath();
  const names = [`${top}/a`, `${top}/sub/b`];

  for (const path of [...names, draft]) await write(path);
  await r.write(neighbour);
  // The larger size keeps the container more than half in use, so that it is never repacked.
  await r.write(r.newPath(), undefined, site.pick([1000, 30_000]));
  await r.archive();
  if (site.oneIn(2)) await r.release();

  r.rename(draft, `${top}/c`);
  for (let left = site.below(3); left > 0; left--) {
    await r.wait(site.pick([MINUTE_MS, 2 * DAY_MS, r.pastKeepMs]));
    await write(site.pick(names));
    if (site.oneIn(2)) await r.write(neighbour);
    await r.archive();
  }
  // The replaced versions leave the catalogue `keep` after its next base.
  for (const waitMs of site.oneIn(2) ? [8 * DAY_MS, r.pastKeepMs] : []) {
    await r.run();
    await r.wait(waitMs);
  }
  await r.run();
  await r.change(neighbour);
  await r.archive();
  return { tags, names: [...names, `${top}/c`, draft] };
}

/** @param reported the targets that may still have the tags */
export async function checkPurged({ site, product }: Routine, tags = site.purgedTags,
  reported: readonly string[] = []): Promise<void> {
  if (tags.length === 0) return;
  for (const [object, bytes] of await product.containers()) {
    if (reported.some((target) => object.startsWith(`${target} `))) continue;
    const tag = tags.find((each) => bytes.includes(each));
    if (tag !== undefined) site.violate('purged data kept', `${object} has ${tag}`);
  }
}

export async function purgedDirectory(r: Routine): Promise<void> {
  const { site } = r;
  const top = site.unique(site.pick(['leaver', 'home/leaver']));
  const { tags, names } = await fillDirectory(r, top);
  for (const name of ['/a', '/sub/b', '/sub', '/c', '']) r.remove(top + name);
  if (site.oneIn(2)) {
    await r.run();
    await r.wait(site.pick([MINUTE_MS, 20 * DAY_MS]));
    await r.work();
  }
  // The history then has two chains, which use the same inode numbers for different files.
  if (site.oneIn(4)) {
    await r.run();
    await disaster(r, false);
  }
  r.oracle.notePurged(names);

  for (let left = site.below(3); left > 0; left--) {
    const unknown = await r.product.unknownObjects();
    if (await r.product.purge(top, site.below(KILL_STEPS_MAX)) !== 'killed') break;
    site.count('purges killed');
    for (const object of await r.product.unknownObjects()) {
      if (!unknown.includes(object)) site.orphans.add(object);
    }
    await r.oracle.checkFiles();
    await r.oracle.auditSample();
    await r.wait(site.pick([SECOND_MS, DAY_MS]));
    if (site.oneIn(2)) await r.run();
  }

  const result =
    await (site.oneIn(4) ? r.product.withAgent(() => r.product.purge(top)) : r.product.purge(top));
  if (result === 'killed') throw new Error('the last purge has no kill');

  const reported: string[] = [];
  for (const line of result.lines) {
    const isExpected = line.action === 'remain' && site.settings.targets
      .some(({ name, storage }) => name === line.target && storage.isAppendOnly);
    if (isExpected) {
      reported.push(line.target);
    } else if (line.action === 'remain' || line.action === 'keep') {
      site.violate('no progress', `purge ${top}: ${JSON.stringify(line)}`);
    }
  }
  if (result.isComplete) {
    site.count('purges completed');
    site.purgedTags.push(...tags);
  } else if (reported.length === 0) {
    site.violate('no progress', `purge ${top}: exit status 1`);
  }
  await checkPurged(r, tags, reported);
  await r.oracle.auditAll();
  await r.work();
}
