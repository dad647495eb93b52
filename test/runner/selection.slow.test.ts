/**
 * `--changed`, `--resume` and `npm run check` run every file that a change can affect.
 */
import { readFileSync } from 'node:fs';
import t from 'tap';
import { skipWithout } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';
import { Checkout } from './checkout.js';

const skip = skipWithout('git');
/** In this file, that code would make the test itself depend on the whole checkout. */
const MODULES = JSON.parse(readFileSync(`${repoDir}/test/runner/access_forms.json`, 'utf8')) as
  Record<string, string>;

function selected(checkout: Checkout, option: string): string[] {
  return checkout.quick('--list', option).lines.flatMap((line) => line.split(' ')).sort();
}

t.test('--changed needs no earlier run', { skip }, async (t) => {
  const checkout = new Checkout(t, {});
  for (const [name, code] of Object.entries(MODULES)) checkout.writeModule(name, code);
  const all = ['computed', 'directory', 'imports', 'page', 'program', 'simulation', 'thread'];
  t.strictSame(selected(checkout, '--changed'), all, 'without git');

  checkout.commit();
  t.match(checkout.quick('--changed'), { status: 0, lines: [/^7 of 7 files/, /^0 passed/] });

  for (const [path, affected] of Object.entries({
    'host/b.ts': ['computed', 'directory', 'imports', 'program', 'thread'],
    'host/dir/new.ts': ['computed', 'directory', 'program'],
    'host/new.ts': ['computed', 'program'],
    'docs/page': ['computed', 'page'],
    'test/thread.test.ts': ['computed', 'thread'],
    'assembly/new.ts': all,
  })) {
    checkout.write(path, 'changed');
    t.strictSame(selected(checkout, '--changed'), affected, path);
    checkout.commit();
  }

  checkout.git('switch', '--create', 'topic');
  checkout.git('mv', 'docs/page', 'docs/other');
  checkout.commit();
  t.strictSame(selected(checkout, '--changed'), ['computed', 'page'], 'a rename on a branch');
  t.strictSame(selected(checkout, '--since=HEAD'), []);
  t.equal(checkout.quick('--since=nothing').status, 2);
});

t.test('--resume trusts only a complete pass with the same inputs', { skip }, async (t) => {
  const checkout = new Checkout(t, {
    'a/fails': 't.fail();',
    'b/passes': 'import "../../host/a.js";\nt.pass();',
    'c/skips': 't.pass(); t.pass("part", { skip: "no tool" });',
  });
  const all = ['a/fails', 'b/passes', 'c/skips'];
  checkout.writeModule('host/a', '');
  checkout.commit();
  checkout.quick();
  t.strictSame(selected(checkout, '--resume'), ['a/fails', 'c/skips']);
  t.strictSame(selected(checkout, '--changed'), ['a/fails'], 'a failure without a change');

  checkout.env['SCOUTFS_SEED'] = '2';
  t.strictSame(selected(checkout, '--resume'), all, 'another seed');
  delete checkout.env['SCOUTFS_SEED'];

  checkout.write('host/a.ts', 'throw 1;');
  t.equal(checkout.quick('passes').status, 0);
  checkout.writeModule('host/a', 'throw 1;');
  t.strictSame(selected(checkout, '--resume'), all, 'a pass on an outdated build');
});

t.test('npm run check', { skip }, async (t) => {
  const affected = 'import "../../host/a.js";\nt.pass();';
  const checkout = new Checkout(t, { 'tidy/a': affected, 'fs/a.slow': affected,
    'mounted/a': affected, 'mounted/package': affected, 'fs/other': 't.fail();' });
  checkout.write('package.json',
    JSON.stringify({ type: 'module', scripts: { types: 'test ! -e wrong', lint: 'echo linted' } }));
  checkout.env['npm_config_update_notifier'] = 'false';
  checkout.commit();
  checkout.writeModule('host/a', '');

  t.equal(checkout.run('check').status, 0);
  t.strictSame(checkout.finished, ['fs/a', 'tidy/a']);
  t.match(checkout.output, /^linted \S+ host\/a.ts$/m);
  t.match(checkout.output, 'affected files on real mounts: 2;');

  checkout.write('wrong', '');
  t.equal(checkout.run('check', '--mounted').status, 1);
  t.strictSame(checkout.finished, [], 'no test runs after a type error');

  checkout.git('clean', '--force', 'wrong');
  t.equal(checkout.run('check', '--mounted').status, 0);
  t.strictSame(checkout.finished, ['mounted/a', 'mounted/package']);
});
