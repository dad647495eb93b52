/** A deleted file does not count as restored if a lost part can have a later version of it. */
import t from 'tap';
import type { Test } from 'tap';
import type { KnownParts } from '../../../host/archiver/restore/user/known_parts.js';
import { DIR, FILE, deleted, keyOf, line } from '../catalogue/crafted.js';
import { Archive, archived, file, recordOf } from './archive.js';

const YEAR_MS = 365 * 86_400_000;

const spoiled = (text: string): string => text.replace('"uid":', '"uid":"x","was":');

/** `a/f` is "old" in part 1, "new" in part 2, and deleted in part 4. Part 5 is a base. */
async function deletedFile(t: Test, alter = (text: string) => [text]): Promise<Archive> {
  const a = new Archive(t);
  const [first, second] = await a.pack([a.near], 'old', 'new');
  a.part([line(2, DIR, [[1, 'a']]), archived(4, [[2, 'f']], first)]);
  a.part(alter(file(4, [[2, 'f']], 2, 3, [recordOf(2, second)])));
  a.part([]);
  a.part([deleted(4)]);
  a.unwritten.add(1n);
  a.part([line(2, DIR, [[1, 'a']])], { base: 5 });
  setTime(t, a, 6000);
  return a;
}

function setTime(t: Test, a: Archive, timeMs: number): void {
  t.capture(a.clock, 'now', () => ({ sec: timeMs / 1000, nsec: 0 }));
}

function remove(a: Archive, part: number): void {
  for (const target of [a.near, a.far]) target.objects.delete(keyOf(part));
}

/** Of a volume that has expired the parts below `floor`. */
const volumeWith = (floor: number): KnownParts => ({ written: 5, last: 5, floor,
  entry: () => Promise.resolve({ ids: [], timeMs: 0, size: 1, confirmed: true }) });

async function check(t: Test, a: Archive, contents: string, status: number, known?: KnownParts):
Promise<void> {
  for (const paths of ['a/f', ['a/f', 'a/f']]) {
    const restored = await a.restore(paths, { args: { batchPaths: 1 }, ...known && { known } });
    t.strictSame([Object.values(a.files()), restored.status], [[contents], status]);
    t.equal(/part 2 .* later version/.test(a.err), status === 1, a.err);
  }
}

t.test('a corrupt part', async (t) => {
  const a = await deletedFile(t);
  for (const target of [a.near, a.far]) target.corrupt(keyOf(2), 30);
  await check(t, a, 'old', 1);
});

t.test('a missing part, until it can have expired', async (t) => {
  const a = await deletedFile(t);
  remove(a, 2);
  const known = volumeWith(1);
  await check(t, a, 'old', 1, known);
  t.notOk((await a.versions('a/f', { known })).isComplete);

  setTime(t, a, 10 * YEAR_MS);
  await check(t, a, 'old', 0, known);
  t.ok((await a.versions('a/f', { known })).isComplete);
});

t.test('a part that has expired under a shorter keep', async (t) => {
  const a = await deletedFile(t);
  remove(a, 2);
  await check(t, a, 'old', 0, volumeWith(5));
  t.notMatch(a.err, /part 2/);
  t.ok((await a.versions('a/f', { known: volumeWith(5) })).isComplete);

  await check(t, a, 'old', 0);
  t.match(a.err, /warning: catalogue part 2 has expired .* or is lost/, 'without a volume');
  t.ok((await a.versions('a/f')).isComplete);
});

t.test('a corrupt part that the chain bypasses, unless a part descends from it', async (t) => {
  for (const [previous, status] of [[7, 0], [6, 1]] as const) {
    const a = await deletedFile(t);
    a.part([], { base: 5 });
    a.part([], { base: 5, previous: 5 });
    a.part([], { base: 5, previous });
    a.part([line(2, DIR, [[1, 'a']])], { base: 9 });
    for (const target of [a.near, a.far]) target.corrupt(keyOf(6), 30);
    t.equal((await a.restore('a/f')).status, status, a.err);
  }
});

t.test('an invalid line of the file, or of one that has replaced it', async (t) => {
  await check(t, await deletedFile(t, (text) => [spoiled(text)]), 'old', 1);
  const successor = [deleted(4), spoiled(line(6, FILE, [[2, 'f']]))];
  await check(t, await deletedFile(t, () => successor), 'old', 1);
});

t.test('an invalid line that is superseded, or has another name', async (t) => {
  await check(t, await deletedFile(t, (text) => [spoiled(text), text]), 'new', 0);
  const other = spoiled(line(6, FILE, [[2, 'g']]));
  await check(t, await deletedFile(t, (text) => [text, other]), 'new', 0);
});
