/**
 * The macro benchmark's reports: medians, ratios to the baseline, comparison with an earlier run,
 * escaping of names in the page, and options that are rejected up front.
 */
import { spawnSync } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import t from 'tap';
import { page } from '../../bench/macro/page.js';
import type { Saved } from '../../bench/macro/results.js';
import { change, medians, parseSaved, ratio, runOf, table } from '../../bench/macro/results.js';

const phase = (opsPerSec: number) =>
  ({ phase: 'create', ops: opsPerSec * 2, sec: 2, p50us: 1e6 / opsPerSec, p99us: 0 });
const run = (own: number[], base = [1000]) => runOf(1, own.length, new Map([
  ['memfs', new Map([['create', base.map(phase)]])],
  ['scoutfs', new Map([['create', own.map(phase)]])],
]));
const saved = (runs: Saved['runs'], command = 'npm run bench:macro'): Saved =>
  ({ format: 1, at: '2026-01-01T00:00:00.000Z', machine: 'm', command, runs });

t.test('medians, and ratios between subjects of the same round', (t) => {
  const now = run([100, 900, 500]);
  t.equal(medians(now, 'scoutfs', 'create')?.opsPerSec, 500, 'one slow round does not count');
  t.equal(ratio(now, 'scoutfs', 'create', 'memfs'), 0.5);
  // twice as many operations on a machine that was four times as fast
  t.equal(change(now, run([250], [1000]), 'scoutfs', 'create'), 2);
  t.equal(change(now, run([1000], [4000]), 'scoutfs', 'create'), 2);
  t.match(table(now, run([250])), /create +1.0 k +1000.0 +500 +0.50 +2000.0 +2.00 +2.00$/m);
  t.match(table(now), /create +1.0 k +1000.0 +500 +0.50 +2000.0 +2.00$/m, 'alone');
  t.end();
});

t.test('without memfs the first subject is the baseline', (t) => {
  const builds = (opsPerSec: number) => runOf(1, 1, new Map([
    ['scoutfs', new Map([['create', [phase(1000)]]])],
    ['old', new Map([['create', [phase(opsPerSec)]]])],
  ]));
  t.match(table(builds(500)), /old ops\/s +\/scoutfs .*\ncreate .* 500 +0.50 +2000.0 +2.00$/);
  t.equal(change(builds(500), builds(250), 'old', 'create'), 2);
  t.match(page(saved([builds(500)]), saved([builds(250)])), 'both as ratios to scoutfs');
  t.end();
});

t.test('invalid options get a one-line error', (t) => {
  const program = fileURLToPath(new URL('../../bench/macro/index.js', import.meta.url));
  for (const [args, why] of Object.entries({
    '--rounds five': '--rounds takes a whole number like 3, not "five"',
    '--files 1,000': '--files takes a whole number',
    '--files -1': 'Option .--files.',
    '--procs 1,,8': '--procs takes whole numbers like 1,8',
    '--files 1e3 --procs 1,2,4 --only ext3': '--only: ext3 is not one of libfuse, memfs',
    '--build old': '--build takes NAME=DIR',
    '--build scoutfs=old': '--build: the name scoutfs is taken',
    '--html missing/page.html': 'missing/page.html: no such directory',
  })) {
    const ran = spawnSync(process.execPath, [program, '--only=', ...args.split(' ')],
      { encoding: 'utf8' });
    t.match(ran, { status: 2, stderr: new RegExp(`^bench: ${why}.*\n$`) }, args);
  }
  t.end();
});

t.test('the HTML report', (t) => {
  const html = page(saved([run([500])], 'x --build <b>="&"'), saved([run([250])]));
  t.match(html, '<code>x --build &lt;b&gt;=&quot;&amp;&quot;</code>');
  t.match(html, /scoutfs<\/dt><dd>500\/s .*<\/dd><dd class="bar" style="width:50.0%/);
  t.match(html, '2.00 × before');
  t.notMatch(html, /<script|<link|src=/, 'self-contained');
  t.end();
});

t.test('files that --save did not write', (t) => {
  t.strictSame(parseSaved(JSON.stringify(saved([])), 'f'), saved([]));
  for (const [text, why] of [['{', 'not JSON'], ['null', 'not a file'], ['[]', 'not a file']]) {
    t.throws(() => parseSaved(text ?? '', 'f'), { message: new RegExp(`^f: ${why}`) });
  }
  t.end();
});
