/**
 * The MANAGE ioctl and the open mode `manage`: running and offline programs, who may use it, and
 * the fallback. Also how the daemon resolves the descriptors that MANAGE and MOVE_BLOCKS name, for
 * callers in chroots, bind mounts and other mount namespaces.
 */
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { realSyscalls } from '../../../host/env/os/syscalls.js';
import { CARRY } from '../../../host/fs/ioctl/carried.js';
import { MANAGE, MANAGE_CARRY } from '../../../host/fs/ioctl/managed.js';
import { IOCTLS } from '../../../host/fs/ioctl/table.js';
import { openFile, openFilesystem } from '../../../host/index.js';
import { errnoError } from '../../../host/observe/errors.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { sh, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';

const run = promisify(execFile);

/** `move` and `manage` print `ok` or the errno of an ioctl that is made without the library. */
const CALLER = `
import errno, fcntl, os, struct
def call(fd, cmd, arg):
    try:
        fcntl.ioctl(fd, cmd, bytearray(arg))
        print('ok')
    except OSError as e:
        print(errno.errorcode[e.errno].replace('ENOTSUP', 'EOPNOTSUPP'))
def read(path): return os.open(path, os.O_RDONLY)
def move(source, target):
    call(os.open(target, os.O_RDWR | os.O_CREAT), ${IOCTLS.MOVE_BLOCKS.cmd},
         struct.pack('<6Q', source, 0, 8192, 0, 0, 0))
def manage(fd, named=None, cmd=${IOCTLS.RELEASE.cmd}):
    call(fd, ${MANAGE}, struct.pack('<Ii104x', cmd, named or fd))
`;

void t.test('the MANAGE ioctl', { skip: skipWithoutFuse() }, async (tt) => {
  const cluster = await ClusterMounts.start('manage', { members: 1, clients: 1 });
  tt.teardown(() => cluster.end());
  const [a, b] = [cluster.node(0), cluster.node(1)];
  /** Runs Python in the first mount. `setup` runs before it, in a new mount namespace. */
  const caller = async (code: string, how: { setup?: string; prefix?: string[] } = {}):
  Promise<string> => {
    const { setup = '', prefix = [] } = how;
    const [program, ...args] = [
      ...setup === '' ? [] : ['unshare', '-m', 'sh', '-ec', `${setup}; exec "$@"`, 'sh'],
      ...prefix, 'python3', '-c', CALLER + code];
    return (await run(program, args, { cwd: a.mnt })).stdout.trim().replaceAll('\n', ' ');
  };
  const versionOf = async (path: string): Promise<string> => {
    await using file = await openFile(path);
    return `${(await file.stat()).dataVersion}`;
  };
  const [echo, sleep] = [sh('type -P echo').trim(), sh('type -P sleep').trim()];

  await tt.test('an offline program runs once it is staged', async (st) => {
    fs.copyFileSync(echo, a.p('echo'));
    await using mount = await openFilesystem(a.mnt);
    await using file = await mount.openFile(fs.statSync(a.p('echo'), { bigint: true }).ino,
      'manage');
    const { dataVersion } = await file.stat();
    const bytes = fs.readFileSync(echo);
    const stagers: Record<string, () => Promise<unknown>> = {
      command: () => a.must('stage', '-V', `${dataVersion}`, echo, a.p('echo')),
      library: () => file.stage(bytes, { dataVersion }),
      'small pieces': async () => {
        for (let offset = 0; offset < bytes.length; offset += 4096) {
          await file.stage(bytes.subarray(offset, offset + 4096), { dataVersion, offset });
        }
      },
      move: async () => {
        await using temporary = await mount.createTemporaryFile();
        await temporary.write(bytes, 0);
        await file.moveFrom(temporary, { length: bytes.length, stage: dataVersion });
      },
    };
    for (const [name, stage] of Object.entries(stagers)) {
      await file.release({ dataVersion });
      // Through env: spawning blocks this process until execve returns.
      const program = run('env', [a.p('echo'), name]);
      await until(async () => (await mount.waiters().next()).done !== true, 'execve waits');
      await stage();
      st.equal((await program).stdout, `${name}\n`);
    }
  });

  await tt.test('release refuses a running program unless forced', async (st) => {
    fs.copyFileSync(sleep, a.p('sleep'));
    const program = spawn(a.p('sleep'), ['900']);
    st.teardown(() => { program.kill('SIGKILL'); });
    const args = ['-V', await versionOf(a.p('sleep'))];
    const { status, err } = await a.scoutfs('release', ...args, a.p('sleep'));
    st.equal(status, 1);
    st.match(err, /sleep': Text file busy \(26\).*--force.*\n.*failed: Text file busy \(26\)\n$/);
    await st.rejects(openFile(a.p('sleep'), 'r+'), { code: 'ETXTBSY', errnoNr: 26 });
    await using file = await openFile(a.p('sleep'));
    st.equal((await file.stat()).offlineBlocks, 0n);
    await a.must('release', '--force', ...args, a.p('sleep'));
    st.equal((await file.stat()).onlineBlocks, 0n);
    await a.must('stage', ...args, sleep, a.p('sleep'));
    st.ok(fs.readFileSync(a.p('sleep')).equals(fs.readFileSync(sleep)));
    program.kill('SIGKILL');
    await once(program, 'close');
  });

  await tt.test('the wrapped ioctls keep their checks', async (st) => {
    fs.writeFileSync(a.p('kept'), '');
    await using file = await openFile(a.p('kept'), 'manage');
    st.equal(file.mode, 'manage');
    await st.rejects(file.write(Buffer.from('x'), 0), { code: 'EBADF' });
    await file.setAttributesMore({ size: 8192n, dataVersion: 5n, offline: true });
    const block = { offset: 0, length: 4096, dataVersion: 5n };
    await st.rejects(file.release({ ...block, dataVersion: 4n }), { code: 'ESTALE' });
    await file.setAttributes({ retention: true });
    await st.rejects(file.punchOffline(block), { code: 'EPERM' });
    await file.setAttributes({ retention: false });
    await using plain = await openFile(a.p('kept'));
    for (const call of [() => plain.release(block), () => plain.punchOffline(block),
      async () => { await plain.stage(Buffer.alloc(4096, 1), block); }]) {
      await st.rejects(call(), { code: 'EINVAL' }, 'upstream\'s ioctls need a writable descriptor');
    }
    await file.punchOffline(block);
    st.equal((await file.stat()).offlineBlocks, 1n);
  });

  await tt.test('privileges', async (st) => {
    sh('touch own other; chown 1001 own; mkdir bound jail; touch jail/f', a.mnt);
    const own = 'manage(read("own"))';
    st.equal(await caller(own), 'ok');
    st.equal(await caller(`os.setuid(1001); ${own}`), 'EPERM', 'the owner');
    for (const prefix of [['unshare', '-Ur'],
      ['setpriv', '--bounding-set=-sys_admin'], ['setpriv', '--bounding-set=-dac_override']]) {
      st.equal(await caller(own, { prefix }), 'EPERM', prefix.join(' '));
    }
    st.equal(await caller(`manage(read("own"), cmd=${IOCTLS.STAT_MORE.cmd})`), 'EINVAL');
    st.equal(await caller(`for named in 999, read("other"), read("${b.p('own')}"):
      manage(read("own"), named)`), 'EBADF EBADF EBADF', 'the descriptor must be of this file');
    const setup = 'mount --bind -o ro . bound';
    st.equal(await caller(`manage(read("bound/own")); ${own}`, { setup }), 'EROFS ok');
    st.equal(await caller('os.chroot("jail"); manage(read("/f"))'), 'ok');
    st.equal(await caller('os.chroot("bound/jail"); manage(read("/f"))', { setup }), 'EOPNOTSUPP',
      'refused when the mount flags cannot be seen');

    const setAttributes = (path: string): string =>
      `call(read("${path}"), ${IOCTLS.SET_ATTR_X.cmd}, bytes(${IOCTLS.SET_ATTR_X.arg.size}))`;
    st.equal(await caller(setAttributes('bound/own'), { setup }), 'EROFS', 'without MANAGE too');
    st.equal(await caller(setAttributes('own'), { setup }), 'ok');
    const move = (from: string, to: string): Promise<string> => caller(`call(read("${to}"), ${
      IOCTLS.MOVE_BLOCKS.cmd}, struct.pack("6Q", read("${from}"), 1 << 30, 4096, 0, 0, 0))`, { setup });
    st.strictSame([await move('other', 'bound/own'), await move('bound/other', 'own'),
      await move('other', 'own')], ['EROFS', 'EROFS', 'ok']);

    await using file = await openFile(b.p('own'), 'manage');
    sh(`mount -i -o remount,bind,ro ${b.mnt}`);
    await st.rejects(file.release({ dataVersion: 0n, length: 4096 }), { code: 'EROFS' });
    await st.rejects(openFile(b.p('own'), 'manage'), { code: 'EROFS' });
    sh(`mount -i -o remount,bind,rw ${b.mnt}`);
  });

  await tt.test('fallback to O_RDWR', async (st) => {
    const bytes = Buffer.alloc(5000, 'x');
    fs.writeFileSync(a.p('old'), bytes);
    const plain: typeof realSyscalls = {
      ...realSyscalls,
      ioctl: (fd, cmd, ...rest) => [CARRY, MANAGE, MANAGE_CARRY].includes(cmd)
        ? Promise.reject(errnoError('ENOTTY')) : realSyscalls.ioctl(fd, cmd, ...rest),
    };
    await using file = await openFile(a.p('old'), 'manage', plain);
    st.equal(file.mode, 'r+', 'on a mount without the extensions');
    const { dataVersion } = await file.stat();
    await file.release({ dataVersion });
    await file.stage(bytes, { dataVersion });
    st.ok(fs.readFileSync(a.p('old')).equals(bytes));
    await using dir = await openFile(a.mnt, 'manage', plain);
    await dir.setAttributes(await dir.attributes('crtime'));

    const library = new URL('../../../host/index.js', import.meta.url).href;
    const { stdout } = await run(process.execPath, ['--input-type=module', '-e', `
      import { openFile } from '${library}';
      await (await openFile('own')).stat(); // loads the native module as root
      process.setuid(1001);
      for (const [name, mode] of [['own', 'manage'], ['other', 'manage'], ['other', 'scan']]) {
        console.log(await openFile(name, mode).then((f) => f.mode, (e) => e.code));
      }`], { cwd: a.mnt });
    st.equal(stdout, 'r+\nEACCES\nr\n', 'an ordinary user needs write permission');
  });

  await tt.test('MOVE_BLOCKS from confined callers', async (st) => {
    const bytes = Buffer.alloc(8192, 'part');
    const foreign = join(cluster.dir, 'foreign');
    fs.writeFileSync(foreign, bytes);
    const cases = [['chroot', '', 'jail'], ['chroot in another namespace', 'true', 'jail'],
      ['chroot below a bind mount', 'mount --bind . bound', 'bound/jail'],
      ['chroot to a bind mount', 'mount --bind jail bound', 'bound']] as const;
    for (const [name, setup, root] of cases) {
      fs.writeFileSync(a.p('jail/part'), bytes);
      fs.rmSync(a.p('jail/whole'), { force: true });
      st.equal(await caller(`
others = read("${foreign}"), read("${b.p('jail/part')}"); os.chroot("${root}")
for source in *others, 999, read("/part"): move(source, "/whole")`, { setup }),
      'EXDEV EXDEV EBADF ok', name);
      st.ok(fs.readFileSync(a.p('jail/whole')).equals(bytes));
    }

    // No mount table lists the read-only mount after the chroot.
    for (const name of ['part', 'whole']) fs.writeFileSync(a.p(`jail/${name}`), name.repeat(2048));
    const before = ['part', 'whole'].map((name) => fs.readFileSync(a.p(`jail/${name}`)));
    st.equal(await caller(`
part, whole = (os.open("jail/" + name, os.O_RDWR) for name in ("part", "whole"))
os.chroot("bound/jail")
ro_part, ro_whole = read("/part"), read("/whole")
for source, target in (ro_part, ro_whole), (ro_part, whole), (part, ro_whole):
    call(target, ${IOCTLS.MOVE_BLOCKS.cmd}, struct.pack("<6Q", source, 0, 8192, 1 << 20, 0, 0))`,
    { setup: 'mount --bind -o ro . bound' }), 'EBADF EBADF EBADF', 'a read-only bind mount');
    st.strictSame(['part', 'whole'].map((name) => fs.readFileSync(a.p(`jail/${name}`))), before);
  });

  await cluster.umountAll();
  tt.strictSame(cluster.loggedErrors(), []);
  tt.strictSame(await cluster.check(), [], 'check is clean');
});
