/**
 * The promise: a block that may have been reused reaches a user's path only if it matches that
 * file's checksum. Other files keep their bytes in the quarantine, where only root can open them.
 */
import t from 'tap';
import { FileCommands } from '../../../host/archiver/commands/file_commands.js';
import { adoptArchive } from '../../../host/archiver/recovery/adopt.js';
import { restoreAccess } from '../../../host/archiver/recovery/quarantine.js';
import { recordIds } from '../../../host/archiver/state/record.js';
import { QUARANTINE_DIR } from '../../../host/archiver/volume/state_paths.js';
import { errnoError } from '../../../host/observe/errors.js';
import { nightly } from '../../lib/mounted.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { contentsOf } from '../sim_cluster.js';
import { loadDump, simRoot } from '../sim_tree.js';
import { restored } from './forked_readers.js';
import { adoptIn, archive, command, put, textsOf, treeOf, withKills } from './site.js';

const POLICY = ONE.replace('[{', '[{match: "*.tmp", copies: []}, {') + ON_DEMAND;
const UNVERIFIED = `${QUARANTINE_DIR}/unverified`;
const UNCOPIED = { 'd/new': 'new', edited: 'edited', 'job.tmp': 'job' };
const VERIFIED = { copied: 'copied', d: '', edited: 'old' };

/** A copy of the volume. `copied` has a checksum, and `edited` has one of earlier contents. */
async function snapshot() {
  const s = await Scene.start(POLICY);
  await put(s.mount, { copied: 'copied', edited: 'old' });
  await archive(s);
  await put(s.mount, UNCOPIED);
  s.mount.link('d/new', 'link');
  Object.assign(s.mount.find('d/new'), { uid: 7, gid: 8, mode: 0o106755 });
  s.mount.setXattr('d/new', 'security.capability', 'x');
  s.cluster.commitAll();
  return { s, dump: s.cluster.clone() };
}

function reuse(mount: SimMount, path: string): void {
  mount.find(path).blocks.set(0, { bytes: Buffer.alloc(4096, 'PRIVATE'), state: 'online' });
}

const isOnTarget = ({ near }: Scene, text: string): boolean =>
  [...near.objects.values()].some(({ bytes }) => bytes.includes(text));

function accessOf(mount: SimMount, path: string) {
  const { uid, gid, mode, xattrs } = mount.find(path);
  return [uid, gid, (mode & 0o7777).toString(8), xattrs.has('security.capability')];
}

for (const rollForward of [false, true]) {
  void t.test(`after a load; roll-forward: ${rollForward}`, async (t) => {
    const { s, dump } = await snapshot();
    const mount = loadDump(dump).mount();
    reuse(mount, 'd/new');

    t.hasStrict(await adoptIn(s, mount, { rollForward }), { status: 1,
      named: ['d/new', 'edited', 'job.tmp', 'link'].map((path) => `quarantined ${path}`) });
    t.strictSame(textsOf(await treeOf(s, mount)), VERIFIED);
    t.strictSame(['link', 'edited', 'job.tmp'].map((path) =>
      String(contentsOf(mount.find(`${UNVERIFIED}/${path}`)))), ['PRI', 'edited', 'job']);
    t.strictSame(accessOf(mount, `${UNVERIFIED}/d/new`), [0, 0, '600', false]);

    await archive(s, mount);
    t.notOk(isOnTarget(s, 'PRI'));
    t.hasStrict(await adoptIn(s, mount), { status: 0, named: [] }, 'the recovery is over');
  });
}

void t.test('a file that is moved back and accepted gets its owner, but no privileges', async (t) => {
  const { s, dump } = await snapshot();
  const mount = loadDump(dump).mount();
  await adoptIn(s, mount);
  const { ino } = mount.find(`${UNVERIFIED}/d/new`);
  const accept = (): Promise<unknown> => s.with(async (ctx) => {
    await restoreAccess(simRoot(mount.volume()), ctx.volume, ino);
    await FileCommands.run(ctx, (commands) => commands.resolve(ino, 'disk'));
  }, mount.volume());
  await t.rejects(accept(), /move it out/);

  mount.rename(`${UNVERIFIED}/d/new`, 'd/new');
  await accept();
  t.strictSame(accessOf(mount, 'd/new'), [7, 8, '755', false]);
  const before = s.containers().length;
  await archive(s, mount);
  t.equal(s.containers().length, before + 1);
});

void t.test('no record makes a mount refuse the later write in the quarantine', async (t) => {
  const { s, dump } = await snapshot();
  const mount = loadDump(dump).mount();
  await put(s.mount, { copied: 'LATER!' });
  await archive(s);
  reuse(mount, 'copied');
  const { ino } = mount.find('copied');
  await adoptIn(s, mount, { rollForward: true });

  const saved = mount.find(`${QUARANTINE_DIR}/${ino}`);
  t.equal(String(contentsOf(saved)), 'PRIVAT');
  t.strictSame(recordIds([...saved.xattrs.keys()]), []);
});

void t.test('a file whose path stays empty keeps its copy from expiring', async (t) => {
  const { s, dump } = await snapshot();
  const volume = loadDump(dump).mount().volume();
  const { mount } = volume;
  reuse(mount, 'copied');
  const { ino, xattrs } = mount.find('copied');
  const references = (names: Iterable<string>): string[] =>
    [...names].filter((name) => name.includes('.totl.arc.'));
  const before = references(xattrs.keys());
  t.equal(before.length, 1);

  // The copy of its blocks does not fit, and then its replacement fails.
  const errnos: 'ENOSPC'[] = ['ENOSPC'];
  volume.onStep = (op) => { if (op === 'create file') throw errnoError(errnos.pop() ?? 'EIO'); };
  await command(s, { volume }, (recovery, ctx) => adoptArchive(ctx, recovery,
    { root: simRoot(volume), allowGaps: true, onLoss: () => undefined }));
  t.notOk('copied' in textsOf(await treeOf(s, mount)));
  const left = (): string[] => references(mount.find(`${QUARANTINE_DIR}/${ino}`).xattrs.keys());
  t.strictSame(left(), before);

  await adoptIn(s, mount, { checksAllData: true });
  t.strictSame(left(), before, 'also after another run');
});

void t.test('the owner of a file in the quarantine still gets its earlier versions', async (t) => {
  const s = await Scene.start(POLICY);
  await put(s.mount, { f: 'first' });
  Object.assign(s.mount.find('f'), { uid: 7, gid: 7, mode: 0o100600 });
  const atMs = await archive(s);
  await put(s.mount, { f: 'second' });
  await archive(s);
  await put(s.mount, { f: 'third' });
  s.cluster.commitAll();

  const mount = loadDump(s.cluster).mount();
  await adoptIn(s, mount, { rollForward: true });
  await archive(s, mount);
  const asUser = (uid: number) => restored({ s, mount }, 'f',
    { atMs, user: { uid, gid: uid, groups: [uid] } }).then(JSON.stringify, String);
  t.match(await asUser(7), /first/);
  t.notMatch(await asUser(8), /first/);
});

void t.test('a second recovery replaces nothing in the quarantine', async (t) => {
  const { s, dump } = await snapshot();
  const first = loadDump(dump).mount();
  await adoptIn(s, first);
  await archive(s, first);
  await put(first, { 'job.tmp': 'second' });
  first.cluster.commitAll();

  const mount = loadDump(first.cluster).mount();
  await adoptIn(s, mount);
  t.strictSame([UNVERIFIED, `${UNVERIFIED}.1`].map((top) =>
    String(contentsOf(mount.find(`${top}/job.tmp`)))), ['job', 'second']);
});

void t.test('without a sign of reuse, the files stay', async (t) => {
  const { s, dump } = await snapshot();
  const mount = dump.mount();
  t.hasStrict(await adoptIn(s, mount, { checksAllData: true }), { status: 0, named: [] });
  t.has(textsOf(await treeOf(s, mount)), UNCOPIED);
});

/** `adopt --allow-gaps` on a loaded dump, where one kind of call fails. */
async function adoptDespite(failingOp: string, errno: 'EIO' | 'EDQUOT' | 'ENOSPC') {
  const { s, dump } = await snapshot();
  const volume = loadDump(dump).mount().volume();
  const { mount } = volume;
  reuse(mount, errno === 'EIO' ? 'copied' : 'edited');
  volume.onStep = (op) => { if (op === failingOp) throw errnoError(errno); };

  const reasons: string[] = [];
  await command(s, { volume }, (recovery, ctx) => adoptArchive(ctx, recovery, {
    root: simRoot(volume), allowGaps: true, onLoss: () => undefined,
    onSuspect: ({ path, reason }) => reasons.push(`${path.toString()}: ${reason}`),
  }));
  return { texts: textsOf(await treeOf(s, mount)), reasons: reasons.join('\n') };
}

void t.test('a file that cannot be read does not keep its blocks', async (t) => {
  t.strictSame((await adoptDespite('read', 'EIO')).texts, VERIFIED);
});

for (const errno of ['EDQUOT', 'ENOSPC'] as const) {
  void t.test(`nor does one whose last archived version fails with ${errno}`, async (t) => {
    const { texts, reasons } = await adoptDespite('create file', errno);
    t.strictSame(texts, { copied: 'copied', d: '' });
    t.match(reasons, /^edited: .*scoutfs archive restore/m);
  });
}

void t.test('a file that stays in place after a mismatch is not archived', async (t) => {
  const { s, dump } = await snapshot();
  const mount = dump.mount();
  for (const path of ['copied', 'd/new']) reuse(mount, path);
  t.equal((await adoptIn(s, mount, { checksAllData: true, keepsUnverified: true })).status, 1);
  await archive(s, mount);
  t.notOk(isOnTarget(s, 'PRI'));
});

for (const sign of ['load', 'mismatch']) {
  void t.test(`a killed adopt does not forget the ${sign}`, async (t) => {
    const kills = await withKills(nightly() ? 3 : 41, async (killAt, survive) => {
      const { s, dump } = await snapshot();
      const mount = (sign === 'load' ? loadDump(dump) : dump).mount();
      for (const path of ['d/new', ...sign === 'load' ? [] : ['copied']]) reuse(mount, path);
      await survive(adoptIn(s, mount, { checksAllData: true, killAt }));
      await adoptIn(s, mount, { checksAllData: true });
      await archive(s, mount);

      t.strictSame([textsOf(await treeOf(s, mount)), accessOf(mount, `${UNVERIFIED}/link`),
        isOnTarget(s, 'PRI')], [VERIFIED, [0, 0, '600', false], false], `killed at ${killAt}`);
    });
    t.ok(kills > 3);
  });
}
