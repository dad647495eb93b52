/**
 * The verification of `scoutfs recover` finds each kind of discrepancy between a volume and its
 * catalogue. The report starts empty, as after a run that was killed before it wrote a line.
 */
import t from 'tap';
import { LossReport } from '../../host/admin/operations/loss_report.js';
import type { Site } from '../../host/admin/operations/site.js';
import { verifyRebuild, verifyTree, withContextAt } from '../../host/admin/operations/verify.js';
import { readPolicy } from '../../host/archiver.js';
import type { Prewritten } from '../../host/archiver.js';
import { describeOpen } from '../../host/archiver/catalogue/describe.js';
import type { InodeLine } from '../../host/archiver/catalogue/line.js';
import { recordsOf } from '../../host/archiver/catalogue/records.js';
import { addReferences, zeroCounts } from '../../host/archiver/recovery/census.js';
import { decodeSample } from '../../host/archiver/recovery/checks.js';
import { compareTree } from '../../host/archiver/recovery/compare_tree.js';
import { withOpen } from '../../host/archiver/volume/row_pages.js';
import { QUARANTINE_DIR } from '../../host/archiver/volume/state_paths.js';
import { errnoError } from '../../host/observe/errors.js';
import { archive, command, rebuildIn } from './restore/site.js';
import { ONE, Scene, bytesOf } from './scene.js';
import type { SimMount, SimNode } from './sim_cluster.js';
import { hostOf } from './sim_host.js';
import type { SimVolume } from './sim_volume.js';

const POLICY = 'targets: {near: {folder: /n}}\nafter: 0s\n'
  + 'rules: [{match: "**/*.late", after: 1d, copies: [near]},\n'
  + '  {match: "**/*.tmp", copies: []}, {copies: [near]}]\n';
const RECORD = /^scoutfs\.hide\.arc\.\d+$/;
const REFERENCE = /\.totl\./;

interface Rig {
  s: Scene;
  /** Of a catalogue without files, and of the newest one. */
  emptyId: string;
  headId: string;
  rebuilt: SimMount;
}

type Verify = (site: Site) => Promise<void>;

const headOf = (s: Scene): Promise<string> => command(s, {}, async (recovery) => {
  await using snapshot = await recovery.load();
  return snapshot.chain.head.id;
});

async function rebuiltScene(change?: (s: Scene) => Promise<void>): Promise<Rig> {
  const s = await Scene.start(POLICY);
  await archive(s);
  const emptyId = await headOf(s);

  s.mount.mkdir('dir');
  s.mount.mkdir('dir/empty');
  await s.write('dir/a', 'dir/b', 'linked');
  await s.mount.write('sparse', bytesOf('sparse'), 20_480);
  s.mount.link('linked', 'dir/link');
  s.mount.symlink('dir/a', 'symlink');
  s.mount.setXattr('dir/a', 'user.note', 'text');
  await archive(s);

  await change?.(s);
  await archive(s);
  return { s, emptyId, headId: await headOf(s), rebuilt: (await rebuildIn(s)).mount };
}

/** Verifies a changed copy of the rebuilt volume. @returns the report */
async function reportOf({ s, rebuilt }: Rig, verify: Verify,
  change: (mount: SimMount, volume: SimVolume) => unknown = () => undefined): Promise<LossReport> {
  rebuilt.cluster.commitAll();
  const mount = rebuilt.cluster.clone().mount();
  const volume = mount.volume();
  change(mount, volume);
  mount.commit();

  const report = new LossReport(null, { err: () => undefined });
  const kit = { ...readPolicy(Buffer.from(POLICY), 'policy'), archiveId: null, revision: undefined,
    createdMs: 0, files: [], spare: [] };
  await s.clock.until(verify({ kit, mount: '/mnt', dir: '/mnt', report, notes: [],
    withHost: ({ err }, use) => use(hostOf(s.effects(volume), err)) }));
  return report;
}

const problemsOf = ({ lines }: LossReport): string[] =>
  lines.filter((line) => !line.startsWith('note: '));

const asRebuilt = ({ headId }: Rig, prewritten?: Prewritten): Verify => (site) =>
  withContextAt(site, (ctx) => verifyRebuild(site, ctx, headId, prewritten));

/** Treats every inode of the rebuilt volume as written beforehand, so the residue is empty. */
async function prewrittenOf({ s, rebuilt, emptyId }: Rig): Promise<Prewritten> {
  const { cluster } = rebuilt;
  const volume = rebuilt.volume();
  const counts = zeroCounts();
  const sample: InodeLine[] = [];

  // Here the manager's state has numbers below `lastIno`, so its inodes count too.
  counts.inodes = cluster.nodes.size - 1;
  for (const ino of cluster.nodes.keys()) {
    if (ino === 1n || cluster.pathsOf(ino).some((path) => path.includes('.scoutfs'))) continue;

    const whole = await s.clock.until(withOpen(volume, ino, (file) => describeOpen(volume, file)));
    const line = whole?.inode as InodeLine;
    counts.names += line.links.length;
    addReferences(counts, recordsOf(line));
    sample.push(line);
  }

  const lastIno = Math.max(...[...cluster.nodes.keys()].map(Number));
  cluster.skipInos(lastIno + 1_000_000);
  return { census: { lastIno, counts, sample }, loadResidue: (recovery) => recovery.load(emptyId) };
}

const nodeOf = (mount: SimMount, path: string): SimNode => mount.dirty(mount.find(path).ino);

function editXattr(mount: SimMount, pattern: RegExp,
  edit: (name: string, value: string) => [string, string] | null): void {
  const { xattrs } = nodeOf(mount, 'dir/a');
  const [name, value] = [...xattrs].find(([each]) => pattern.test(each)) as [string, Buffer];
  xattrs.delete(name);

  const edited = edit(name, value.toString());
  if (edited !== null) xattrs.set(edited[0], Buffer.from(edited[1]));
}

const field = (path: string, values: Partial<SimNode>) =>
  (mount: SimMount): unknown => Object.assign(nodeOf(mount, path), values);

const differs = (path: string, what: string): RegExp =>
  new RegExp(`^loss: ${path}: it differs from the catalogue in .*${what}`, 'm');

const missing = (path: string): RegExp =>
  new RegExp(`^loss: ${path}: the catalogue of .* has it, but not the volume`, 'm');

type Case = [title: string, change: (mount: SimMount) => unknown, expected: RegExp];

/** Those that a comparison of the paths finds. */
const BY_PATH: Case[] = [
  ['a missing file', (mount) => { mount.unlink('dir/b'); }, missing('dir/b')],
  ['a missing name', (mount) => { mount.unlink('dir/link'); }, missing('dir/link')],
  ['a missing directory', (mount) => { mount.unlink('dir/empty'); }, missing('dir/empty')],
  ['a missing symlink', (mount) => { mount.unlink('symlink'); }, missing('symlink')],
  ['another name', (mount) => { mount.rename('dir/b', 'dir/c'); }, missing('dir/b')],
  ['another type', (mount) => { mount.unlink('dir/empty'); mount.create('dir/empty'); },
    missing('dir/empty')],
  ['an earlier mtime', field('dir/a', { mtimeNs: 1n }), /^loss: dir\/a: .* mtime/m],
];

const BY_FIELD_OR_COUNT: Case[] = [
  ['a mode', field('dir/a', { mode: 0o100666 }), differs('dir/a', 'mode')],
  ['an owner', field('dir/a', { uid: 7 }), differs('dir/a', 'uid')],
  ['a group', field('dir', { gid: 7 }), differs('dir', 'gid')],
  ['a size', field('dir/a', { size: 4999 }), differs('dir/a', 'size')],
  ['an rdev', field('dir/a', { rdev: 259n }), differs('dir/a', 'rdev')],
  ['a project ID', field('dir', { projectId: 7n }), differs('dir', 'project')],
  ['an atime', field('symlink', { atimeNs: 1n }), differs('symlink', 'atime')],
  ['a ctime', field('dir/a', { ctimeNs: 1n }), differs('dir/a', 'ctime')],
  ['a crtime', field('dir/a', { crtimeNs: 1n }), differs('dir/a', 'crtime')],
  ["a directory's mtime", field('dir', { mtimeNs: 1n }), differs('dir', 'mtime')],
  ['a data version', field('dir/a', { dataVersion: 99n }), differs('dir/a', 'data version')],
  ['a retention flag', field('dir/a', { retention: true }), differs('dir/a', 'retention')],
  ['a target', field('symlink', { target: Buffer.from('dir/b') }), differs('symlink', 'target')],
  ['a hole', (mount) => nodeOf(mount, 'dir/a').blocks.delete(0), differs('dir/a', 'holes')],
  ['a missing xattr', (mount) => { editXattr(mount, /^user/, () => null); },
    differs('dir/a', 'xattr user.note')],
  ['an added xattr', (mount) => nodeOf(mount, 'dir').xattrs.set('user.x', Buffer.from('1')),
    differs('dir', 'xattr user.x')],
  ['a missing record', (mount) => { editXattr(mount, RECORD, () => null); },
    differs('dir/a', 'record')],
  ['a wrong checksum', (mount) => {
    editXattr(mount, RECORD, (name, value) => [name, value.replace(/\w{64}/, '0'.repeat(64))]);
  }, differs('dir/a', 'xattr scoutfs.hide.arc')],
  ['a missing reference', (mount) => { editXattr(mount, REFERENCE, () => null); },
    /^failure: .* count of references is 3 instead of 4/m],
  ['a reference to another container', (mount) => {
    editXattr(mount, REFERENCE, (name, value) => [name.replace(/\d+\.0$/, '5.0'), value]);
  }, /^failure: .* name the wrong container/m],
  ['a hard link that has become a file', (mount) => {
    const { mtimeNs } = mount.find('linked');
    mount.unlink('dir/link');
    mount.create('dir/link').mtimeNs = mtimeNs;
  }, /^failure: .* count of (inodes|names)/m],
  ['an added name', (mount) => mount.create('extra'), /^failure: .* 1 name that the catalogue/m],
];

void t.test('after a rebuild', async (t) => {
  const rig = await rebuiltScene();
  const routes = { 'on the mount': asRebuilt(rig),
    'with a census': asRebuilt(rig, await prewrittenOf(rig)) };

  for (const [route, verify] of Object.entries(routes)) {
    const intact = await reportOf(rig, verify);
    t.strictSame(problemsOf(intact), [], route);
    t.match(intact.notes.join('\n'), /8 names and 4 references.*\n.* every field of 7 random/);

    for (const [title, change, expected] of [...BY_PATH, ...BY_FIELD_OR_COUNT]) {
      t.match(problemsOf(await reportOf(rig, verify, change)).join('\n'), expected,
        `${route}: ${title}`);
    }
  }
});

void t.test('the counts find what the sample of a census misses', async (t) => {
  const rig = await rebuiltScene();
  const { census, loadResidue } = await prewrittenOf(rig);
  const verify = asRebuilt(rig, { census: { ...census, sample: [] }, loadResidue });

  const problems = problemsOf(await reportOf(rig, verify, (mount) => {
    mount.unlink('dir/b');
    mount.create('returned');
  })).join('\n');

  t.match(problems, /count of inodes/);
  t.match(problems, /count of names is 8 instead of 9/);
  t.match(problems, /count of references is 3 instead of 4/);
  t.match(problems, missing('dir/b'));
});

void t.test('after a roll-forward, with and without batch calls', async (t) => {
  const rig = await rebuiltScene();
  const verify: Verify = (site) => verifyTree(site, rig.headId);

  t.strictSame(problemsOf(await reportOf(rig, verify)), []);
  for (const [title, change, expected] of BY_PATH) {
    const batched = problemsOf(await reportOf(rig, verify, change));
    const single = problemsOf(await reportOf(rig, verify, (mount, volume) => {
      volume.batch = null;
      change(mount);
    }));

    t.match(batched.join('\n'), expected, title);
    t.strictSame([batched.length, single], [1, batched]);
  }
});

void t.test('the losses that a killed rebuild has not reported', async (t) => {
  const rig = await rebuiltScene(async (s) => {
    await s.write('dir/new.late');
    s.mount.unlink('dir/b');
    s.mount.rename('sparse', 'older.late');
    await s.write('older.late');
  });
  t.ok(rig.rebuilt.lookup('dir/b'), 'the original has returned, and is no discrepancy');

  t.strictSame(problemsOf(await reportOf(rig, asRebuilt(rig))), [
    'loss: dir/new.late: its latest contents had no copy',
    'loss: older.late: its latest contents had no copy',
  ]);
});

void t.test('a file whose rule makes no copies explains no added name', async (t) => {
  const rig = await rebuiltScene((s) => s.write('scratch.tmp'));
  t.strictSame(problemsOf(await reportOf(rig, asRebuilt(rig))), []);

  const report = await reportOf(rig, asRebuilt(rig), (mount) => mount.create('extra'));
  t.match(problemsOf(report).join('\n'), /^failure: .* 1 name that the catalogue lacks/);
});

void t.test('a name in the quarantine is not rebuilt, and is no discrepancy', async (t) => {
  const rig = await rebuiltScene(async (s) => {
    s.mount.mkdir(QUARANTINE_DIR);
    s.mount.link('dir/b', `${QUARANTINE_DIR}/b`);
  });

  t.equal(rig.rebuilt.find('dir/b').links.length, 1);
  t.strictSame(problemsOf(await reportOf(rig, asRebuilt(rig))), []);
});

void t.test('the names beyond the listed part of a directory are looked up', async (t) => {
  const rig = await rebuiltScene();
  const lookUps = {
    'by path': (): undefined => undefined,
    'by inode number': (mount: SimMount, dirIno: bigint, name: Buffer): bigint | null =>
      mount.get(dirIno)?.entries.get(name.toString('latin1'))?.ino ?? null,
  };

  for (const [route, lookUp] of Object.entries(lookUps)) {
    const differencesOf = async (change?: Case[1]): Promise<string[]> => {
      rig.rebuilt.cluster.commitAll();
      const mount = rig.rebuilt.cluster.clone().mount();
      change?.(mount);
      const volume = Object.assign(mount.volume(),
        { lookUp: async (dirIno: bigint, name: Buffer) => lookUp(mount, dirIno, name) });

      return await command(rig.s, {}, async (recovery) => {
        await using snapshot = await recovery.load();
        const paths: string[] = [];
        for await (const { path } of compareTree(volume, snapshot, { listedMax: 1 })) {
          paths.push(path);
        }
        return paths;
      });
    };

    t.strictSame(await differencesOf(), [], route);
    t.strictSame(await differencesOf((mount) => {
      mount.unlink('dir/link');
      mount.unlink('symlink');
      nodeOf(mount, 'dir/b').mtimeNs = 1n;
    }), ['dir/b', 'dir/link', 'symlink'], route);
  }
});

void t.test('one archived file among many other inodes is decoded', async (t) => {
  const s = await Scene.start(`${ONE}after: 0s\n`);
  await s.write('file');
  await archive(s);

  const volume = Object.assign(s.mount.volume(),
    { sampleInodes: async () => ({ entries: 1e6, positions: [{ seq: 1n, ino: 1n }] }) });
  t.equal(await s.with((ctx) => decodeSample(ctx, async () => undefined), volume), 1);
});

void t.test('without batch calls, a lease does not end the comparison of the tree', async (t) => {
  const { s, rebuilt } = await rebuiltScene();
  nodeOf(rebuilt, 'dir/b').mtimeNs = 1n;
  const volume = rebuilt.volume();
  volume.batch = null;
  const open = volume.open.bind(volume);
  volume.open = async (ino) => {
    const file = await open(ino);
    if (file?.posix.type === 'file') file.stat = () => Promise.reject(errnoError('EAGAIN'));
    return file;
  };

  const paths: string[] = [];
  await command(s, {}, async (recovery) => {
    await using snapshot = await recovery.load();
    for await (const { path } of compareTree(volume, snapshot)) paths.push(path);
  });
  t.strictSame(paths, ['dir/b']);
});
