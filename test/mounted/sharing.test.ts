/**
 * The recipes of docs/sharing.md, taken from that page: Samba on the loopback interface of a
 * private network namespace, and the kernel's NFS server under user-mode Linux. Nightly only.
 * With `UML=DIR` (scripts/in-older-kernel), Linux 6.12 serves the nested root of kernels from 6.2.
 */
import { execFile, execFileSync, spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipUnlessNightly, skipWithout } from '../lib/mounted.js';
import { NetHosts, skipWithoutNetns } from '../lib/netns.js';
import { programPath, repoDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const NFS_LIMIT_SECS = 1500;
const PASSWORD = 'dummy';
const PRINT_XATTRS = `import os, sys
print([(name, os.getxattr(sys.argv[1], name)) for name in os.listxattr(sys.argv[1])])`;
const run = promisify(execFile);

function recipe(language: string): string {
  const page = fs.readFileSync(join(repoDir, 'docs', 'sharing.md'), 'utf8');
  return page.split(`\`\`\`${language}\n`)[1]?.split('```')[0] ?? '';
}

/** Keeps all of Samba's state in `dir`. */
function sambaConfig(dir: string, share: string): string {
  const dirs = ['private dir', 'lock directory', 'state directory', 'cache directory',
    'pid directory', 'ncalrpc dir'].map((name) => `${name} = ${dir}\n`);
  return `[global]\n${dirs.join('')}log file = ${dir}/log\nload printers = no\n` +
    `interfaces = 127.0.0.1\nbind interfaces only = yes\n${
      recipe('ini').replace('/mnt/archive', share)}`;
}

t.setTimeout(3 * NFS_LIMIT_SECS * 1000);

t.test('Samba', {
  skip: skipUnlessNightly() || skipWithoutNetns() || skipWithout('smbd') ||
    skipWithout('smbclient'),
}, async (t) => {
  const cluster = await ClusterMounts.start('samba', { members: 1, clients: 1 });
  const [other, sharing] = [cluster.node(0), cluster.node(1)];
  const net = new NetHosts(cluster.dir, 1);
  const { prefix = [] } = net.hosts[0] ?? {};
  const dir = join(cluster.dir, 'samba');
  const config = join(dir, 'smb.conf');
  fs.mkdirSync(dir);
  fs.writeFileSync(config, sambaConfig(dir, sharing.mnt));
  fs.chmodSync(sharing.mnt, 0o777);
  execFileSync('smbpasswd', ['-c', config, '-s', '-a', 'daemon'],
    { input: `${PASSWORD}\n${PASSWORD}\n` });
  // smbd starts a process group of its own, and stops its children with it.
  const smbd = spawn('setpriv', ['--pdeathsig', 'TERM', ...prefix, 'smbd', '-F', '-s', config],
    { stdio: 'ignore' });
  t.teardown(async () => {
    smbd.kill('SIGTERM');
    net.end();
    await cluster.end();
  });
  const smb = async (commands: string): Promise<string> => (await run('env', [...prefix,
    'smbclient', '-s', config, '-t', '200', '-U', `daemon%${PASSWORD}`, '//127.0.0.1/archive',
    '-c', commands], { cwd: dir })).stdout;
  await until(() => smb('ls').then(() => true, () => false), 'smbd serves the share');

  const data = Buffer.from(Array.from({ length: 500_000 }, (_, i) => i).join());
  fs.writeFileSync(join(dir, 'original'), data);
  await smb('mkdir d; put original d/a; rename d/a d/film');
  t.ok(fs.readFileSync(other.p('d/film')).equals(data), 'another node reads what a client wrote');

  const film = other.p('d/film');
  const version = (await other.must('stat', '-s', 'data_version', film)).trim();
  /** The letters of a file's attributes, as `allinfo` and `dir` show them. */
  const attributesOf = async (name: string): Promise<string[]> => {
    const text = await smb(`allinfo d/${name}; dir d/${name}`);
    return [/^attributes: (\w*)/m, new RegExp(`^ +${name} +([A-Za-z]*)`, 'm')]
      .map((pattern) => (pattern.exec(text)?.[1] ?? '?').toUpperCase().split('').sort().join(''));
  };
  const createTime = async (): Promise<string | undefined> =>
    /^create_time:.*/m.exec(await smb('allinfo d/film'))?.[0];
  const storedValue = (path: string): string =>
    execFileSync('python3', ['-c', PRINT_XATTRS, path], { encoding: 'utf8' });

  await smb('utimes d/film 2001:02:03-04:05:06 -1 -1 -1');
  const [created, stored] = [await createTime(), storedValue(film)];
  t.strictSame(await attributesOf('film'), ['A', 'A'], 'an online file is not marked');

  await other.must('release', '-V', version, film);
  const { ctimeMs } = fs.statSync(film);
  t.strictSame(await attributesOf('film'), ['AO', 'AO'], 'a released file is offline');
  t.equal(await createTime(), created, 'and keeps its creation time');
  t.equal(fs.statSync(film).ctimeMs, ctimeMs);
  t.equal(storedValue(sharing.p('d/film')), stored, 'a program that copies xattrs gets no bit');

  await smb('setmode d/film +r');
  t.strictSame(await attributesOf('film'), ['AOR', 'AOR'], 'a client changes other attributes');
  await smb('setmode d/film -r');

  const local = other.p('d/local');
  fs.writeFileSync(local, data);
  const localVersion = (await other.must('stat', '-s', 'data_version', local)).trim();
  await other.must('release', '-V', localVersion, '-o', '0', '-l', '4096', local);
  t.strictSame(await attributesOf('local'), ['O', 'O'], 'partly online, and without an xattr');
  t.equal(storedValue(local), '[]\n');
  fs.rmSync(local);

  t.match(await smb('ls d/*'), new RegExp(`film .* ${data.length} `), 'listing does not wait');
  const reading = smb('get d/film copy');
  await until(async () =>
    await sharing.must('data-waiting', '-I', '0', '-B', '0', '-p', sharing.mnt) !== '',
  'smbd waits for the data');
  await other.must('stage', '-V', version, join(dir, 'original'), film);
  await reading;
  t.ok(fs.readFileSync(join(dir, 'copy')).equals(data), 'an offline file is served once staged');
  t.strictSame(await attributesOf('film'), ['A', 'A'], 'and is no longer marked');

  fs.writeFileSync(film, 'changed on another node');
  await smb('get d/film copy; del d/film');
  t.equal(fs.readFileSync(join(dir, 'copy'), 'utf8'), 'changed on another node');
  t.strictSame(fs.readdirSync(other.p('d')), []);
});

const skipNfs = skipUnlessNightly() || skipWithout('linux.uml') || skipWithout('exportfs');

/** @returns the output of a script of test/lib, which gets the manual's export options */
async function runNfsGuest(script: string): Promise<string> {
  const options = /\((.*)\)/.exec(recipe('exports'))?.[1] ?? '';
  const { stdout } = await run('scripts/in-older-kernel',
    [`UML='${process.env['UML'] ?? ''}' test/lib/${script} '${programPath('scoutfs')}' '${
      options}' 2>&1`],
    { cwd: repoDir, env: { ...process.env, NODE_OPTIONS: '', LIMIT: String(NFS_LIMIT_SECS) } })
    .catch((e: unknown) => e as { stdout: string });
  return stdout;
}

t.test('the kernel\'s NFS server', { skip: skipNfs }, async (t) => {
  const stdout = await runNfsGuest('nfs_guest.sh');
  t.match(stdout, /^Linux (6\.1\.\S*, root \/|(?!6\.1\.)\S+, root \/volume)\r?$/m);
  const versions = ['v3', 'v4.2'];
  t.strictSame(stdout.match(/(?<=^ok )[^\r\n]*/gm), [
    ...versions.flatMap((v) =>
      ['write', 'lock', 'offline file', 'stable write'].map((step) => `${v} ${step}`)),
    'v4.2 fallocate clears set-uid',
    ...['open', 'remount', 'other node', 'offline file', 'shared pages']
      .flatMap((step) => versions.map((v) => `${v} ${step}`)),
    'v3 fails with another fsid',
  ], 'all steps succeed', { stdout });
});

t.test('files that NFS clients have open during a recovery', { skip: skipNfs }, async (t) => {
  const stdout = await runNfsGuest('nfs_recovery_guest.sh');
  t.strictSame(stdout.match(/(?<=^result )[^\r\n]*/gm), [
    'rollback: 8 same, 8 stale, 0 other',
    'rebuild: 0 same, 16 stale, 0 other',
    'dump: 8 same, 8 stale, 0 other',
  ], 'each is the same file or ESTALE', { stdout });
});
