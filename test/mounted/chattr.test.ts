/**
 * `chattr +i` protects a file on every mount, and after a crash, a restart and a rebuild from the
 * archive. The single checks are in fs/ioctl/file_flags.test.ts.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import t from 'tap';
import { openFile } from '../../host/api/open.js';
import { realSyscalls } from '../../host/env/os/syscalls.js';
import { SafetyRig, TIMEOUT_MS, numbers } from '../archiver/safety_rig.js';
import { commit, skipWithout, skipWithoutFuse, umountArgs } from '../lib/mounted.js';
import { asUser } from '../lib/rootless.js';
import { SYNC_LOG_VARIABLE } from '../lib/sync_log_mode.js';

process.env[SYNC_LOG_VARIABLE] = '1';

const CHANGES = ['seq 1 >>file', ': >file', 'rm -f file', 'mv file moved',
  'touch new; mv new file', 'chmod 666 file', 'fallocate -l 1M file',
  'setfacl -m u:2002:r file',
  // Only a read-write descriptor can be mapped for writing.
  ': <>file'];
const TEXT = numbers(9999);
const skip = skipWithoutFuse() || skipWithout('chattr') || skipWithout('setfacl');

/** @returns the output, with the errors */
function run(dir: string, script: string): string {
  const { stdout, stderr } = spawnSync('sh', ['-ec', script],
    { cwd: dir, encoding: 'utf8', env: { ...process.env, LC_ALL: 'C' } });
  return stdout + stderr;
}

t.setTimeout(TIMEOUT_MS);
t.test('chattr +i', { skip, timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  const isProtected = (dir: string, when: string): void => {
    t.match(run(dir, 'lsattr -l file'), 'Immutable', when);
    for (const change of CHANGES) t.match(run(dir, change), 'Operation not permitted', change);
    t.ok(fs.readFileSync(`${dir}/file`, 'utf8') === TEXT, 'the contents are unchanged');
  };
  const ctimeNs = (): bigint => fs.statSync(rig.file('file'), { bigint: true }).ctimeNs;

  fs.chmodSync(rig.dir, 0o755);
  fs.writeFileSync(rig.file('file'), TEXT);
  fs.chownSync(rig.file('file'), 1000, 1000);
  commit(rig.mnt);
  const beforeNs = ctimeNs();
  t.match(run(rig.mnt, 'lsattr -l file'), /^file +---\n$/);
  t.equal(run(rig.mnt, 'chattr +i file; sync file'), '');
  t.ok(ctimeNs() > beforeNs, 'backup programs see a change');

  rig.kill();
  t.match(rig.must('sync-log', 'status', rig.meta, rig.data), /since the last commit: [1-9]/);
  rig.mount();
  isProtected(rig.mnt, 'after a crash');
  t.match(run(rig.mnt, `${asUser(1000)} chattr -i file`), 'Operation not permitted', 'the owner');
  t.match(run(rig.mnt, `${asUser(1000)} sh -c ': <>file'`), 'Operation not permitted');
  await (await openFile(rig.file('file'), 'r+')).close();
  t.equal(run(rig.mnt, `cp /bin/sh ../scoutfs; ../scoutfs -c ': <>file'`), '', "upstream's tool");
  {
    // As agents built for upstream do.
    await using root = await openFile(rig.mnt);
    const { ino } = fs.statSync(rig.file('file'), { bigint: true });
    fs.closeSync(await realSyscalls.openInode(root.fd, ino, fs.constants.O_RDWR));
  }
  t.match(run(rig.mnt, 'mkdir dir; chattr +i dir'), 'Operation not supported');
  t.match(run(rig.mnt, 'touch log; chattr +a log'), 'Operation not supported');

  const second = rig.path('second');
  fs.mkdirSync(second);
  rig.must('mount', '-o', `metadev_path=${rig.meta}`, rig.data, second);
  try {
    isProtected(second, 'on another mount');
    t.equal(run(rig.mnt, 'chattr -i file') + run(second, 'chmod 640 file'), '');
    t.equal(run(rig.mnt, 'chattr +i file'), '');
    isProtected(second, 'on a mount that has just changed the file');
  } finally {
    spawnSync('bash', umountArgs(second));
  }

  rig.mustArchive('run', '--once');
  rig.mustArchive('release', rig.file('file'));
  t.ok(rig.isOffline('file'));
  t.match(run(rig.mnt, 'lsattr -l file'), 'Immutable', 'without staging');

  await rig.wipe();
  rig.mustArchive('rebuild', rig.policy);
  rig.mustArchive('stage', rig.file('file'));
  rig.must('restart', rig.mnt);
  isProtected(rig.mnt, 'after a rebuild and a restart');
  t.equal(run(rig.mnt, 'chattr -R -i .; rm file'), '');
});
