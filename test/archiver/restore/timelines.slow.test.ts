/**
 * After a lagging target has returned, two timelines have the same part and inode numbers. `ls`,
 * `versions`, `restore`, users' permissions and `purge` must still agree with what was written.
 * SCOUTFS_SEED and SCOUTFS_SEEDS select the histories.
 */
import t from 'tap';
import type { Test } from 'tap';
import { parsePartKey, timelineOf } from '../../../host/archiver/catalogue/part.js';
import { publish } from '../../../host/archiver/keeper/close_tips.js';
import { listVersions } from '../../../host/archiver/restore/path_versions.js';
import { seeded } from '../../lib/core.js';
import { nightly } from '../../lib/mounted.js';
import { SEEDED, seedRange } from '../../lib/seeds.js';
import { purgeIn } from '../purge_scene.js';
import { BOB } from '../users/in_process.js';
import { sourceOf } from './archive.js';
import type { Seen } from './forked_oracle.js';
import { lastVersions, mayUserRead, purgeOf, seenAt } from './forked_oracle.js';
import { index, isStored, list, read, restored } from './forked_readers.js';
import type { Moment, Version } from './forked_site.js';
import { ForkedSite, PATHS } from './forked_site.js';
import { put } from './site.js';

const listingOf = (files: Iterable<[string, Version]>): Map<string, [number, string]> =>
  new Map([...files].map(([path, { text }]) => [path, [text.length, 'restorable']]));

async function checkRoot(t: Test, site: ForkedSite, deleted: Map<string, Version>): Promise<void> {
  for (const { atMs, files } of site.moments) {
    t.strictSame(await list(site, { atMs }), listingOf(files), `ls --at ${atMs}`);
  }
  t.strictSame(await list(site, {}), listingOf(deleted), 'ls --deleted');

  for (const [path, { text }] of deleted) {
    t.equal(await restored(site, path, {}), text, `restore ${path}`);
  }

  for (const path of PATHS.filter((each) => site.textsOf(each).length > 0)) {
    const { versions } = await read(site, {}, (r, mount) => listVersions(r, sourceOf(path), mount));
    const texts = new Set<string | null>();
    for (const { atMs } of versions) texts.add(await restored(site, path, { atMs }));
    t.strictSame([...texts], site.textsOf(path), `versions ${path}`);
  }
}

async function checkUser(t: Test, site: ForkedSite, deleted: Map<string, Seen>): Promise<void> {
  for (const moment of site.moments) {
    const { atMs } = moment;
    const listed = await list(site, { atMs, user: BOB });
    const expected = seenAt(site, moment)
      .map((seen) => [seen.path, mayUserRead(site, seen) ? 'restorable' : 'denied'] as const);
    t.strictSame(new Map([...listed].map(([path, [, state]]) => [path, state])), new Map(expected),
      `a user's ls --at ${atMs}`);
  }

  for (const [path, seen] of deleted) {
    t.equal(await restored(site, path, { user: BOB }), mayUserRead(site, seen) ? seen.text : null,
      `a user restores ${path}`);
  }
}

async function checkPurge(t: Test, site: ForkedSite, paths: readonly string[]): Promise<void> {
  const all = [...new Set(PATHS.flatMap((path) => site.textsOf(path)))];
  let kept = all;
  for (const path of paths) {
    const { isComplete } = await site.s.with((ctx) => purgeIn(ctx, path), site.mount.volume());
    const stored = all.filter((text) => isStored(site, text));

    const { erased, reported } = purgeOf(site, path);
    kept = kept.filter((text) => !erased.includes(text));
    t.strictSame({ isComplete, stored },
      { isComplete: !kept.some((text) => reported.includes(text)), stored: kept }, `purge ${path}`);
  }
}

for (const seed of seedRange(nightly() ? 80 : 2)) {
  const recovered = seed % 2 === 0 ? 'dump' : 'rebuild';
  const hasIndex = seed % 4 >= 2;

  void t.test(`seed ${seed}: after a ${recovered}, index: ${hasIndex}`, SEEDED, async (t) => {
    const site = await ForkedSite.build(recovered, seeded(seed));
    if (hasIndex) await index(site);
    await checkRoot(t, site, lastVersions(site));
    await checkUser(t, site, lastVersions(site));

    await site.discardAbandoned();
    const deleted = lastVersions(site);
    await checkRoot(t, site, deleted);
    await checkUser(t, site, deleted);
    await checkPurge(t, site, [...deleted.keys()]);
  });
}

for (const recovered of ['rebuild', 'dump'] as const) {
  void t.test(`after a ${recovered}, an uncopied file gets a version of its history`, async (t) => {
    const beforeReturn = async ({ s, mount, current }: ForkedSite): Promise<void> => {
      for (const path of current.at(-1)?.files.keys() ?? []) {
        mount.unlink(path);
        await put(mount, { [path]: 'uncopied' });
      }
      await s.with(publish, mount.volume());
    };
    const site = await ForkedSite.build(recovered, seeded(2), { beforeReturn });

    const { files } = site.current.at(-1) as Moment;
    t.not(files.size, 0);
    for (const [path, { text }] of files) t.equal(await restored(site, path, {}), text, path);
  });
}

void t.test('a version that both timelines have is listed with its earliest time', async (t) => {
  // These changes move one file to the same path in both histories.
  const site = await ForkedSite.build('dump', seeded(66));
  await checkRoot(t, site, lastVersions(site));
});

void t.test('--at warns if the end of an overlapping timeline has expired', async (t) => {
  const site = await ForkedSite.build('rebuild', seeded(1));
  const { near, far } = site.s;
  const [first, second] = site.current as [Moment, Moment];
  const parts = [...near.objects.keys()].flatMap((key) => parsePartKey(key) ?? []);
  const timelines = new Set(parts.map(({ id }) => timelineOf(id)));
  await site.discardAbandoned();

  const warnings: string[] = [];
  const request = { atMs: second.atMs, err: (line: string) => warnings.push(line) };
  await list(site, request);
  t.notMatch(warnings.join(), /may have expired/);

  // Retention keeps single parts by their number, and so in both timelines.
  const lastKept = parts.filter(({ timeMs }) => timeMs <= first.atMs)
    .reduce((a, b) => (a.timeMs > b.timeMs ? a : b));
  for (const { objects } of [near, far]) {
    for (const key of objects.keys()) {
      const part = parsePartKey(key);
      if (part === null || !timelines.has(timelineOf(part.id))) continue;
      if (part.number > lastKept.number) objects.delete(key);
    }
  }
  await list(site, request);
  t.match(warnings.join(), /may have expired/);
});

void t.test("another timeline's part does not stand in for a lost one", async (t) => {
  const site = await ForkedSite.build('rebuild', seeded(1));
  const { near, far } = site.s;
  const request = { atMs: site.current[0]?.atMs ?? 0, user: BOB };
  t.not((await list(site, request)).size, 0);

  // The abandoned timeline is only on the other target. The lost part may have had a chmod.
  const newest = [...far.objects.keys()].filter((key) => parsePartKey(key) !== null).sort().at(-1);
  for (const { objects } of [near, far]) objects.delete(newest ?? '');
  const numbers = [...near.objects.keys()].map((key) => parsePartKey(key)?.number);
  t.ok(numbers.includes(parsePartKey(newest ?? '')?.number), 'its number is still listed');
  t.equal((await list(site, request)).size, 0);
});
