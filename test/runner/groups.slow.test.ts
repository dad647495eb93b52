/**
 * Which files `npm test` and a whole CI run test and lint, by recorded cost and by commit.
 */
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { ESLint } from 'eslint';
import type { Test } from 'tap';
import t from 'tap';
import { skipWithout } from '../lib/mounted.js';
import { Checkout } from './checkout.js';

const skip = skipWithout('git');
const ROTATING = ['mounted/a', 'mounted/b', 'mounted/c'];
/** Each commit misses a given one of three shards with a probability of 2/3. */
const COMMITS_MAX = 60;

function listed(checkout: Checkout, ...args: string[]): string[] {
  return checkout.run('test', '--list', ...args).lines.flatMap((line) => line.split(' ')).sort();
}

/** Each rotating file costs so much that it fills a shard. */
function withRotation(t: Test): Checkout {
  const checkout = new Checkout(t, {});
  for (const name of [...ROTATING, 'mounted/guard']) checkout.writeTest(name, 't.pass();');
  checkout.write('test/rotating-files.txt', `# comment\n${ROTATING.join('\n')}\n`);
  checkout.write('test/costs.tsv', ROTATING.map((name) => `${name}\t1\t140\n`).join(''));
  return checkout;
}

t.test('expensive quick files leave npm test, but not CI', async (t) => {
  const costly = ['fs/costly', 'mounted/package', 'tidy/costly'];
  const checkout = new Checkout(t, {});
  for (const name of [...costly, 'fs/cheap', 'fs/new']) checkout.writeTest(name, '');
  checkout.write('test/costs.tsv',
    `fs/cheap\t60\t1\n${costly.map((name) => `${name}\t1\t60\n`).join('')}`);

  t.strictSame(listed(checkout, 'quick'), ['fs/cheap', 'fs/new', 'mounted/package', 'tidy/costly']);
  t.strictSame(listed(checkout, 'slow'), ['fs/costly']);
  t.strictSame(listed(checkout, 'ci'), ['fs/costly']);
  t.strictSame(listed(checkout, 'quick', 'fs/costly'), ['fs/costly'], 'a word still finds it');
  t.strictSame(listed(checkout, 'quick,slow', 'fs/costly'), ['fs/costly'], 'and only once');
});

t.test('commits select every rotating file, and always the others', { skip }, async (t) => {
  const checkout = withRotation(t);
  const seen = new Set<string>();

  for (let i = 0; i < COMMITS_MAX && seen.size < ROTATING.length; i++) {
    checkout.commit();
    const [rotating = '', ...others] = listed(checkout, 'ci');
    t.strictSame(others, ['mounted/guard']);
    seen.add(rotating);
  }
  t.strictSame([...seen].sort(), ROTATING);
});

t.test('a selection can be repeated', { skip }, async (t) => {
  const checkout = withRotation(t);
  let commit = '';
  // A tree without git selects the first file, which would hide an ignored commit.
  for (let i = 0; i < COMMITS_MAX; i++) {
    checkout.commit();
    commit = checkout.commit();
    if (!listed(checkout, 'ci').includes('mounted/a')) break;
  }

  const { status, lines } = checkout.run('test', 'ci');
  const ran = checkout.finished;
  const [chosen = ''] = ran;
  t.equal(status, 0);
  t.not(chosen, 'mounted/a');
  t.strictSame(lines.slice(1, 3), [`rotation: included: ${chosen}`,
    `rotation: omitted: ${ROTATING.filter((name) => name !== chosen).join(' ')}`]);

  const [, command = ''] = lines[0]?.split(`commit ${commit} selects: node scripts/test.js `) ?? [];
  t.strictSame(listed(checkout, ...command.split(' ')), [chosen], 'with the printed command');

  const clone = withRotation(t);
  clone.git('init');
  clone.git('fetch', '--depth=1', `file://${checkout.dir}`, 'main');
  clone.git('reset', 'FETCH_HEAD');
  t.equal(clone.git('rev-list', '--count', 'HEAD'), '1');
  t.strictSame(listed(clone, 'ci'), ran, 'in a shallow clone');

  rmSync(join(clone.dir, '.git'), { recursive: true });
  t.match(clone.run('test', 'ci'), { status: 0, lines: [/without git selects: .*--shard=1\/3$/] });
  t.strictSame(clone.finished, ['mounted/a', 'mounted/guard']);
});

t.test('lint omits only older tests', { skip }, async (t) => {
  const older = Array.from({ length: 16 }, (_, i) => `test/older/${i}.ts`);
  const others = ['bench/recent.ts', 'host/older.ts', 'host/test/older.ts', 'test/fs/recent.ts'];
  const checkout = new Checkout(t, {});
  const linted = async (paths: string[]): Promise<string[]> => {
    const ignorePatterns = checkout.run('lint_rotation').lines
      .map((line) => line.replace('--ignore-pattern=', ''));
    const eslint = new ESLint({ cwd: checkout.dir, ignorePatterns, overrideConfigFile: true,
      overrideConfig: { files: ['**/*.ts'] } });
    const isIgnored = await Promise.all(paths.map((path) => eslint.isPathIgnored(path)));
    return paths.filter((_, i) => isIgnored[i] === false);
  };

  for (const path of [...older, ...others]) checkout.write(path, '');
  t.strictSame(await linted(older), older, 'nothing without git');
  checkout.commit();
  t.strictSame(await linted(older), older, 'nothing in a short history');

  for (const path of others.filter((name) => name.includes('recent'))) checkout.write(path, '1');
  for (let i = 0; i < 100; i++) checkout.commit();
  t.strictSame(await linted(others), others);
  t.equal((await linted(older)).length, older.length / 8);
});
