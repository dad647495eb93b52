/**
 * The runner's processes: batches, daemons, and the recorded costs.
 */
import { existsSync } from 'node:fs';
import t from 'tap';
import { pidPath } from '../../host/env/os/proc.js';
import { Checkout } from './checkout.js';

t.test('files share a process, but not their hooks', async (t) => {
  const logging = (name: string): string => `
    const log = (text) => fs.appendFileSync('log', text + ' ');
    fs.writeFileSync('${name}.pid', String(process.pid));
    t.teardown(() => log('end-${name}'));
    t.afterEach(() => log('after-${name}'));
    t.test('case', async (t) => { await fs.promises.stat('.'); log('${name}'); t.pass(); });`;
  const checkout = new Checkout(t, { 'd/a': logging('a'), 'd/b': logging('b') });

  t.strictSame(checkout.quick(), { status: 0, lines: ['2 passed, 0 failed, 0 skipped'] });
  t.equal(checkout.read('a.pid'), checkout.read('b.pid'));
  t.equal(checkout.read('log'), 'a after-a end-a b after-b end-b ');
});

t.test('t.testdir() works in a full batch', async (t) => {
  const files = Array.from({ length: 16 }, (_, i) => [`d/file${i}`, 't.ok(t.testdir());'] as const);
  t.equal(new Checkout(t, Object.fromEntries(files)).quick().status, 0);
});

t.test('files that change the process stay alone', async (t) => {
  const checkout = new Checkout(t, { 'd/a': '', 'd/b': '', 'd/env': 'process.env["A"] = "1";',
    'd/hook': 'import "./hooks.js";', 'd/patch': 'import "./patches.js";' });
  checkout.writeModule('test/d/hooks', 't.teardown(remove);');
  checkout.writeModule('test/d/patches', 'Map.prototype.get = null;');

  t.strictSame(checkout.quick('--list').lines, ['d/a d/b', 'd/env', 'd/hook', 'd/patch']);
});

t.test('a batch stays failed if its files pass alone', async (t) => {
  const checkout = new Checkout(t, { 'd/a': 'Math.leak = true; t.pass();' });
  for (const failure of ['t.fail()', 'process.reallyExit(0)', 'throw new Error()']) {
    checkout.writeTest('d/b', `t.pass(); if (Math.leak) ${failure};`);
    checkout.commit();
    t.equal(checkout.quick('--resume').status, 1, failure);
    t.match(checkout.output, /^failed: d\/b: passes alone, but failed .* process with d\/a$/m);
  }
});

t.test('daemons are counted, and do not outlive their test', async (t) => {
  const checkout = new Checkout(t, { daemon: `import { execSync } from 'child_process';
    execSync('setsid --fork ${process.execPath} daemon.cjs');
    t.pass();` });
  checkout.write('daemon.cjs', `const fs = require('fs');
    while (process.cpuUsage().user < 1.5e6) for (let i = 0; i < 1e6; i++);
    fs.writeFileSync('pid', String(process.pid));
    fs.closeSync(1);
    fs.closeSync(2);
    setTimeout(() => {}, 600_000);`);

  t.equal(checkout.quick().status, 0);
  t.ok(Number(/([\d.]+) s CPU/.exec(checkout.output)?.[1]) >= 1.5, checkout.output);
  t.notOk(existsSync(pidPath(Number(checkout.read('pid')), 'stat')));
});

t.test('the cost table orders files and balances shards', async (t) => {
  const checkout = new Checkout(t, { 'a/x': '', 'b/x': '', 'c/x': '', 'new/x': '' });
  checkout.write('test/costs.tsv', 'a/x\t10\t0.5\nb/x\t1\t3.0\nc/x\t20\t0.2\n');
  t.strictSame(checkout.quick('--list', '--shard=1/2').lines, ['b/x']);
  t.strictSame(checkout.quick('--list', '--shard=2/2').lines, ['c/x', 'a/x', 'new/x']);

  checkout.write('test/costs.tsv', 'a/x 10\n');
  t.match(checkout.quick(), { status: 2, lines: [/^test\/costs.tsv:1: expected/] });
});

t.test('an update of the table takes the files that passed', async (t) => {
  const checkout = new Checkout(t, { 'a/passes': 't.pass();', 'b/fails': 't.fail();' });
  checkout.quick();
  checkout.write('ci.log', checkout.output);
  const [, wall, cpu] = /(\S+) s +(\S+) s CPU {2}a/.exec(checkout.output) ?? [];

  for (const logs of [[], ['ci.log']]) {
    checkout.write('test/costs.tsv', 'a/passes\t999\t999\nb/fails\t999\t999\ngone\t1\t1\n');
    t.equal(checkout.run('costs', '--update', ...logs).status, 0);
    t.strictSame(checkout.read('test/costs.tsv').split('\n').slice(1),
      [['a/passes', wall, cpu].join('\t'), 'b/fails\t999.0\t999.0', '']);
  }
});
