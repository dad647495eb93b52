/**
 * The nightly run: its time limit, its queue, and its cleanup.
 */
import { existsSync } from 'node:fs';
import t from 'tap';
import { pidPath } from '../../host/env/os/proc.js';
import { skipWithout } from '../lib/mounted.js';
import { Checkout } from './checkout.js';

const skip = skipWithout('git');
/** Marks a file as having a nightly variant, without marking this one. */
const LONG = ['// nightly', '()\n'].join('');
const HANG = `process.on('SIGTERM', () => {});
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 600_000);`;

t.test('a unit that never ends is stopped in time, and starves no other', { skip }, async (t) => {
  const checkout = new Checkout(t, {
    'mounted/a': `${LONG} import os from 'os';
      fs.writeFileSync('dir.log', fs.mkdtempSync(os.tmpdir() + '/left'));
      fs.writeFileSync('pid.log', String(process.pid));
      ${HANG}`,
    'mounted/b': `${LONG} t.equal(process.env.SCOUTFS_NIGHTLY, '1');`,
  });
  const commit = checkout.commit();

  const startMs = performance.now();
  t.equal(checkout.run('nightly', '--minutes', '0.4').status, 1, 'nothing has passed');
  t.ok(performance.now() - startMs < 24_000);
  t.strictSame(checkout.finished, ['long:mounted/a  interrupted']);
  t.match(checkout.output, 'too long: long:mounted/a needs --minutes 1 or more');
  t.notOk(existsSync(checkout.read('dir.log')));
  t.notOk(existsSync(pidPath(Number(checkout.read('pid.log')), 'stat')));
  t.match(checkout.run('nightly', '--list').lines,
    ['long:mounted/b\tnever run', `long:mounted/a\tinterrupted\t${commit}\t`]);

  t.equal(checkout.run('nightly', '--minutes', '0.4').status, 0);
  t.ok(checkout.finished.includes('long:mounted/b'));
  t.match(checkout.output, `1 of 2 units have passed on ${commit}\n`);

  t.equal(checkout.run('nightly', '--list', '--resume').lines.length, 1);
  checkout.commit();
  t.equal(checkout.run('nightly', '--list', '--resume').lines.length, 2, 'another commit');
});

t.test('a unit that is known to be too long waits, but not indefinitely', async (t) => {
  const checkout = new Checkout(t, { recent: `${LONG} t.pass();`, old: `${LONG} t.pass();` });
  checkout.write('.test-state/nightly.json', JSON.stringify({
    'long:recent': { status: 'interrupted', wallS: 3600, startedAt: new Date() },
    'long:old': { status: 'interrupted', wallS: 3600, startedAt: new Date(0) },
  }));
  t.equal(checkout.run('nightly', '--minutes', '10').status, 0);
  t.strictSame(checkout.finished, ['long:old']);
  t.equal(checkout.run('nightly', '--minutes', '10', '--strict-skips').status, 1, 'it may hang');
});

t.test('a failure counts until its unit has passed', async (t) => {
  const checkout = new Checkout(t, { a: `${LONG} t.pass();`, b: `${LONG} t.pass();` });
  checkout.write('.test-state/nightly.json', JSON.stringify({
    'long:a': { status: 'interrupted', hasFailed: true, wallS: 3600, startedAt: new Date() },
  }));
  t.equal(checkout.run('nightly', '--minutes', '10').status, 1);
  t.equal(checkout.run('nightly').status, 0);
});

t.test('an interruption does not hide a failed assertion', async (t) => {
  // The runner is the parent of the test's supervisor. The padding fills the pipe many times, so
  // the runner has read the failure when the write completes.
  const checkout = new Checkout(t, { a: `${LONG} import { execSync } from 'child_process';
    if (fs.readlinkSync('/proc/self') !== String(process.pid)) throw new Error('foreign /proc');
    t.fail('wrong');
    setTimeout(() => {}, 600_000);
    process.stdout.write('#' + ' '.repeat(2e6) + '\\n',
      () => execSync('kill $(ps -o ppid= ' + process.ppid + ')'));` });
  t.equal(checkout.run('nightly').status, 1);
  t.strictSame(checkout.finished, ['long:a  failed']);
  t.match(checkout.output, 'failed: long:a: wrong');
  t.match(checkout.output, 'not passed since it failed: long:a');
});

t.test('the shards together run each range of seeds once', async (t) => {
  const checkout = new Checkout(t, { a: `${LONG} t.pass(); // seedRange(LONG ? 310 : 1)
    const { SCOUTFS_SEED: first, SCOUTFS_SEEDS: count } = process.env;
    fs.appendFileSync('seeds', first + '+' + count + ' ');` });
  for (const shard of ['1/2', '2/2']) checkout.run('nightly', `--shard=${shard}`);
  t.strictSame(checkout.read('seeds').trim().split(' ').sort(), ['1+103', '104+103', '207+104']);
});

t.test('ranges of different files alternate, and repeat no scripted case', async (t) => {
  const code = `${LONG} // seedRange(LONG ? 300 : 1)
    const SEEDED = { only: process.env.TAP_ONLY === '1' };
    const note = async (t) => {
      fs.appendFileSync('cases', t.name + process.env.SCOUTFS_SEED + ' ');
      t.pass();
    };
    t.test('scripted', note);
    t.test('seeded', SEEDED, note);`;
  const checkout = new Checkout(t, { a: code, b: code });
  t.match(checkout.run('nightly', '--list').lines,
    ['a:101-200', 'b:101-200', 'a:201-300', 'b:201-300', 'a:1-100', 'b:1-100']);

  t.equal(checkout.run('nightly', '--strict-skips', 'a.test').status, 0);
  t.match(checkout.output, '4 passed, 0 failed, 0 skipped');
  t.strictSame(checkout.read('cases').trim().split(' ').sort(),
    ['scripted1', 'seeded1', 'seeded101', 'seeded201']);
});

t.test('invalid arguments', async (t) => {
  const checkout = new Checkout(t, { a: LONG });
  for (const argument of ['--minutes=0', '--minutes=ten', '--minutes', '--hours=1', 'nothing']) {
    const { status, lines } = checkout.run('nightly', argument);
    t.strictSame([status, lines.length], [2, 1], argument);
  }
});
