/**
 * The test runner (scripts/test.js), run on a scratch checkout with small test files: its counts,
 * its exit status, and the list of expected skips.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { repoDir } from '../lib/shared.js';
import { Checkout } from './checkout.js';

const TESTS = {
  'good/passes': "t.test('a', async (t) => { t.pass('one'); t.pass('two'); });",
  'good/skips': `t.test('whole', { skip: 'needs root' }, async (t) => { t.fail('not run'); });
    t.test('part', async (t) => { t.equal(1, 2, 'nested', { skip: 'no tool: #1' }); });`,
  'good/skips_too': "t.test('whole', { skip: 'needs root' }, async () => {});",
  'bad/fails': "t.pass('one'); t.equal(1, 2, 'wrong');",
  'bad/crashes': "t.pass('one'); process.kill(process.pid, 'SIGKILL');",
  'bad/registers_nothing': '',
  'teardown/throws': "t.pass(); t.teardown(async () => { throw new Error('the cause'); });",
  'diagnostics/values': `const cycle = {}; cycle.self = cycle;
    t.fail('odd', { big: 1n, nested: { list: [2n] }, cycle, symbol: Symbol('s'), call() {},
      map: new Map([['k', 3]]) });`,
  'handles/closes': "await (await fs.promises.open('/dev/null')).close(); t.pass();",
  // An earlier garbage collection would add Node's own error.
  'handles/leaks': `import { open } from 'fs/promises'; t.pass();
    void open('/dev/null').then((handle) => { globalThis.kept = handle; });
    process.prependListener('exit', () => { delete globalThis.kept; });`,
  'handles/child_leaks': `import { spawnSync } from 'child_process';
    spawnSync(process.execPath, ['-e', 'void fs.promises.open("/dev/zero")']); t.pass();`,
};

const checkout = new Checkout(t, TESTS);

t.test('skips are counted and explained', async (t) => {
  t.strictSame(checkout.quick('good/'), { status: 0, lines: [
    'skipped: needs root: 2 in good/skips, good/skips_too',
    'skipped: no tool: #1: 1 in good/skips',
    '2 passed, 0 failed, 3 skipped',
  ] });
});

t.test('shards divide the files among them', async (t) => {
  t.strictSame(
    ['1/2', '2/2'].map((shard) => checkout.quick('good/', `--shard=${shard}`).lines.at(-1)),
    ['2 passed, 0 failed, 1 skipped', '0 passed, 0 failed, 2 skipped']);
  t.equal(checkout.quick('good/', '--shard=3/2').status, 2);
});

t.test('a run in which nothing passes fails', async (t) => {
  t.strictSame(checkout.quick('skips_too'), { status: 1, lines: [
    'skipped: needs root: 1 in good/skips_too',
    'failed: every test was skipped',
    '0 passed, 0 failed, 1 skipped',
  ] });
});

t.test('a leaked file handle fails its test, also in a child process', async (t) => {
  const { status, lines } = checkout.quick('handles/');
  t.equal(status, 1);
  t.equal(lines.pop(), '3 passed, 2 failed, 0 skipped');
  t.match(lines.sort(), [
    /handles.child_leaks.*leaked a file handle: .dev.zero/,
    /handles.leaks.*leaked a file handle: .dev.null/,
  ]);
});

t.test('failures, crashes and files without tests', async (t) => {
  const { status, lines } = checkout.quick('bad/');
  t.equal(status, 1);
  t.equal(lines.pop(), '1 passed, 3 failed, 0 skipped');
  t.strictSame(lines.sort(), [
    'failed: bad/crashes: exited with SIGKILL before the last test',
    'failed: bad/fails: wrong',
    'failed: bad/registers_nothing: neither ran nor skipped a test',
  ]);
});

t.test('the summary shows an error outside the assertions', async (t) => {
  t.equal(checkout.quick('teardown/').status, 1);
  t.match(checkout.output, /^failed: teardown.throws: exited.*(\n {4}.*)*Error: the cause$/m);
});

t.test('the summary shows diagnostics that JSON cannot represent', async (t) => {
  const { status, lines } = checkout.quick('diagnostics/');
  t.equal(status, 1);
  t.strictSame(lines, ['failed: diagnostics/values: odd', '0 passed, 1 failed, 0 skipped']);

  const summary = checkout.output.slice(checkout.output.indexOf('failed: diagnostics/'));
  for (const text of ['big: 1n', 'nested: { list: [ 2n ] }', '[Circular', 'symbol: Symbol(s)',
    '[Function: call]', "map: Map(1) { 'k' => 3 }"]) {
    t.match(summary, text, text);
  }
});

t.test('--strict-skips accepts only the listed skips', async (t) => {
  checkout.write('test/expected-skips.txt',
    '# comment\n\ngood/skips | needs root | why\n* | no tool | why\n');
  t.strictSame(checkout.quick('--strict-skips', 'good/'), { status: 1, lines: [
    'skipped: needs root: 1 in good/skips',
    'skipped: no tool: #1: 1 in good/skips',
    'failed: good/skips_too: whole: skipped (needs root), but test/expected-skips.txt does not ' +
      'list that',
    '2 passed, 1 failed, 2 skipped',
  ] });
  checkout.write('test/expected-skips.txt', '* | needs root\n');
  t.strictSame(checkout.quick('--strict-skips', 'good/'), { status: 2,
    lines: ['test/expected-skips.txt:1: expected FILE | REASON | WHY CI ACCEPTS IT'] });
});

t.test('the committed list is valid, and names only existing files', async (t) => {
  const list = fs.readFileSync(join(repoDir, 'test', 'expected-skips.txt'), 'utf8');
  checkout.write('test/expected-skips.txt', list);
  t.strictSame(checkout.quick('--strict-skips', 'passes'),
    { status: 0, lines: ['2 passed, 0 failed, 0 skipped'] });

  const exists = (name: string): boolean => ['test', 'slow.test']
    .some((suffix) => fs.existsSync(join(repoDir, 'test', `${name}.${suffix}.ts`)));
  t.strictSame([...list.matchAll(/^[\w/]+/gm)].map(([name]) => name)
    .filter((name) => !exists(name)), []);
});
