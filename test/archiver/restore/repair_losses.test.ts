/**
 * After the loss of the data device, the metadata can be newer than the catalogue. The restored
 * files then get their last names and permissions (docs/reference/lost-files.md).
 */
import t from 'tap';
import { reapply } from '../../../host/admin/recover/repair_losses.js';
import { ACCESS_ACL } from '../../../host/archiver/catalogue/records.js';
import { compareTree } from '../../../host/archiver/recovery/compare_tree.js';
import type { ListedLoss } from '../../../host/archiver/restore/listed.js';
import { restore } from '../../../host/archiver/restore/restore.js';
import { STATE_DIR } from '../../../host/archiver/volume/state_paths.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { simFileSystem, simRoot } from '../sim_tree.js';
import { archive, command, put, removeTree, textsOf, treeOf, withKills } from './site.js';

async function archived(files: Record<string, string>, prepare?: (s: Scene) => void) {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, files);
  prepare?.(s);
  await archive(s);
  return s;
}

function chmod({ mount }: Scene, path: string, mode: number) {
  const node = mount.dirty(mount.find(path).ino);
  node.mode = (node.mode & ~0o7777) | mode;
}

/** Removes files with all their names, as a repair does. @returns its losses */
function repair({ cluster, mount }: Scene, paths: readonly string[]) {
  return paths.map((path) => {
    const { ino, uid, gid, mode, xattrs, crtimeNs: crtime } = mount.find(path);
    const acl = xattrs.get(ACCESS_ACL)?.toString('base64') ?? '';
    const names = cluster.pathsOf(ino);
    for (const name of names) mount.unlink(name);

    return { kind: 'removed' as const, ino: Number(ino), paths: names.map((name) => `/${name}`),
      permissions: { uid, gid, mode: mode & 0o7777, crtime: String(crtime), acl } };
  });
}

function restoreLosses(s: Scene, report: ReturnType<typeof repair>, killAt = 0) {
  const losses = report.map(({ kind, ino, paths, permissions: { uid, gid, ...last } }) => {
    const crtime = BigInt(last.crtime);
    return { kind, ino, paths: paths.map((path) => Buffer.from(path)), newPath: null,
      inodeRanges: [],
      removed: { uid, gid, size: 1n, project: 0n, crtime, mtime: crtime + 1n, ctime: crtime } };
  });

  return restoreListed(s, losses, { killAt });
}

function restoreListed(s: Scene, losses: ListedLoss[], { killAt = 0, overwrite = false }) {
  return command(s, { killAt }, (recovery, _, volume) => restore(recovery, {
    sources: [], isList: true, losses, to: undefined, overwrite,
    mount: { volume, path: '/', written: null }, fileSystem: simFileSystem(volume),
  }));
}

function swap({ mount }: Scene, a: string, b: string) {
  for (const [from, to] of [[a, 't'], [b, a], ['t', b]] as const) mount.rename(from, to);
}

async function filesOf(s: Scene) {
  const entries = Object.entries(textsOf(await treeOf(s)));
  return Object.fromEntries(entries.filter(([path]) => s.mount.find(path).entries.size === 0));
}

void t.test('each file gets its own contents under its last name', async (t) => {
  const s = await archived({ 'a': 'A', 'b': 'B', 'c': 'C', 'd': 'D', 'x/y/f': 'F', 'x/g': 'G' });
  swap(s, 'a', 'b');
  swap(s, 'c', 'd');
  s.mount.rename('x', 'z');

  const { status } = await restoreLosses(s, repair(s, ['a', 'c', 'd', 'z/y/f', 'z/g']));
  t.strictSame([await filesOf(s), status],
    [{ 'a': 'B', 'b': 'A', 'c': 'D', 'd': 'C', 'z/y/f': 'F', 'z/g': 'G' }, 0]);
});

/** As in a text report, which does not prove that an inode had no other name. */
const asListed = ({ kind, ino, paths }: ReturnType<typeof repair>[number]): ListedLoss =>
  ({ kind, ino, paths: paths.map((path) => Buffer.from(path)), newPath: null, inodeRanges: [] });

void t.test('files are found by number if the state directory has lost its inode', async (t) => {
  const s = await archived({ a: 'A', b: 'B', c: 'C' });
  swap(s, 'a', 'b');
  const losses = repair(s, ['a', 'b']).map(asListed);
  losses.push(...repair(s, ['c']).map((loss) => asListed({ ...loss, paths: [] })));

  // A repair gives such a directory the present time as its crtime.
  const { ino } = s.mount.find(STATE_DIR);
  s.mount.dirty(ino).crtimeNs += 1_000_000_000n;
  losses.push({ kind: 'attributes', ino: Number(ino), paths: [Buffer.from(`/${STATE_DIR}`)],
    newPath: null, inodeRanges: [] });

  await restoreListed(s, losses, {});
  t.strictSame(await filesOf(s), { a: 'B', b: 'A', c: 'C' });
});

void t.test('a renamed file is not replaced by the earlier file with its name', async (t) => {
  for (const overwrite of [false, true]) {
    const s = await archived({ saved: 'old', temporary: 'new' },
      (s) => { s.mount.link('saved', 'backup'); });
    s.mount.unlink('saved');
    s.mount.rename('temporary', 'saved');

    await restoreListed(s, repair(s, ['backup', 'saved']).map(asListed), { overwrite });
    t.strictSame(await filesOf(s), { backup: 'old', saved: 'new' }, `overwrite: ${overwrite}`);
  }
});

void t.test('a renamed file does not get the last name of the earlier one', async (t) => {
  const s = await archived({ 'a': 'A', 'b': 'B', 'x/other': 'X' });
  s.mount.rename('a', 'x/a');
  s.mount.rename('b', 'a');
  const losses = repair(s, ['x/a', 'a', 'x/other']);
  removeTree(s.mount, 'x');

  const { listed } = await restoreListed(s, losses.map(asListed), {});
  t.strictSame([await filesOf(s), listed?.left], [{ 'a': 'B', 'x/other': 'X' }, [losses[0]?.ino]]);
});

void t.test('a deleted hard link stays deleted, and the others are linked', async (t) => {
  const kills = await withKills(3, async (killAt, survive) => {
    const s = await archived({ 'private/a': 'secret' }, (s) => {
      chmod(s, 'private', 0o700);
      for (const name of ['b', 'c', 'd']) s.mount.link('private/a', name);
    });
    removeTree(s.mount, 'private');
    s.mount.mkdir('private');
    s.mount.unlink('d');
    s.mount.rename('b', 'e');

    const losses = repair(s, ['c']);
    await survive(restoreLosses(s, losses, killAt));
    await restoreLosses(s, losses);
    t.strictSame([s.cluster.pathsOf(s.mount.find('e').ino).sort(), await filesOf(s)],
      [['c', 'e'], { c: 'secret', e: 'secret', private: '' }], `kill at ${killAt}`);
  });
  t.ok(kills > 1);
});

void t.test('a mode never comes back without its ACL', async (t) => {
  const paths = ['shared', 'unshared', 'earlier'];
  const s = await archived(Object.fromEntries(paths.map((path) => [path, 'secret'])), (s) => {
    for (const path of paths) chmod(s, path, 0o600);
    s.mount.setXattr('unshared', ACCESS_ACL, 'old');
  });
  for (const path of paths) {
    s.mount.setXattr(path, ACCESS_ACL, path === 'unshared' ? null : 'new');
    chmod(s, path, path === 'unshared' ? 0o600 : 0o660);
  }

  const losses = repair(s, paths);
  await restoreLosses(s, losses);
  for (const { permissions: { acl, ...rest }, ...loss } of losses) {
    // The report of an earlier release has no ACL.
    const permissions = loss.paths.includes('/earlier') ? rest : { ...rest, acl };
    await s.clock.until(reapply(simRoot(s.mount.volume()), { ...loss, permissions }));
  }

  t.strictSame(paths.map((path) => s.mount.find(path))
    .map(({ mode, xattrs }) => [mode & 0o777, xattrs.get(ACCESS_ACL)?.toString()]),
  [[0o660, 'new'], [0o600, undefined], [0o600, undefined]]);
});

void t.test('older contents get the last permissions only if those show them to nobody new',
  async (t) => {
    const cases = [[0o600, { mode: 0o644 }, [0, 0o600]], [0o640, { mode: 0o600, uid: 7 }, [0, 0o600]],
      [0o644, { mode: 0o600, uid: 7 }, [7, 0o600]], [0o644, { mode: 0o755 }, [0, 0o755]]] as const;
    for (const [mode, last, expected] of cases) {
      const s = await archived({ f: 'secret' }, (s) => { chmod(s, 'f', mode); });
      Object.assign(s.mount.find('f'), last, { mode: 0o100000 | last.mode });
      const losses = repair(s, ['f']);
      await restoreLosses(s, losses);
      const isReported = await s.clock.until(reapply(simRoot(s.mount.volume()), losses[0] as (typeof losses)[number]))
        .then(() => false, () => true);

      const node = s.mount.find('f');
      t.strictSame([node.uid, node.mode & 0o777, isReported],
        [...expected, expected[0] === 0 && expected[1] === 0o600]);
    }
  });

void t.test('a later name does not show the older contents of a private directory', async (t) => {
  const s = await archived({ 'private/linked': 'secret', 'private/moved': 'secret', 'private/a': 'a' },
    (s) => { chmod(s, 'private', 0o700); });
  s.mount.link('private/linked', 'linked');
  s.mount.rename('private/moved', 'moved');
  s.mount.rename('private/a', 'private/b');
  const paths = ['linked', 'moved', 'private/b'];
  const losses = repair(s, paths);
  await restoreLosses(s, losses);
  for (const loss of losses) {
    await s.clock.until(reapply(simRoot(s.mount.volume()), loss)).catch(() => undefined);
  }
  t.strictSame(paths.map((path) => s.mount.find(path).mode & 0o777), [0o600, 0o600, 0o644]);
});

void t.test('the verification misses only the files that are gone', async (t) => {
  const s = await archived({ 'x/kept': 'A', 'x/gone': 'B', 'older': 'C' });
  await put(s.mount, { newer: 'D' });
  await archive(s);
  s.mount.rename('x', 'y');
  swap(s, 'older', 'newer');
  repair(s, ['y/gone']);

  const paths: string[] = [];
  await command(s, {}, async (recovery, _, volume) => {
    await using snapshot = await recovery.load();
    const differences = compareTree(volume, snapshot, { mayBeAhead: true });
    for await (const { path } of differences) paths.push(path);
  });
  t.strictSame(paths, ['x/gone']);
});
