/**
 * The stored archive of format 2: this release rebuilds a volume from each of its targets alone,
 * and the last release without that format refuses them and changes nothing.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { format2Targets } from '../catalogue/fixture_targets.js';
import { ArchiveRig } from '../catalogue/rig.js';
import { describeTree } from '../catalogue/tree.js';
import { sh, skipWithoutFuse } from '../../lib/mounted.js';
import { fixturesDir } from '../../lib/shared.js';
import { buildRelease, skipWithoutCommit } from '../../release/build.js';

const skip = skipWithoutFuse();
const OLD_RELEASE = '348689a';
const FIXTURE = join(fixturesDir, 'archive-2');
const NAMES = ['encrypted', 'compressed'] as const;

/** An empty volume beside the unpacked targets. */
async function unpack(t: Test, program?: string):
Promise<{ rig: ArchiveRig; targets: ReturnType<typeof format2Targets> }> {
  const rig = new ArchiveRig('format-2');
  t.teardown(() => { rig.end(); });
  rig.program = program ?? rig.program;
  await rig.wipe();
  execFileSync('tar', ['-xzf', join(FIXTURE, 'target.tar.gz'), '-C', rig.dir]);
  const identity = fs.readFileSync(join(FIXTURE, 'test-identity.txt'), 'utf8');
  return { rig, targets: format2Targets(rig, identity) };
}

for (const name of NAMES) {
  t.test(`the ${name} target can be rebuilt and continued`, { skip }, async (t) => {
    const { rig, targets } = await unpack(t);
    rig.writePolicy({ [name]: targets[name] });
    rig.mustArchive('rebuild', rig.policy);
    const detail = { scoutfs: true, allTimes: true, data: true };
    t.strictSame(await rig.withAgent(() => describeTree(rig.mnt, detail)),
      JSON.parse(fs.readFileSync(join(FIXTURE, 'tree.json'), 'utf8')));
    rig.mustArchive('run', '--once');
    rig.mustArchive('restore', join(rig.mnt, 'deleted'));
    t.equal(fs.readFileSync(join(rig.mnt, 'deleted'), 'utf8'), 'deleted\n');
  });
}

t.test(`${OLD_RELEASE} refuses both targets`, { skip: skip || skipWithoutCommit(OLD_RELEASE) },
  async (t) => {
    const { rig, targets } = await unpack(t, await buildRelease(OLD_RELEASE));
    const objects = (): string =>
      sh(`find ${NAMES.join(' ')} -type f -exec sha256sum {} + | sort`, rig.dir);
    const before = objects();
    for (const name of NAMES) {
      for (const [spec, why] of [[targets[name], /unknown key 'compress'/],
        [rig.folder(name), /archive format 2 is not supported/]] as const) {
        rig.writePolicy({ [name]: spec });
        for (const command of ['init', 'rebuild']) {
          const { status, err } = rig.scoutfs('archive', command, rig.policy, '-p', rig.mnt);
          t.match({ status, err }, { status: 1, err: why }, `${command}: ${err.trim()}`);
        }
      }
    }
    t.equal(objects(), before, 'the targets are unchanged');
    t.strictSame(fs.readdirSync(rig.mnt), []);
    t.notOk(fs.existsSync(`${rig.mnt}/.scoutfs-archive`), 'no state was created');
  });
