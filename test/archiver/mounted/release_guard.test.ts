/**
 * `scoutfs release` on a managed volume frees a file's last good data only with --force.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { dirname } from 'node:path';
import t from 'tap';
import { openFile } from '../../../host/index.js';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';

const OWNER = 65534;
const NO_COPY = /^kept, status 1: .*not released: .*no archive copy.*--force/;
const RELEASED = 'released, status 0: ';

t.setTimeout(TIMEOUT_MS);
void t.test('scoutfs release', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.mounted(t);
  fs.chmodSync(rig.dir, 0o755);
  const create = (name: string): string => {
    fs.writeFileSync(rig.file(name), `${name}\n${numbers(5000)}`);
    fs.chownSync(rig.file(name), OWNER, OWNER);
    return rig.file(name);
  };
  const release = async (uid: number, path: string, ...options: string[]): Promise<string> => {
    await using file = await openFile(path);
    const { status, stderr } = spawnSync(process.execPath,
      [rig.program, 'release', '-V', `${(await file.stat()).dataVersion}`, ...options, path],
      { env: rig.env, uid, gid: uid, encoding: 'utf8' });
    const { offlineBlocks } = await file.stat();
    return `${offlineBlocks > 0n ? 'released' : 'kept'}, status ${status}: ${stderr}`;
  };

  t.equal(await release(OWNER, create('unmanaged')), RELEASED);
  fs.writeFileSync(rig.policy, 'quotas: on\n');
  rig.mustArchive('init', rig.policy);
  for (const uid of [0, OWNER]) t.equal(await release(uid, create(`quotas${uid}`)), RELEASED);

  rig.mustArchive('policy', rig.policyOf(['near']));
  for (const uid of [0, OWNER]) {
    const [copied, changed] = [create(`copied${uid}`), create(`changed${uid}`)];
    t.match(await release(uid, copied), NO_COPY, `a new file, uid ${uid}`);
    rig.mustArchive('copy', copied, changed);
    fs.writeFileSync(changed, 'new', { flag: 'r+' });
    t.match(await release(uid, changed, '-o', '0', '-l', '4K'), NO_COPY, 'a changed range');
    t.equal(await release(uid, changed, '--force'), RELEASED);
    t.equal(await release(uid, copied), RELEASED);
  }

  rig.sh('mkdir sub ../bound; mount --bind sub ../bound');
  try {
    create('sub/file');
    t.match(await release(OWNER, rig.path('bound/file')), NO_COPY, 'through a bind mount');

    // As in a container, only the subdirectory is mounted.
    const inSubtree = (): string => {
      const version = rig.must('stat', '-s', 'data_version', rig.file('sub/file')).trim();
      const { status, stderr } = spawnSync('unshare', ['-m', 'sh', '-ec',
        'umount -i -l -c "$0"; exec "$@"', dirname(rig.file('sub')), process.execPath,
        rig.program, 'release', '-V', version, rig.path('bound/file')],
      { env: rig.env, encoding: 'utf8' });
      return `${rig.isOffline('sub/file') ? 'released' : 'kept'}, status ${status}: ${stderr}`;
    };
    t.match(inSubtree(), NO_COPY, 'without a mount of the root');
    rig.mustArchive('copy', rig.file('sub/file'));
    for (const path of rig.containersWith('near', 'sub/file\n')) fs.rmSync(path);
    t.match(inSubtree(), /^kept, status 1: .*its copy on near is missing/s);
    rig.mustArchive('copy', rig.file('sub/file'));
    t.equal(inSubtree(), RELEASED);
  } finally {
    rig.sh('umount -i -l ../bound');
  }

  rig.mustArchive('copy', create('corrupt'));
  for (const path of rig.containersWith('near', 'corrupt\n')) fs.truncateSync(path, 1024);
  rig.archive('verify');
  t.match(await release(0, rig.file('corrupt')), /^kept, status 1: .*has no good copy/);

  rig.mustArchive('copy', create('missing'));
  for (const path of rig.containersWith('near', 'missing\n')) fs.rmSync(path);
  t.match(await release(0, rig.file('missing')), /^kept, status 1: .*near is missing.*--force/s);
  rig.mustArchive('copy', rig.file('missing'));
  fs.renameSync(rig.path('near'), rig.path('unmounted'));
  t.match(await release(0, rig.file('missing')), /^kept, status 1: .*target near.*--force/s);
  fs.renameSync(rig.path('unmounted'), rig.path('near'));
  t.equal(await release(0, rig.file('missing')), RELEASED, 'the advice works');
});
