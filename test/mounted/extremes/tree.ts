/**
 * Creates and describes a tree with the extremes of every inode field, for `extremes.test.ts`:
 *
 *   tree.js create|set-ctimes DIRECTORY SEED
 *   tree.js describe DIRECTORY contents|attributes
 *
 * Each type of inode gets every value of each field, and the seed chooses their combinations. The
 * owner sets whatever needs no privileges.
 */
import * as fs from 'node:fs';
import { openFile } from '../../../host/api/open.js';
import { below, bytesOf, describeTree } from '../../archiver/catalogue/tree.js';
import * as c from '../../lib/syscalls.js';
import { seededRandom } from '../../lib/treespace.js';

const S64_MAX = 2n ** 63n - 1n;
const U64_MAX = 2n ** 64n - 1n;
const NSEC_MAX = 999_999_999;
const COPY_BYTES_MAX = 2n ** 53n - 1n;
const EDGE_BYTES = 16;

const TIMES: c.Time[] = [[-S64_MAX - 1n, 0], [-S64_MAX, 0], [-S64_MAX, NSEC_MAX],
  [-(2n ** 53n) - 1n, 1], [-1n, NSEC_MAX], [0n, 0], [2n ** 32n, 1], [2n ** 53n + 1n, 1],
  [S64_MAX - 1n, NSEC_MAX], [S64_MAX, 0]];
const IDS = [1, 65_534, 2 ** 21, 2 ** 31, 2 ** 32 - 2];
const MODES = [0, 0o7777, 0o1700, 0o4001, 0o644];
/** Those above `COPY_BYTES_MAX` get no data, and are in the directory `huge`. */
const SIZES = [0n, 1n, 4096n, 2n ** 32n + 1n, 2n ** 52n + 1n, COPY_BYTES_MAX, 2n ** 53n,
  2n ** 53n + 1n, 2n ** 62n + 1n, S64_MAX - 4096n, S64_MAX - 512n, S64_MAX];
const NAME_ENDS = ['', '\xff\xfe', '\n"\\', '\xef\xbf\xbd', '\xed\xa0\x80', '{@0-1',
  'n'.repeat(251), '\x01'.repeat(251)];
const TARGETS = ['/', '\xff\n', '"\\', 't'.repeat(4095), '\xfe'.repeat(4095)];
const FURTHER_NAMES = [0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 2, 70];
const PROJECTS = [0n, 2n ** 32n, 2n ** 53n + 1n, U64_MAX];
const VERSIONS = [0n, 0n, 2n ** 53n + 1n, U64_MAX - 10n];
const NODES: [type: number, major: number, minor: number][] = [[c.S.IFIFO, 0, 0],
  [c.S.IFSOCK, 0, 0], [c.S.IFCHR, 0, 0], [c.S.IFCHR, 4095, 2 ** 20 - 1], [c.S.IFBLK, 4095, 0],
  [c.S.IFBLK, 0, 2 ** 20 - 1]];

type Xattrs = [name: string, value: Buffer][];

/** An access ACL with this many named users. */
function aclOf(users: number): Buffer {
  const named = Array.from({ length: users }, (_, i) => [2, 2 ** 32 - 1 - users + i] as const);
  const entries = [[1, 0], ...named, [4, 0], [0x10, 0], [0x20, 0]] as const;
  const acl = Buffer.alloc(4 + 8 * entries.length);
  acl.writeUInt32LE(2);
  for (const [i, [tag, id]] of entries.entries()) {
    acl.writeUInt32LE(tag | (7 << 16), 4 + 8 * i);
    acl.writeUInt32LE(id, 8 + 8 * i);
  }
  return acl;
}

const XATTRS: Xattrs[] = [[], [], [['user.empty', Buffer.alloc(0)]],
  [[`user.${'\xff'.repeat(250)}`, bytesOf('binary', 65_535)]],
  [['user.=%\n"', Buffer.alloc(65_535)], ['user.\xef\xbf\xbd', Buffer.from('\uFFFD')]],
  // A batch call refuses that many, so the single calls describe the inode.
  Array.from({ length: 260 }, (_, i) => [`user.${i}`, Buffer.from('v')]),
  [['system.posix_acl_access', aclOf(500)]]];

const latin1 = (text: string): Buffer => Buffer.from(text, 'latin1');

const timestampOf = ([sec, nsec]: c.Time): { sec: bigint; nsec: number } =>
  ({ sec: BigInt(sec), nsec });

function fill(path: Buffer, size: bigint): void {
  const fd = c.ok(c.open(path, c.O.WRONLY));
  c.ok(c.ftruncate(fd, size));
  if (size > 0n && size <= COPY_BYTES_MAX) {
    c.ok(c.pwrite(fd, '<', 0));
    c.ok(c.pwrite(fd, '>', size - 1n));
  }
  c.ok(c.close(fd));
}

async function create(top: string, seed: number): Promise<void> {
  const random = seededRandom(seed);
  const unused = new Map<string, unknown[]>();
  process.umask(0);
  for (const name of ['', 'copied', 'huge']) fs.mkdirSync(`${top}/${name}`, 0o777);

  for (const type of ['f', 'd', 'l', 's']) {
    /** Returns every value once before it repeats one. */
    const draw = <T>(field: string, values: readonly T[]): T => {
      const left = unused.get(type + field) ?? [];
      if (left.length === 0) left.push(...values);
      unused.set(type + field, left);
      return left.splice(random.below(left.length), 1)[0] as T;
    };

    for (let i = 10; i < 10 + SIZES.length; i++) {
      const size = type === 'f' ? draw('size', SIZES) : 0n;
      const dir = `${top}/${size > COPY_BYTES_MAX ? 'huge' : 'copied'}`;
      const path = below(dir, `${type}${i}-${draw('name', NAME_ENDS)}`);
      const owner = { uid: draw('uid', IDS), gid: draw('gid', IDS) };
      const hasIoctls = type === 'f' || type === 'd';

      if (type === 's') {
        const [kind, major, minor] = draw('node', NODES);
        c.ok(c.mknod(path, kind | 0o600, major, minor));
        c.ok(c.chown(path, owner.uid, owner.gid));
      } else {
        c.ok(c.as(owner, () => (type === 'l' ? c.symlink(latin1(draw('target', TARGETS)), path)
          : type === 'd' ? c.mkdir(path) : c.creat(path))));
      }

      const dataVersion = type === 'f' ? draw('version', VERSIONS) : 0n;
      if (dataVersion > 0n) {
        await using file = await openFile(path);
        await file.setAttributes({ dataVersion });
      }

      c.as(owner, () => {
        if (type === 'f') fill(path, size);
        for (const [name, value] of hasIoctls ? draw('xattrs', XATTRS) : []) {
          c.ok(c.setxattr(path, latin1(name), value));
        }
        for (let n = type === 'd' ? 0 : draw('names', FURTHER_NAMES); n > 0; n--) {
          c.ok(c.link(path, below(dir, `${type}${i}.${n}`.padEnd(255, '\xfd'))));
        }
        if (type !== 'l') c.ok(c.chmod(path, draw('mode', MODES)));
        c.ok(c.utimens(path, [draw('atime', TIMES), draw('mtime', TIMES)], c.AT_SYMLINK_NOFOLLOW));
      });
      if (!hasIoctls) continue;

      await using file = await openFile(path);
      await file.setAttributes({ projectId: draw('project', PROJECTS) });
      await file.setAttributes({ crtime: timestampOf(draw('crtime', TIMES)) });
    }
  }
}

async function setCtimes(top: string, seed: number): Promise<void> {
  let next = seed;
  for (const dir of [`${top}/copied`, `${top}/huge`]) {
    // The further names of an inode have a dot in place of the hyphen.
    const names = fs.readdirSync(dir, 'latin1').filter((name) => /^[fd]\d+-/.test(name));
    for (const name of names.sort()) {
      await using file = await openFile(below(dir, name));
      await file.setAttributes({ ctime: timestampOf(TIMES[next++ % TIMES.length] as c.Time) });
    }
  }
}

/** The first and the last bytes of a file. All others are zeros. */
function edgesOf(path: Buffer, size: bigint): string {
  const fd = c.ok(c.open(path, c.O.RDONLY));
  const edges = [0n, size > EDGE_BYTES ? size - BigInt(EDGE_BYTES) : 0n].map((offset) => {
    const bytes = Buffer.alloc(EDGE_BYTES);
    c.ok(c.pread(fd, bytes, EDGE_BYTES, offset));
    return bytes.toString('hex');
  });
  c.ok(c.close(fd));
  return edges.join();
}

/** @param allTimes with ctime and crtime, which `restore` does not set, and without the data */
async function describe(top: string, allTimes: boolean): Promise<void> {
  const tree = await describeTree(top, { scoutfs: true, allTimes });
  for (const [name, facts] of Object.entries(tree)) {
    const path = below(top, name);
    // Node rounds the times that `facts` has.
    const { type, size, atime, mtime } = c.lstat(path);
    const edges = type === c.S.IFREG && !allTimes ? edgesOf(path, size) : '';
    // A difference in a long line would hide the rest of the output.
    const brief = facts.replace(/"xattrs":\[.*?"\]|[0-9a-f]{200,}/gs,
      (text) => bytesOf(text, 8).toString('hex'));
    console.log(JSON.stringify(name.slice(0, 16)), bytesOf(name, 4).toString('hex'), atime, mtime,
      edges, JSON.stringify(brief.replaceAll('"', '')));
  }
}

const [step, top = '', argument] = process.argv.slice(2);
if (step === 'create') await create(top, Number(argument));
else if (step === 'set-ctimes') await setCtimes(top, Number(argument));
else await describe(top, argument === 'attributes');
