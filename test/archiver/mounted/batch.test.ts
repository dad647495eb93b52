/**
 * The batch ioctls on two real mounts. The properties compare them with the single calls
 * (`test/lib/batch_singles.ts`) on twin files, which another mount changes in the same way.
 * `test/fs/ioctl/batch.test.ts` has the faults and races that need a fake mount.
 */
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { isDeepStrictEqual, promisify } from 'node:util';
import t from 'tap';
import type { Test } from 'tap';
import { realSyscalls } from '../../../host/env/os/syscalls.js';
import { CARRY } from '../../../host/fs/ioctl/carried.js';
import type { Expected, InodeDescription } from '../../../host/index.js';
import { Filesystem, openFile, openFilesystem } from '../../../host/index.js';
import { errnoError } from '../../../host/observe/errors.js';
import {
  all, describeSingly, recordSingly, releaseSingly, stageSingly, visibleFirst,
} from '../../lib/batch_singles.js';
import type { ClusterNode } from '../../lib/clustermounts.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { seeded } from '../../lib/fakeitems.js';
import { nightly, sh, skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';
import { until } from '../../lib/until.js';

const run = promisify(execFile);
const USERS = join(repoDir, 'test', 'lib', 'batch_users.py');
const DATA = { dataBytesMax: 65536 };
const SEEDS = nightly() ? 20 : 2;
const [TWINS, ROUNDS] = [10, 9];
const SIZES = [0, 1, 4096, 4097, 20_000, 65_536];
const NAMES = ['hide.a', 'hide.b', 'hide.srch.c', 'hide.totl.d.1.2.3', 'hide.indx.e.1.2']
  .map((name) => Buffer.from(`scoutfs.${name}`));
const NOTE = { name: Buffer.from('scoutfs.hide.note'), value: Buffer.from('x') };
/** user::rw-, user:1001:r--, group::r--, mask::r--, other::--- */
const ACL = Buffer.from('0200000001000600ffffffff02000400e903000004000400ffffffff'
  + '10000400ffffffff20000000ffffffff', 'hex');

interface World {
  /** The mount of the batch calls, and the other one. */
  a: ClusterNode;
  b: ClusterNode;
  mount: Filesystem;
  /** Dirties a byte through a mapping; without arguments, unmaps everything. */
  map: (...words: (string | number)[]) => Promise<unknown>;
}

type Below = (n: number) => number;
const inoOf = (path: string): bigint => fs.lstatSync(path, { bigint: true }).ino;
const errnos = (results: { errno: string | null }[]): unknown[] => results.map((r) => r.errno);
const fsync = promisify(fs.fsync);

async function describe(mount: Filesystem, ino: bigint): Promise<InodeDescription> {
  const [found] = await mount.describeInodes([ino], DATA);
  if (!found?.inode) throw new Error(`inode ${ino}: ${found?.errno}`);
  return found.inode;
}

/** `strictSame`, which is slow for large buffers even if they are equal. */
function same(st: Test, found: unknown, wanted: unknown, what: string): void {
  if (isDeepStrictEqual(found, wanted)) st.pass(what);
  else st.strictSame(found, wanted, what);
}

/** The kernel sends the RELEASE of a closed file in the background, before any later request. */
const closesArrived = (mount: Filesystem): Promise<unknown> => mount.stat();

/** Makes the same random change to both twins, on the other mount. `d` describes one of them. */
async function disturb(w: World, paths: string[], d: InodeDescription, below: Below, tag: string):
Promise<void> {
  const [how, at, byte] = [below(14), below(Number(d.size) + 1), 1 + below(255)];
  const isWritable = d.offlineBlocks === 0n && !d.retention && at < d.size;
  for (const [i, path] of paths.entries()) {
    if (how === 0 && isWritable) {
      const fd = fs.openSync(path, 'r+');
      fs.writeSync(fd, Buffer.of(byte), 0, 1, at);
      fs.closeSync(fd);
    }
    if ((how === 1 || how === 2) && isWritable) await w.map(path, at, byte);
    if (how === 3 && isWritable) fs.truncateSync(path, Math.min(65_536, 3 * at));
    if (d.retention) continue;
    if (how === 4) fs.renameSync(path, paths[i] = `${path}r`);
    if (how === 5) fs.linkSync(path, `${path}-${tag}`);
    if (how === 6) fs.unlinkSync(path);
    if (how < 7 || how > 10) continue;
    await using file = await openFile(path, 'manage');
    if (how === 7) await file.setXattr(`user.${tag}`, Buffer.alloc(at % 3000, byte));
    if (how === 8) await file.setXattr('system.posix_acl_access', ACL);
    if (how === 9) await file.setAttributes({ retention: true, projectId: BigInt(byte) << 40n });
    if (how === 10) await file.release({ dataVersion: d.dataVersion, length: 4096 });
  }
  if (how === 6 && !d.retention) paths.length = 0;
}

/** What must be equal for twins after a change: their state, and which times have changed. */
function effect(before: InodeDescription | null, after: InodeDescription | null): unknown {
  if (before === null || after === null) return after;
  const moved = (['atimeNs', 'mtimeNs', 'ctimeNs', 'metaSeq', 'dataSeq'] as const)
    .filter((field) => before[field] !== after[field]);
  const { mode, nlink, size, dataVersion, onlineBlocks, offlineBlocks, xattrs, data } = after;
  return { moved, mode, nlink, size, dataVersion, onlineBlocks, offlineBlocks, xattrs, data };
}

/** Creates twin files, some of them sparse. */
function makeTwins(w: World, dir: string, below: Below):
{ paths: string[]; inos: bigint[]; data: Buffer }[] {
  fs.mkdirSync(w.b.p(dir));
  return Array.from({ length: TWINS }, (_, nr) => {
    const data = Buffer.from(Array.from({ length: SIZES[below(SIZES.length)] ?? 0 },
      () => below(256)));
    const holeBytes = data.length > 8192 ? 8192 * below(2) : 0;
    data.fill(0, 0, holeBytes);
    const paths = ['x', 'y'].map((twin) => w.b.p(dir, `${twin}${nr}`));
    for (const path of paths) {
      const fd = fs.openSync(path, 'w');
      fs.writeSync(fd, data, holeBytes, data.length - holeBytes, holeBytes);
      fs.closeSync(fd);
    }
    return { paths, inos: paths.map(inoOf), data };
  });
}

function randomRecord(below: Below): { set: (typeof NOTE & { create: boolean })[];
  remove: Buffer[]; } {
  const values = [Buffer.alloc(below(2000), 'v'), Buffer.alloc(0), Buffer.from('s'),
    Buffer.from(`${below(100)}`), Buffer.alloc(0)];
  const choices = NAMES.map((name, i) => ({ name, value: values[i] ?? NOTE.value, how: below(7) }));
  return {
    set: choices.filter(({ how }) => how < 3).map((c) => ({ ...c, create: c.how === 0 })),
    remove: choices.filter(({ how }) => how === 3).map(({ name }) => name),
  };
}

async function compareTwins(st: Test, w: World, seed: number, seen: Set<string>): Promise<void> {
  const random = seeded(seed);
  const below: Below = (n) => Math.floor(random() * n);
  const { mount } = w;
  const twins = makeTwins(w, `twins${seed}`, below);
  const inos = twins.flatMap((twin) => twin.inos);
  const singly = async (): Promise<(InodeDescription | null)[]> => {
    const batch = (await mount.describeInodes(inos, DATA)).map(visibleFirst);
    const singles = await Promise.all(inos.map((ino) => describeSingly(mount, ino, 65_536)));
    same(st, batch, singles, `seed ${seed}: describe`);
    return singles.map(({ inode }) => inode);
  };
  let old = await singly();
  // Once twins differ, a write to one of them could wait for offline data.
  for (let round = 0; round < ROUNDS && st.passing(); round++) {
    const op = (['record', 'release', 'stage'] as const)[round % 3] ?? 'record';
    const requests = [];
    for (const [i, twin] of twins.entries()) {
      const d = old[2 * i] ?? null;
      twin.data = d?.data ?? twin.data;
      if (d !== null && twin.paths.length > 0) await disturb(w, twin.paths, d, below, `${round}`);
      const [fields, record] = [below(4), randomRecord(below)];
      requests.push(...twin.inos.map((ino, k) => {
        const { dataVersion = 0n, dataSeq = 0n, ctimeNs = 0n } = old[2 * i + k] ?? {};
        return { ino, dataVersion, ...record, data: twin.data,
          ...fields === 0 && { dataSeq }, ...fields === 1 && { ctimeNs } };
      }));
    }
    // The batch call comes first, so that it meets the other mount's locks and dirty pages.
    const ours = requests.filter((_, i) => i % 2 === 0);
    const statuses = errnos(await mount[`${op}Inodes`](ours));
    const single = { record: recordSingly, release: releaseSingly, stage: stageSingly }[op];
    const expected = [];
    for (const r of requests.filter((_, i) => i % 2 === 1)) expected.push(await single(mount, r));
    st.strictSame(statuses, expected, `seed ${seed}: statuses of ${op}`);
    for (const status of expected) seen.add(`${op} ${status}`);
    await w.map();
    await fsync(mount.fd);
    const now = await singly();
    const effects = now.map((d, i) => effect(old[i] ?? null, d));
    same(st, effects.filter((_, i) => i % 2 === 0), effects.filter((_, i) => i % 2 === 1),
      `seed ${seed}: effects of ${op}`);
    old = now;
  }
}

/** Archives, releases and stages files without a pause while the other mount changes them. */
async function raceWithUser(st: Test, { a, b, mount }: World): Promise<void> {
  fs.mkdirSync(b.p('churn'));
  for (let i = 0; i < 12; i++) {
    fs.writeFileSync(b.p('churn', `f${i}`), Buffer.alloc(i % 2 === 0 ? 3000 : 40_000, 1));
  }
  const user = run('python3', [USERS, 'churn', b.p('churn'), '1']);
  const state = { isRunning: true };
  const ended = user.finally(() => { state.isRunning = false; });
  ended.catch(() => undefined);
  const copies = new Map<string, Buffer>();
  const wrong: string[] = [];
  const statuses = new Set<unknown>();
  const first = inoOf(a.p('churn', 'f11')) - 11n;
  for (let round = 0; state.isRunning; round++) {
    if (round === (nightly() ? 1000 : 30)) user.child.stdin?.end();
    const inos = (await mount.allocatedInos(first)).filter((ino) => ino >= first);
    const files = (await mount.describeInodes(inos, DATA)).flatMap(({ inode }) =>
      (inode?.data?.length ? [{ ...inode, data: inode.data }] : []));
    for (const { ino, dataVersion, data } of files) {
      const copy = copies.get(`${ino} ${dataVersion}`) ?? data;
      copies.set(`${ino} ${dataVersion}`, Buffer.from(copy));
      if (!copy.equals(data) || new Set(data.subarray(1)).size > 1) wrong.push(`${ino}`);
    }
    const requests = files.map(({ ino, dataVersion, data }) =>
      ({ ino, dataVersion, data, set: [NOTE] }));
    for (const op of ['record', 'release', 'stage'] as const) {
      for (const { errno } of await mount[`${op}Inodes`](requests)) statuses.add(errno);
    }
  }
  st.ok(Number((await ended).stdout) > 0, 'the user has lost no change');
  st.strictSame(wrong, [], 'each data version has one content');
  st.strictSame([...statuses].filter((s) => s !== 'ESTALE' && s !== 'ENOENT'), [null]);
}

async function otherTypes(st: Test, { a, mount }: World): Promise<void> {
  sh('mkdir types; cd types; ln -s ../some/where l; mkfifo p; mknod c c 300 70000', a.mnt);
  const paths = ['', 'types', 'types/l', 'types/p', 'types/c'].map((path) => a.p(path));
  const requests = paths.map((path) => ({ ino: inoOf(path), dataVersion: 0n }));
  st.strictSame(errnos(await mount.recordInodes(requests.map((r) => ({ ...r, set: [NOTE] })))),
    paths.map(() => null));
  for (const path of paths) {
    const s = fs.lstatSync(path, { bigint: true });
    st.has(await describe(mount, s.ino), {
      mode: Number(s.mode), nlink: Number(s.nlink), rdev: s.rdev, size: s.size, ctimeNs: s.ctimeNs,
      data: null, xattrs: [{ ...NOTE, hidden: true }],
      target: s.isSymbolicLink() ? Buffer.from('../some/where') : null,
    }, path);
  }
  st.strictSame(errnos(await mount.releaseInodes(requests.slice(1))), Array(4).fill('EINVAL'));
  st.strictSame(errnos(await mount.describeInodes([0n, 1n << 40n, 1n << 63n, -1n, 1n])),
    ['ENOENT', 'ENOENT', 'ENOENT', 'EINVAL', null]);
  await using unlinked = await mount.createTemporaryFile();
  st.strictSame(errnos(await mount.describeInodes([(await unlinked.inode()).ino])), ['ENOENT']);
}

async function localUsers(st: Test, w: World): Promise<void> {
  const { a, b, mount } = w;
  const [path, bytes] = [a.p('local'), Buffer.alloc(9000, 'l')];
  fs.writeFileSync(path, bytes);
  fs.utimesSync(path, 1, 2);
  const ino = inoOf(path);
  const expected = async (): Promise<Expected> =>
    ({ ino, dataVersion: (await mount.describeInodes([ino]))[0]?.inode?.dataVersion ?? 0n });
  const release = async (): Promise<unknown> => {
    await closesArrived(mount);
    return errnos(await mount.releaseInodes([await expected()]))[0];
  };
  const opened = a.show('opened_inodes');
  await describe(mount, ino);
  st.equal((await describe(mount, ino)).atimeNs, 1_000_000_000n, 'describe keeps the atime');
  st.equal(a.show('opened_inodes'), opened, 'and is not a use');

  const { ctimeNs } = fs.statSync(path, { bigint: true });
  await mount.recordInodes([{ ...await expected(), set: [NOTE] }]);
  st.ok(fs.statSync(path, { bigint: true }).ctimeNs > ctimeNs, 'the cached ctime is invalidated');

  await w.map(path, 5, bytes[5] = 77);
  st.strictSame(errnos(await mount.describeInodes([ino], DATA)), ['EBUSY'], 'dirty pages');
  st.equal(await release(), 'EBUSY', 'a mapped file');
  await w.map();
  const fd = fs.openSync(path, 'r');
  st.ok(fs.readFileSync(fd).equals(bytes));
  st.ok((await describe(mount, ino)).data?.equals(bytes), 'a reader does not prevent describe');
  st.strictSame(errnos(await mount.describeInodes([ino], { refuseOpen: true })), ['EBUSY']);
  st.equal(await release(), 'EBUSY', 'an open file');
  fs.closeSync(fd);

  for (const node of [a, b]) {
    st.equal(await release(), null);
    await using there = await openFilesystem(node.mnt);
    const reader = run('cat', [node.p('local')], { encoding: 'buffer' });
    await until(async () => (await all(there.waiters())).length > 0, 'no page is cached');
    st.strictSame(errnos(await mount.stageInodes([{ ...await expected(), data: bytes }])), [null]);
    st.ok((await reader).stdout.equals(bytes), `stage wakes a reader on mount ${node.nr}`);
  }
}

async function longLists(st: Test, { a, mount }: World): Promise<void> {
  fs.mkdirSync(a.p('many'));
  const contents = Array.from({ length: 300 },
    (_, i) => Buffer.alloc(i < 40 ? 65_536 : i, `${i}.`));
  const inos = contents.map((data, i) => {
    fs.writeFileSync(a.p('many', `${i}`), data);
    return inoOf(a.p('many', `${i}`));
  });
  await closesArrived(mount);
  const files = await mount.describeInodes(inos, DATA);
  const requests = files.map(({ ino, inode }, i) => ({
    ino, dataVersion: inode?.dataVersion ?? 0n, data: contents[i] ?? Buffer.alloc(0),
    set: [{ name: Buffer.from('scoutfs.hide.srch.many'), value: NOTE.value },
      { name: Buffer.from('scoutfs.hide.totl.many.7.8.9'), value: Buffer.from('2') },
      { name: Buffer.from('scoutfs.hide.indx.many.9.9'), value: Buffer.alloc(0) }],
  }));
  for (const op of ['record', 'release', 'stage'] as const) {
    st.strictSame(await mount[`${op}Inodes`](requests), inos.map((ino) => ({ ino, errno: null })));
  }
  await fsync(mount.fd);
  st.ok((await mount.describeInodes(inos, DATA))
    .every(({ inode }, i) => contents[i]?.equals(inode?.data ?? NOTE.value)), 'from the device');
  st.strictSame(await all(mount.search('scoutfs.hide.srch.many')), inos);
  st.has(await all(mount.totals([7n, 8n, 9n])), [{ total: 600n, count: 300n }]);
  st.equal((await all(mount.xattrIndex({ major: 9, minor: 9n, ino: 0n }))).length, inos.length);

  await using carried = await Filesystem.open(a.mnt, {
    ...realSyscalls, ioctl: (fd, cmd, ...rest) =>
      (cmd === CARRY ? realSyscalls.ioctl(fd, cmd, ...rest) : Promise.reject(errnoError('EPERM'))),
  });
  const fitting = inos.map((_, i) => (i < 40 ? 'E2BIG' : null));
  st.strictSame(errnos(await carried.describeInodes(inos, DATA)), fitting, 'through CARRY only');
  st.strictSame(errnos(await carried.stageInodes(requests)), fitting);
}

async function refusals(st: Test, { a, b }: World): Promise<void> {
  const library = new URL('../../../host/index.js', import.meta.url).href;
  const script = (uid: number): string[] => [process.execPath, '--input-type=module', '-e', `
    import { openFilesystem } from '${library}';
    const mount = await openFilesystem('.');
    await mount.stat(); // loads the native module as root
    process.setuid(${uid});
    const request = { ino: 1n, dataVersion: 0n, data: Buffer.alloc(0) };
    for (const op of ['describe', 'record', 'release', 'stage']) {
      console.log(await mount[op + 'Inodes']([op === 'describe' ? 1n : request])
        .catch((e) => e.code));
    }`];
  for (const [who, args] of [['an ordinary user', script(1001)],
    ['root without CAP_DAC_OVERRIDE', ['--bounding-set=-dac_override', ...script(0)]]] as const) {
    const { stdout } =
      await run('setpriv', args, { cwd: a.mnt });
    st.equal(stdout, 'EPERM\n'.repeat(4), who);
  }

  const requests = [{ ino: 1n, dataVersion: 0n, data: NOTE.value }];
  const readOnly = async (how: string): Promise<void> => {
    await using mount = await openFilesystem(b.mnt);
    st.strictSame(errnos(await mount.describeInodes([1n])), [null], how);
    for (const op of ['record', 'release', 'stage'] as const) {
      await st.rejects(mount[`${op}Inodes`](requests), { code: 'EROFS' });
    }
  };
  sh(`mount -i -o remount,bind,ro ${b.mnt}`);
  await readOnly('a read-only bind mount');
  await b.remount('ro');
  await readOnly('a read-only mount');

  await using old = await Filesystem.open(a.mnt,
    { ...realSyscalls, ioctl: () => Promise.reject(errnoError('ENOTTY')) });
  await st.rejects(old.describeInodes([1n]), { code: 'ENOTTY' }, 'a mount without batch calls');
}

void t.test('batch calls', { skip: skipWithoutFuse() }, async (tt) => {
  const cluster = await ClusterMounts.start('batch', { members: 1, clients: 1 });
  const mapper = spawn('python3', [USERS, 'map'], { stdio: ['pipe', 'pipe', 'inherit'] });
  tt.teardown(async () => {
    mapper.kill('SIGKILL');
    await cluster.end();
  });
  const [a, b] = [cluster.node(0), cluster.node(1)];
  const mount = await openFilesystem(a.mnt);
  // A reply can arrive in two pieces.
  const replies = createInterface({ input: mapper.stdout });
  const w: World = { a, b, mount, map: (...words) => {
    mapper.stdin.write(`${words.join(' ')}\n`);
    return once(replies, 'line');
  } };

  await tt.test('the same results as the single calls', async (st) => {
    const seen = new Set<string>();
    for (let seed = 1; seed <= SEEDS; seed++) await compareTwins(st, w, seed, seen);
    const wanted = ['record', 'release', 'stage']
      .flatMap((op) => [null, 'ESTALE', 'ENOENT'].map((status) => `${op} ${status}`));
    st.strictSame([...wanted, 'record EEXIST'].filter((s) => !seen.has(s)), [], 'all cases occur');
  });
  await tt.test('racing with a process on another mount', (st) => raceWithUser(st, w));
  await tt.test('other inode types, and missing inodes', (st) => otherTypes(st, w));
  await tt.test('processes on the same mount', (st) => localUsers(st, w));
  await tt.test('long lists and tagged xattrs', (st) => longLists(st, w));
  await tt.test('privileges and read-only mounts', (st) => refusals(st, w));

  await mount.close();
  await b.umount();
  await a.umount();
  tt.strictSame([...await cluster.check(), ...cluster.loggedErrors()], []);
});
