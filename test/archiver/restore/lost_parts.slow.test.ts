/** A deleted file does not count as restored if a lost part can have a later version of it. */
import t from 'tap';
import type { Test } from 'tap';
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

async function check(t: Test, a: Archive, contents: string, status: number): Promise<void> {
  for (const paths of ['a/f', ['a/f', 'a/f']]) {
    const restored = await a.restore(paths, { args: { batchPaths: 1 } });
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
  await check(t, a, 'old', 1);
  t.notOk((await a.versions('a/f')).isComplete);

  setTime(t, a, 10 * YEAR_MS);
  await check(t, a, 'old', 0);
  t.ok((await a.versions('a/f')).isComplete);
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
