/**
 * What df(1), `archive du` and the quota commands report, and the limits that apply to mmap and
 * never to staging. The totals are set by hand, so that no test waits for an agent to count.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import t from 'tap';
import { chargeName } from '../../host/archiver/state/quota_accounts.js';
import type { Account } from '../../host/archiver/state/quota_accounts.js';
import { SafetyRig, TIMEOUT_MS } from '../archiver/safety_rig.js';
import type { Result } from '../lib/mounted.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';
import * as c from '../lib/syscalls.js';

const MIB = 1 << 20;
const DATA_BYTES = 128 * MIB;
const META_BYTES = 9 * 1024 * MIB;
const ANN = { uid: 4001, gid: 5001 };
/** The largest page size of the supported architectures. */
const PAGE = 64 << 10;

t.setTimeout(TIMEOUT_MS);
void t.test('space and quotas', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = new SafetyRig('space');
  t.teardown(() => { rig.end(); });
  await rig.mkfs(META_BYTES, DATA_BYTES);
  fs.chmodSync(rig.dir, 0o755);
  rig.mount('statfs_sum=1');
  t.ok(fs.statfsSync(rig.mnt).blocks * 4096 > META_BYTES, 'statfs_sum=1 adds both devices');
  rig.umount();
  rig.mount();
  const asAnn = (...args: string[]): Result => {
    const { status, stdout, stderr } = spawnSync(process.execPath, [rig.program, ...args],
      { ...ANN, cwd: rig.mnt, env: rig.env, encoding: 'utf8' });
    return { status: status ?? -1, out: stdout, err: stderr };
  };
  const exceed = (account: Account): void => {
    c.ok(c.setxattr(rig.mnt, chargeName(account), String(2 * MIB)));
    rig.sh('sync .');
    rig.must('quota', 'set', '-p', rig.mnt, `--${account.kind}`, String(account.id),
      '--bytes', '1M', ...account.kind === 'project' ? ['--files', '1'] : []);
  };

  rig.sh('fallocate -l 120M most; ! dd if=/dev/zero of=rest bs=1M count=16 2>/dev/null; sync .');
  const full = fs.statfsSync(rig.mnt);
  t.ok(full.blocks * 4096 <= DATA_BYTES && full.bavail * 4096 < MIB, 'df shows a full data device');
  t.ok(full.ffree > 1e6, 'and the inodes of the metadata device');
  rig.sh('rm most rest; sync .');
  await until(() => fs.statfsSync(rig.mnt).bavail * 4096 > DATA_BYTES / 2, 'free space');

  rig.mustArchive('init', rig.policyOf(['near']));
  rig.sh(`mkdir d; head -c 4M /dev/urandom > d/released; ln d/released d/link
    cp d/released ../expected; head -c 8K /dev/zero > d/copied; chmod -R a+rX d`);
  rig.mustArchive('copy', rig.file('d'));
  rig.mustArchive('release', rig.file('d/released'));
  rig.sh('echo new > d/new; truncate -s 1G d/new; chmod a+r d/new');
  const sums = { files: 3, online_bytes: 12_288, offline_bytes: 4 * MIB, uncopied_bytes: 4096 };
  t.match(JSON.parse(asAnn('archive', 'du', '--json', 'd', 'd/new').out),
    { ...sums, failed: 0, paths: [{ path: 'd', ...sums }, { path: 'd/new', files: 1 }] },
    'du counts blocks, and every file once');
  t.match(asAnn('archive', 'du', 'd', 'none'),
    { status: 1, out: /\n12\.0 KiB +4\.0 MiB +4\.0 KiB +3 +d\n/, err: /'none': No such file/ });

  t.match(asAnn('quota', 'report').out, /No limit applies/);
  fs.writeFileSync(rig.file('mapped'), '');
  fs.truncateSync(rig.file('mapped'), 3 * PAGE);
  const fd = c.ok(c.open(rig.file('mapped'), c.O.RDWR));
  c.ok(c.pwrite(fd, Buffer.alloc(PAGE, 'a'), PAGE));
  fs.chownSync(rig.file('mapped'), ANN.uid, ANN.gid);
  exceed({ kind: 'user', id: 4001n });
  exceed({ kind: 'user', id: 4002n });
  await until(() => c.pwrite(fd, 'a', PAGE) === 'EDQUOT', 'the limit');
  const at = c.mmap(fd, 3 * PAGE, c.PROT.READ | c.PROT.WRITE, c.MAP.SHARED) as bigint;
  c.poke(at + BigInt(PAGE), Buffer.alloc(PAGE, 'b'));
  t.equal(c.msync(at, 3 * PAGE, c.MS.SYNC), 0, 'mmap can change allocated blocks');
  const stored = Buffer.alloc(3 * PAGE).fill('b', PAGE, 2 * PAGE);
  t.ok(fs.readFileSync(rig.file('mapped')).equals(stored), 'and the holes can be read');
  c.munmap(at, 3 * PAGE);
  c.close(fd);

  t.strictSame(JSON.parse(asAnn('quota', 'report', '--json').out), {
    accounting: null, other_rules: 0, accounts: [{ kind: 'user', id: '4001', name: null, files: '1',
      files_limit: null, bytes: String(2 * MIB), bytes_limit: String(MIB), exceeded: ['bytes'] }],
  }, 'a user sees their own account');
  t.match(asAnn('quota', 'report', '--user', '4002'), { status: 1, out: /^$/, err: /only root/ });
  t.match(rig.mustArchive('policy', rig.policy)['warnings'], [/2 quota limits.*'quotas: on'/]);

  // As in an archive that was created after the root directory had got its project.
  for (const dir of ['.', '.scoutfs-archive', '.scoutfs-archive/containers']) {
    rig.must('set-attr-x', '-p', '42', rig.file(dir));
  }
  exceed({ kind: 'project', id: 42n });
  await until(() => c.mkdir(rig.file(`probe${Date.now()}`)) === 'EDQUOT', "the project's limit");
  t.match(asAnn('quota', 'report').out, /\nproject +42 .* files, bytes\n/);
  t.equal(asAnn('quota', 'report', '--project', '42', '-p', 'd').status, 1, 'd has no project');
  rig.mustArchive('copy', rig.file('d/new'));
  await rig.withAgent(async () => {
    t.equal(rig.sh('timeout -s KILL 120 cmp d/released ../expected'), '', 'staging has no limit');
    await until(() => rig.scoutfs('doctor', '-q', rig.mnt).out.includes('4 quota limits'),
      'a warning of doctor');
  });
});
