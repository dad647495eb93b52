/**
 * After a lagging target has returned, two timelines have the same part and inode numbers. `ls`,
 * `versions`, `restore`, users' permissions and `purge` must still agree with what was written.
 * SCOUTFS_SEED and SCOUTFS_SEEDS select the histories.
 */
import t from 'tap';
import type { Test } from 'tap';
import { updateIndex } from '../../../host/archiver/catalogue/index/indexer.js';
import { parsePartKey, timelineOf } from '../../../host/archiver/catalogue/part.js';
import { publish } from '../../../host/archiver/recovery/open_tips.js';
import { listVersions } from '../../../host/archiver/restore/path_versions.js';
import { seeded } from '../../lib/core.js';
import { nightly } from '../../lib/mounted.js';
import { SEEDED, seedRange } from '../../lib/seeds.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { purgeIn } from '../purge_scene.js';
import { BOB } from '../users/in_process.js';
import { EAGER_INDEX, sourceOf } from './archive.js';
import { isStored, list, read, restored } from './forked_readers.js';
import type { Moment, Recovered, Version } from './forked_site.js';
import { ForkedSite, PATHS } from './forked_site.js';
import { put } from './site.js';

const listingOf = (files: Iterable<[string, Version]>): Map<string, [number, string]> =>
  new Map([...files].map(([path, { text }]) => [path, [text.length, 'restorable']]));

/**
 * The last version of each deleted path: from the current history if that has had the path.
 * A dump continues the shared history, and a rebuilt volume begins with the files that it got.
 */
function lastVersions(site: ForkedSite, recovered: Recovered): Map<string, Version> {
  const { abandoned, current, shared } = site;
  const moments = recovered === 'dump' ? [...abandoned, ...shared, ...current] : site.moments;
  const versions = moments.flatMap(({ files }) => [...files]);
  return new Map(versions.filter(([path]) => !site.exists(path)));
}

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

function privateVersions(path: string, moments: readonly Moment[]): Version[] {
  return moments.flatMap(({ files }) => files.get(path) ?? []).filter((each) => each.isPrivate);
}

/**
 * Whether a user may read a version, by docs/reference/user-restore.md. Access can also be revoked
 * by a later file at the path, or by the file's last state before a recovery.
 * @param later the current history, from a moment with that version
 */
function accessTo(site: ForkedSite, path: string, { fileId }: Version, later: readonly Moment[]):
'granted' | 'denied' | 'either' {
  const isSameFile = (other: Version): boolean => other.fileId === fileId;
  const revoking = privateVersions(path, later);
  if (revoking.some(isSameFile)) return 'denied';

  const wasPrivate = privateVersions(path, site.abandoned).some(isSameFile);
  return wasPrivate || revoking.length > 0 ? 'either' : 'granted';
}

/** All files are root's. A chmod in the current history also protects the earlier versions. */
async function checkUser(t: Test, site: ForkedSite, deleted: Map<string, Version>): Promise<void> {
  const { abandoned, current, shared } = site;
  const history = [...shared, ...current];
  for (const [i, moment] of history.entries()) {
    const { atMs, files } = moment;
    const listed = await list(site, { atMs, user: BOB });
    for (const [path, version] of files) {
      const access = accessTo(site, path, version, history.slice(i));
      const state = listed.get(path)?.[1];
      if (access === 'denied') t.equal(state, 'denied', `${path} at ${atMs} is private`);
      if (access === 'granted' && current.includes(moment)) {
        t.equal(state, 'restorable', `${path} at ${atMs} is public`);
      }
    }
  }

  for (const { atMs, files } of abandoned) {
    const listed = await list(site, { atMs, user: BOB });
    for (const [path] of [...files].filter(([, { isPrivate }]) => isPrivate)) {
      t.equal(listed.get(path)?.[1], 'denied', `${path} at ${atMs} was private`);
    }
  }

  for (const [path, version] of deleted) {
    const last = current.findLast(({ files }) => files.has(path));
    const access = last === undefined ? 'either' : accessTo(site, path, version, [last]);
    const text = await restored(site, path, { user: BOB });

    const isRefused = version.isPrivate || (access === 'either' && text === null);
    t.equal(text, isRefused ? null : version.text, `a user restores ${path}`);
  }
}

async function checkPurge(t: Test, site: ForkedSite, paths: readonly string[]): Promise<void> {
  const { s } = site;
  let kept = PATHS;
  for (const path of paths) {
    const { isComplete } = await s.with((ctx) => purgeIn(ctx, path), site.mount.volume());
    kept = kept.filter((each) => each !== path);

    const remaining = site.textsOf(path).filter((text) => isStored(site, text));
    const lost = kept.flatMap((each) => site.textsOf(each)).filter((text) => !isStored(site, text));
    t.strictSame({ isComplete, remaining, lost }, { isComplete: true, remaining: [], lost: [] },
      `purge ${path}`);
  }
}

function index({ s, mount }: ForkedSite): Promise<unknown> {
  return s.with((ctx) => updateIndex({
    random: ctx.effects.random, log: ctx.log, stop: ctx.stop, now: () => ctx.now(),
    checkOwner: () => Promise.resolve(), catalogue: ctx.catalogue,
  }, memoryScratch, false, EAGER_INDEX), mount.volume());
}

for (const seed of seedRange(nightly() ? 80 : 2)) {
  const recovered = seed % 2 === 0 ? 'dump' : 'rebuild';
  const hasIndex = seed % 4 >= 2;

  void t.test(`seed ${seed}: after a ${recovered}, index: ${hasIndex}`, SEEDED, async (t) => {
    const site = await ForkedSite.build(recovered, seeded(seed));
    if (hasIndex) await index(site);
    await checkRoot(t, site, lastVersions(site, recovered));
    await checkUser(t, site, lastVersions(site, recovered));

    await site.discardAbandoned();
    const deleted = lastVersions(site, recovered);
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
