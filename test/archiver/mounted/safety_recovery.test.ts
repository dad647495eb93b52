/**
 * `rebuild` and `restore` return the newest archived version of each file, or report what they
 * could not return, and they obey the limits of a target.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { describeTree } from '../catalogue/tree.js';
import { SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';
import { skipUnlessNightly, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';

const OPTIONS = { skip: skipWithoutFuse(), timeout: TIMEOUT_MS };
const NIGHTLY = { ...OPTIONS, skip: OPTIONS.skip || skipUnlessNightly() };
t.setTimeout(TIMEOUT_MS);

function pathsOf(list: unknown): string[] {
  return (list as { path: string }[]).map(({ path }) => path).sort();
}

t.test('rebuild returns the last copied version of an edited file', NIGHTLY, async (t) => {
  const rig = await SafetyRig.start(t, ['near'], 'after: 5m');
  rig.sh('seq 100000 >appended; seq 2000 >saved-by-rename; seq 3000 >unchanged');
  rig.mustArchive('copy', rig.mnt);
  rig.mustArchive('run', '--once');
  rig.sh('echo 100001 >>appended; echo new >new; mv new saved-by-rename');
  rig.mustArchive('run', '--once');

  await rig.wipe();
  const { status, json, err } = rig.archive('rebuild', rig.policy);
  t.strictSame([status, pathsOf(json['problems'])], [4, []]);
  t.strictSame(pathsOf(json['older']), ['appended', 'saved-by-rename']);
  t.match(err, /^appended: older version/m);
  t.ok(rig.read('appended') === numbers(100_000));
  t.ok(rig.read('saved-by-rename') === numbers(2000));
});

t.test('rebuild reports the files that no target has data for', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near', 'far'],
    'rules: [{match: only-near, copies: [near]}, {copies: [near, far]}]\nafter: 0s');
  rig.sh('seq 1000 >only-near; seq 2000 >both');
  rig.mustArchive('run', '--once');
  rig.sh('echo in a lost container >container-lost');
  rig.mustArchive('run', '--once');

  await rig.wipe();
  fs.rmSync(rig.path('near'), { recursive: true });
  for (const path of rig.containersWith('far', 'in a lost container')) fs.unlinkSync(path);
  const { status, json, err } = rig.archive('rebuild', rig.policyOf(['far']));
  t.strictSame([status, pathsOf(json['problems'])], [1, ['container-lost', 'only-near']]);
  t.match(err, /^only-near: /m);
  t.equal(rig.read('both'), numbers(2000));
});

t.test('restore --at after one run with a wrong clock',
  { ...OPTIONS, skip: OPTIONS.skip || skipWithout('faketime') }, async (t) => {
    const rig = await SafetyRig.start(t, ['near']);
    const archive = (version: string): string => {
      fs.writeFileSync(rig.file('file'), version);
      rig.mustArchive('run', '--once');
      return `@${(Date.now() / 1000).toFixed(3)}`;
    };
    const first = archive('first');
    rig.sh('echo other >other');
    rig.runAYearAhead();
    const times = { first, second: archive('second'), third: archive('third') };
    for (const [version, time] of Object.entries(times)) {
      const { status } =
        rig.archive('restore', rig.file('file'), '--at', time, '--to', rig.path(version));
      // The part with the wrong time may have been written before the first time.
      t.equal(status, version === 'first' ? 4 : 0);
      t.equal(fs.readFileSync(rig.path(version), 'utf8'), version);
    }
    rig.mustArchive('restore', rig.file('file'), '--to', rig.path('last'));
    t.equal(fs.readFileSync(rig.path('last'), 'utf8'), 'third', 'without --at');
    t.match(rig.problems().join('\n'), /clock/, 'status reports the jump');
  });

t.test('restore obeys the parallel limit, and reads a container once', NIGHTLY, async (t) => {
  const rig = await SafetyRig.mounted(t);
  const [tape, reads] = [rig.path('tape'), rig.path('reads')];
  fs.mkdirSync(rig.path('store', 'tape'), { recursive: true });
  // One drive: a second concurrent read is refused with "try later".
  fs.writeFileSync(tape, `#!/bin/bash
    if [[ $1 == get && $2 == c/* ]]; then
      exec 9>'${rig.path('drive')}'
      flock -n 9 || { echo refused >>'${reads}'; exit 75; }
      echo read >>'${reads}'
      sleep 0.2
    fi
    STORE_ROOT='${rig.path('store')}' bash '${join(repoDir, 'examples/command-target.sh')}' "$@"
  `, { mode: 0o755 });
  fs.writeFileSync(rig.policy, `targets: {tape: {command: "${tape}", parallel: 1}}`);
  rig.mustArchive('init', rig.policy);
  const containers = ['d/a', 'd/b', 'd/c'];
  for (const dir of containers) {
    rig.sh(`mkdir -p ${dir}; for i in {1..8}; do seq $i 2000 >${dir}/$i; done`);
    rig.mustArchive('copy', rig.file(dir));
  }
  const original = await describeTree(rig.file('d'), { data: true });
  rig.mustArchive('release', rig.file('d'));

  fs.writeFileSync(reads, '');
  t.equal(rig.archive('restore', rig.file('d'), '--to', rig.path('restored')).status, 0);
  t.equal(fs.readFileSync(reads, 'utf8'), 'read\n'.repeat(containers.length));
  t.strictSame(await describeTree(rig.path('restored'), { data: true }), original);
});
