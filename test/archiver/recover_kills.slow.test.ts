/**
 * `scoutfs recover` can be killed at any point and run again: it then ends with the expected files
 * and exit status, and breaks no rule of `forks/oracle.ts`. The nightly run kills it after every
 * write.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { rollBack } from './forks/devices.js';
import { Explorer } from './forks/explore.js';
import { listsPath, treeText } from './forks/observe.js';
import { storePolicy, writeKit } from './forks/product.js';
import { beginRecovery, continueRecovery } from './forks/recover.js';
import { startWorld } from './forks/starts.js';
import { runAgent } from './forks/steps.js';
import { write } from './forks/users.js';

const KILLS = nightly() ? Infinity : 6;

/** The archived versions of `forks/starts.ts`: at `--at`, at the snapshot, and at the end. */
const PAST = ['accounts=accounts.1', 'db=db.1', 'draft=draft.1', 'erased=erased.1',
  'public=public.1', 'released=released.1'];
const SNAPSHOT = [...without(PAST, 'accounts'), 'accounts=accounts.2', 'notes=notes.1',
  'scratch=scratch.1'];
const NEWEST = [...without(PAST, 'accounts', 'db', 'public'), 'accounts=accounts.3', 'db=db.2',
  'notes=notes.1', 'private=private.1', 'thesis=thesis.1'];

/** The step `change` has deleted and renamed a file, and its writes are lost. */
const REPAIRED = [...without(NEWEST, 'erased', 'draft'), 'final=draft.1'];
/**
 * Both histories have archived new contents of `db` and `accounts`, so the newest one's stay. Only
 * one has deleted `public` and `scratch`, so they stay too.
 */
const MERGED = [...without(REPAIRED, 'db', 'accounts'), 'db=db.3', 'accounts=accounts.2',
  'public=public.1', 'scratch=scratch.1', 'staff/new13=staff-new13.1'];

/** The files of `forks/repacking.ts`. The write-ahead log returns only with its own database. */
const ORIGINALS = ['lab/run/results=lab-run-results.1', 'lab/run/secret=lab-run-secret.1',
  'repo/loose/a=repo-loose-a.1', 'repo/loose/b=repo-loose-b.1'];
const WITH_NEW_DB = [...ORIGINALS, 'repo/db/main=repo-db-main.2'];
const WITH_OLD_DB = [...ORIGINALS, 'repo/db/main=repo-db-main.1',
  'repo/db/main-wal=repo-db-main-wal.1'];

function without(files: readonly string[], ...paths: string[]): string[] {
  return files.filter((file) => !paths.some((path) => file.startsWith(`${path}=`)));
}

/** The status is 4 if the volume had contents without a copy, and has lost them. */
const RECOVERIES: readonly [
  title: string, start: string, sequence: string, status: number, files: string[],
][] = [
  ['a rebuild', 'archived', 'recover-no-dump', 0, NEWEST],
  ['the offline route', 'archived', 'recover-offline', 0, NEWEST],
  ['the offline route in the middle of a base', 'archived',
    'recover-offline,begin-base,recover-offline', 0, NEWEST],
  ['a rebuild of an earlier time', 'archived', 'recover-at', 0, PAST],
  ['a dump on two blank devices', 'archived', 'recover-both', 0, NEWEST],
  ['a dump from before a new key', 'rekeyed', 'recover-both', 0, NEWEST],
  ['a dump beside the old data device', 'archived', 'recover-meta', 0, NEWEST],
  ['a lost data device', 'archived', 'recover-data', 0, NEWEST],
  ['a lost data device with new writes', 'archived', 'change,recover-data', 4, REPAIRED],
  ['a rollback that catches up', 'archived', 'rollback-both,recover', 0, NEWEST],
  ['a rollback that keeps its state', 'archived', 'rollback-both,recover-keep', 0, SNAPSHOT],
  ['a rebuild beside an open tip', 'archived', 'rollback-both,takeover,work,recover-both', 4,
    MERGED],
  ['a rebuild after a repack', 'repacked', 'recover-no-dump', 4, WITH_NEW_DB],
  ['the offline route after a repack', 'repacked', 'recover-offline', 4, WITH_NEW_DB],
  ['a repack that only the dump has', 'unpacked', 'repack,dump,recover-both', 4, WITH_OLD_DB],
  ['a lost data device after a repack', 'unpacked', 'repack,recover-data', 4, WITH_OLD_DB],
  ['a lost metadata device after a repack and a purge', 'unpacked',
    'repack,purge,agent,recover-meta', 4, without(WITH_NEW_DB, 'lab/run/secret')],
];

for (const [title, start, sequence, status, files] of RECOVERIES) {
  void t.test(title, async (t) => {
    const explorer = new Explorer({ starts: [start], steps: [], kills: KILLS });
    const { whole, continued } =
      await explorer.runKilled(start, sequence.split(','), 'recover-again', nightly());

    const expected = [status, files.toSorted().join(' ')];
    t.strictSame(explorer.findings.lines(), []);
    t.strictSame([whole.status, treeText(whole.volume.tree)], expected);
    t.ok(continued.size >= 3, 'the kills have interrupted it');

    for (const [point, world] of continued) {
      t.strictSame([world.status, treeText(world.volume.tree)], expected,
        `killed after ${point} of ${whole.writes} writes`);
    }
  });
}

void t.test('the report has a file whose name looks like advice', async (t) => {
  const name = 'scoutfs recover --discard';
  const world = (await startWorld('archived')).next();
  await write(world, name);
  await runAgent(world);
  await rollBack(world, 'both');

  t.ok(await beginRecovery(world, { lost: 'none', rollback: 'keep-state' }));
  t.ok(listsPath(await continueRecovery(world), name));
});

const NEW_VOLUME = { lost: 'both', rollback: null, ignoresDump: true } as const;

void t.test('later parts appear between the format and the rebuild', async (t) => {
  const world = (await startWorld('lagging')).next();
  t.ok(await beginRecovery(world, NEW_VOLUME));
  world.regainTargets();

  const { status, report } = await continueRecovery(world);
  t.strictSame([status, report.filter((line) => !line.startsWith('note: '))], [0, []]);
  t.ok(world.mount.lookup('thesis'), 'it has a file of the later parts');
});

void t.test('the planned part is lost between the format and the rebuild', async (t) => {
  const world = (await startWorld('lagging')).next();
  world.regainTargets();
  t.ok(await beginRecovery(world, NEW_VOLUME));
  world.storage('near').isScrapped = true;

  const { status, report } = await continueRecovery(world);
  t.equal(status, 4);
  t.match(report.join('\n'), /^loss: the catalogue of .* is no longer readable, so the volume/m);
  t.notMatch(report.join('\n'), /^failure|may have been deleted/m);
});

void t.test('a file that a roll-forward cannot get from a lost target', async (t) => {
  const world = (await startWorld('archived')).next();
  world.kit = { ...world.kit, copies: ['near'] };
  await storePolicy(world);
  await writeKit(world);
  await write(world, 'single');
  await runAgent(world);
  world.storage('near').isScrapped = true;

  t.ok(await beginRecovery(world, { lost: 'both', rollback: null }));
  const report = (await continueRecovery(world)).report.join('\n');
  t.match(report, /^loss: single: the catalogue .* not the volume; .* target near is unreachable/m);
  t.notMatch(report, /may have been deleted/);
});
