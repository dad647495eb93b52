/** `archive sweep`, its dry run, `purge` and the log of deletions, as a user sees them. */
import * as fs from 'node:fs';
import { basename } from 'node:path';
import t from 'tap';
import { SHORT_KEEP, SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';

t.setTimeout(TIMEOUT_MS);
void t.test('sweep', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.start(t, ['near'], SHORT_KEEP);
  const sweep = (...options: string[]): string => rig.must('archive', 'sweep', '-p', rig.mnt, ...options);
  const archived = (name: string): { path: string; key: string; bytes: number } => {
    rig.sh(`echo contents of ${name} >${name}`);
    rig.mustArchive('copy', rig.file(name));
    const [path = ''] = rig.containersWith('near', `contents of ${name}`);
    return { path, key: `c/${basename(path)}`, bytes: fs.statSync(path).size };
  };
  const [first, second, kept] = [archived('first'), archived('second'), archived('kept')];
  t.equal(sweep('--dry-run'), 'would delete 0 objects, 0 B\n');

  rig.sh('rm first; sync .');
  await until(() => /^mark +container \d+: no file refers to it$/m.test(sweep()), 'it is marked');
  // The release of a changed file writes a catalogue part, and does not sweep.
  rig.sh('chmod 600 kept');
  rig.mustArchive('release', rig.file('kept'));
  await until(() => sweep('--dry-run').includes(`delete  near ${first.key} (`), 'it has expired');
  t.match(rig.mustArchive('sweep', '--dry-run'), { dry_run: true, objects: 1, bytes: first.bytes,
    verdicts: [{ action: 'delete', target: 'near', key: first.key, bytes: first.bytes }] });
  t.equal(rig.without('near', () => rig.archive('sweep')).status, 1, 'its target is down');
  t.ok(fs.existsSync(first.path));
  t.match(sweep(), /^deleted 1 object, /m);
  t.notOk(fs.existsSync(first.path));

  rig.sh('rm second');
  let log = '';
  await until(() => {
    log += rig.archive('run', '--once').err;
    return !fs.existsSync(second.path);
  }, 'run --once deletes it');
  t.match(log, `target near: deleted ${second.key} (${second.bytes} bytes): its last file went`);
  t.ok(fs.existsSync(kept.path));
  t.match(rig.must('archive', 'status', '-p', rig.mnt), /^tasks +time since the last success: reads \d/m);

  rig.sh('mkdir leaver; echo a personal record >leaver/file; seq 20000 >other');
  rig.mustArchive('copy', rig.file('leaver'), rig.file('other'));
  rig.sh('rm -r leaver');
  t.match(rig.archive('purge', rig.file('leaver')), { status: 1, err: /add --confirm/ });
  t.equal(rig.containersWith('near', 'a personal record').length, 1);
  t.match(rig.mustArchive('purge', '--confirm', rig.file('leaver')), { path: 'leaver', erased: true,
    lines: [{ action: 'erase', path: 'leaver/file' }, { action: 'repack', target: 'near' }] });
  t.strictSame(rig.containersWith('near', 'a personal record'), []);
  t.equal(rig.containersWith('near', '19999\n20000').length, 1);
  t.match(rig.must('archive', 'purge', rig.file('leaver')), /No target has.*\n.*soft-deleted/);

  rig.sh('mkdir person; echo a collected letter >letter; echo index >person/index');
  rig.mustArchive('copy', rig.file('letter'), rig.file('person'));
  rig.sh('mv letter person; rm -r person');
  const uncertain = rig.archive('purge', '--confirm', rig.file('person'));
  t.equal(rig.containersWith('near', 'a collected letter').length, 1, 'no part has the move');
  t.match(uncertain, { status: 4, json: { erased: false, warnings: [/\(letter\)/] } });
  t.notMatch(uncertain.out + uncertain.err, 'No target has the data');
});
