/** `adopt KIT` where a target was replaced between the dump and the kit, in either order. */
import * as fs from 'node:fs';
import t from 'tap';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';

const skip = skipWithoutFuse();
t.setTimeout(TIMEOUT_MS);

t.test('adopt uses the target with the newest parts', { skip, timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.mounted(t);
  const [oldKit, kit, dump] = [rig.path('old.kit'), rig.path('kit'), rig.path('dump')];
  const policy = (copy: string, ...others: string[]): string => {
    const targets = [copy, ...others].map((name) => `${name}: {folder: ${rig.path(name)}}`);
    fs.writeFileSync(rig.policy,
      `targets: {${targets.join(', ')}}\nrules: [{copies: [${copy}]}]\nafter: 0s\n`);
    return rig.policy;
  };
  rig.mustArchive('init', policy('old'));
  rig.sh('seq 1 >changed; seq 2 >same');
  rig.mustArchive('run', '--once');
  rig.mustArchive('kit', oldKit);
  rig.must('dump-metadata', '--online', rig.meta, dump);
  rig.mustArchive('policy', policy('new', 'old'));
  rig.mustArchive('run', '--once');
  rig.mustArchive('forget', 'old');
  rig.mustArchive('policy', policy('new'));
  rig.mustArchive('kit', kit);
  rig.sh('seq 3 >changed; seq 4 >created');
  rig.mustArchive('run', '--once');
  t.match(rig.scoutfs('archive', 'kit', '--check', oldKit), { status: 1, err: /old was retired/ });
  t.match(rig.scoutfs('archive', 'kit', '--check', kit), { status: 0, err: /^$/ });
  rig.umount();
  rig.must('load-metadata', '--offline', '--force', dump, rig.meta, rig.data);
  rig.mount();

  t.match(rig.without('new', () => rig.archive('adopt', '--roll-forward', kit)),
    { status: 1, err: /unreachable target of the given policy/ });
  t.match(rig.without('old', () => rig.archive('adopt', '--roll-forward', kit)),
    { status: 0, err: /stored the given policy/ });
  t.match(rig.archive('adopt', oldKit), { status: 0, err: /using the volume's own policy/ });
  t.strictSame(['same', 'changed', 'created'].map((name) => rig.read(name)),
    [numbers(2), numbers(3), numbers(4)]);

  // A later file has its only copy on the target that the kit lacks.
  rig.mustArchive('takeover');
  rig.mustArchive('policy', policy('old', 'new'));
  rig.sh('seq 5 >deleted');
  rig.mustArchive('run', '--once');
  t.match(rig.scoutfs('archive', 'restore', '--policy', kit, '--to', rig.path('out'), 'same'),
    { status: 1, err: /outdated.*other targets/ });
  rig.sh('rm deleted');
  rig.mustArchive('run', '--once');
  rig.umount();
  rig.must('load-metadata', '--offline', '--force', dump, rig.meta, rig.data);
  rig.mount();

  t.match(rig.archive('adopt', kit),
    { status: 1, err: /old has the only copy of 1 version.*"deleted".*--allow-gaps/ });
  const accepted = rig.without('old',
    () => rig.archive('adopt', '--roll-forward', '--allow-gaps', '--old-policy', '--json', kit));
  t.match(accepted, { status: 1, err: /"deleted".*stored the given policy/s });
  t.match(JSON.parse(accepted.out), { losses: [/"deleted"/] });
  t.equal(rig.read('created'), numbers(4));
});
