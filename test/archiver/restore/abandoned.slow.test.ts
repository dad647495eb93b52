/**
 * Single files whose history continues in an abandoned timeline and in the current one, with
 * overlapping part numbers. `timelines.slow.test.ts` has the seeded histories.
 */
import t from 'tap';
import { parsePartKey, timelineOf } from '../../../host/archiver/catalogue/part.js';
import { publish } from '../../../host/archiver/keeper/close_tips.js';
import { seeded } from '../../lib/core.js';
import { purgeIn } from '../purge_scene.js';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { ALICE, BOB } from '../users/in_process.js';
import { isStored, restored } from './forked_readers.js';
import type { Hooks, Recovered } from './forked_site.js';
import { ForkedSite } from './forked_site.js';
import { archive, put, rebuildIn, removeTree, takeover } from './site.js';

const build = (recovered: Recovered, hooks: Hooks): Promise<ForkedSite> =>
  ForkedSite.build(recovered, seeded(2), { isShort: true, ...hooks });

async function write({ s, mount }: Pick<ForkedSite, 's' | 'mount'>, files: Record<string, string>):
Promise<number> {
  await put(mount, files);
  return await archive(s, mount);
}

void t.test('after a dump, a purge by the new name erases the abandoned version', async (t) => {
  const site = await build('dump', {
    beforeFork: (site) => write(site, { old: '<shared>' }),
    beforeRecovery: (site) => write(site, { old: '<abandoned>' }),
    async beforeReturn({ s, mount }) {
      mount.rename('old', 'new');
      await archive(s, mount);
    },
  });
  await site.discardAbandoned();
  const purge = async (path: string): Promise<[boolean, string[]]> => {
    const { isComplete } = await site.s.with((ctx) => purgeIn(ctx, path), site.mount.volume());
    return [isComplete, ['<shared>', '<abandoned>'].filter((text) => isStored(site, text))];
  };

  t.strictSame(await purge('old'), [false, ['<shared>', '<abandoned>']], 'the file exists');
  site.mount.unlink('new');
  t.strictSame(await purge('new'), [true, []]);
});

void t.test('a file that was uncopied in a dump gets the copy of that version', async (t) => {
  let atMs = 0;
  const site = await build('dump', {
    async beforeFork(site) {
      await write(site, { same: 'older', other: 'older' });
      await put(site.mount, { same: 'in the dump', other: 'in the dump' });
      await site.s.with(publish, site.mount.volume());
    },
    async afterFork({ s, mount }) {
      await s.clock.advance(1000);
      await put(mount, { other: 'abandoned!!' });
      await archive(s, mount);
    },
    async afterRecovery({ s, mount }) {
      await s.clock.advance(1000);
      await put(mount, { unrelated: 'uncopied' });
      await s.with(publish, mount.volume());
      atMs = Number(s.cluster.nowNs() / 1_000_000n);
      for (const name of ['same', 'other']) mount.unlink(name);
    },
  });

  for (const request of [{}, { atMs }]) {
    t.equal(await restored(site, 'same', request), 'in the dump');
    t.equal(await restored(site, 'other', request), 'older');
  }
});

for (const recovered of ['rebuild', 'dump'] as const) {
  void t.test(`after a ${recovered}, a chmod also protects an abandoned name`, async (t) => {
    const names = ['closed', 'moved', 'deleted', 'public'];
    const paths = [...names, ...names.map((name) => `dir/${name}`)];
    const renamed = (path: string): string => path.replace(/^[a-z]+/, '$&.new');
    const times: number[] = [];
    const site = await build(recovered, {
      async beforeFork({ s, mount }) {
        for (const path of paths) {
          // Each file gets a crtime of its own.
          await s.clock.advance(1);
          await put(mount, { [path]: path });
        }
        times.push(await archive(s, mount));
      },
      async beforeRecovery({ s, mount }) {
        for (const name of [...names, 'dir']) mount.rename(name, renamed(name));
        times.push(await archive(s, mount));
        for (const name of [...names, 'dir']) removeTree(mount, renamed(name));
        await archive(s, mount);
      },
      async beforeReturn({ s, mount }) {
        for (const path of paths.filter((each) => !each.endsWith('public'))) {
          mount.dirty(mount.find(path).ino).mode = 0o100600;
          if (path.endsWith('moved')) mount.rename(path, `${path}.away`);
        }
        await archive(s, mount);
        for (const path of ['deleted', 'dir/deleted']) mount.unlink(path);
        await archive(s, mount);
      },
    });

    const [sharedMs = 0, renamedMs = 0] = times;
    for (const path of paths) {
      const text = path.endsWith('public') ? path : null;
      t.equal(await restored(site, renamed(path), { user: BOB }), text, renamed(path));
      if (!path.endsWith('moved') && text === null) continue;

      t.equal(await restored(site, renamed(path), { atMs: renamedMs, user: BOB }), text);
      t.equal(await restored(site, path, { atMs: sharedMs, user: BOB }), text);
    }
  });
}

void t.test('a chmod protects a file whose directory was renamed before the rebuild', async (t) => {
  let atMs = 0;
  const site = await build('rebuild', {
    async beforeFork(site) {
      await write(site, { 'first/closed': 'closed' });
      atMs = await write(site, { 'first/public': 'public' });
      site.mount.rename('first', 'second');
      await archive(site.s, site.mount);
    },
    async beforeRecovery({ s, mount }) {
      mount.rename('second', 'third');
      await archive(s, mount);
      removeTree(mount, 'third');
      await archive(s, mount);
    },
    async beforeReturn({ s, mount }) {
      mount.dirty(mount.find('second/closed').ino).mode = 0o100600;
      await archive(s, mount);
    },
  });

  t.equal(await restored(site, 'first/closed', { atMs, user: BOB }), null);
  t.equal(await restored(site, 'third/closed', { user: BOB }), null);
  t.equal(await restored(site, 'third/public', { user: BOB }), 'public');
});

void t.test('after a dump, a private file hides no later one at its path', async (t) => {
  let atMs = 0;
  const site = await build('dump', {
    async beforeFork(site) {
      const { s, mount } = site;
      await write(site, { file: 'private' });
      mount.dirty(mount.find('file').ino).mode = 0o100600;
      await archive(s, mount);
      mount.unlink('file');
      await archive(s, mount);
      atMs = await write(site, { file: 'public' });
    },
  });

  t.equal(await restored(site, 'file', { atMs, user: BOB }), 'public');
});

void t.test('after a dump, a private file still hides an earlier one at its path', async (t) => {
  const site = await build('dump', {
    async beforeFork(site) {
      const { s, mount } = site;
      await write(site, { 'dir/file': 'was public' });
      mount.unlink('dir/file');
      await put(mount, { 'dir/file': 'private' });
      mount.dirty(mount.find('dir/file').ino).mode = 0o100600;
      await archive(s, mount);
      mount.unlink('dir/file');
      await archive(s, mount);

      // A restore of this file falls back to the last archived one of its path.
      await put(mount, { 'dir/file': 'uncopied' });
      await s.with(publish, mount.volume());
      mount.unlink('dir/file');
      await archive(s, mount);
    },
  });

  await t.rejects(restored(site, 'dir/file', { user: BOB }), /to\/file not found/, 'gets no file');
  t.equal(await restored(site, 'dir/file', {}), 'private');
});

const CHOWNS = [['rebuild', 'given'], ['dump', 'given'], ['dump', 'file']] as const;

for (const [recovered, name] of CHOWNS) {
  void t.test(`a ${recovered} does not undo the chown of the abandoned '${name}'`, async (t) => {
    let atMs = 0;
    const site = await build(recovered, {
      async beforeFork({ s, mount }) {
        await put(mount, { file: 'shared' });
        Object.assign(mount.dirty(mount.find('file').ino), { uid: BOB.uid, mode: 0o100600 });
        await archive(s, mount);
      },
      async beforeRecovery(site) {
        const { s, mount } = site;
        atMs = await write(site, { file: 'abandoned' });
        if (name !== 'file') mount.rename('file', name);
        mount.dirty(mount.find(name).ino).uid = ALICE.uid;
        await archive(s, mount);
      },
    });

    t.equal(await restored(site, 'file', { atMs }), 'abandoned');
    t.equal(await restored(site, 'file', { atMs, user: BOB }), null);
  });
}

void t.test('a move hides a file that only the abandoned history has deleted', async (t) => {
  let atMs = 0;
  const site = await build('rebuild', {
    async beforeFork(site) {
      const { s, mount } = site;
      mount.mkdir('private');
      mount.dirty(mount.find('private').ino).mode = 0o40700;
      for (const name of ['hidden', 'public', 'gone']) {
        await s.clock.advance(5);
        atMs = await write(site, { [name]: name });
      }
      mount.unlink('gone');
      await archive(s, mount);
    },
    async beforeRecovery({ s, mount }) {
      for (const name of ['hidden', 'public']) mount.unlink(name);
      await archive(s, mount);
    },
    async afterRecovery({ mount }) {
      mount.rename('hidden', 'private/hidden');
    },
  });

  t.equal(await restored(site, 'hidden', { atMs, user: BOB }), null);
  t.equal(await restored(site, 'public', { atMs, user: BOB }), 'public');
  t.equal(await restored(site, 'gone', { atMs, user: BOB }), 'gone');
});

async function rebuilt(s: Scene, options = {}): Promise<SimMount> {
  const { mount } = await rebuildIn(s, options);
  await takeover(s, mount.volume(), true);
  return mount;
}

function hide(mount: SimMount, name: string): void {
  mount.mkdir('private');
  mount.dirty(mount.find('private').ino).mode = 0o40700;
  mount.rename(name, `private/${name}`);
}

void t.test('also if a whole timeline was abandoned', async (t) => {
  const s = await Scene.start(`${TWO}${ON_DEMAND}keep: 30d\n`);
  await write({ s, mount: s.mount }, { hidden: 'hidden' });
  const atMs = await write({ s, mount: s.mount }, { public: 'public' });

  const abandoned = await rebuilt(s);
  await archive(s, abandoned);
  for (const name of ['hidden', 'public']) abandoned.unlink(name);
  await archive(s, abandoned);

  const mount = await rebuilt(s, { atMs });
  hide(mount, 'hidden');
  await archive(s, mount);

  t.equal(await restored({ s, mount }, 'hidden', { atMs, user: BOB }), null);
  t.equal(await restored({ s, mount }, 'public', { atMs, user: BOB }), 'public');
});

void t.test('a further rebuild does not reveal that file', async (t) => {
  const s = await Scene.start(`${TWO}${ON_DEMAND}keep: 30d\n`);
  const originalMs = await write({ s, mount: s.mount }, { other: 'other' });

  let mount = await rebuilt(s);
  const atMs = await write({ s, mount }, { hidden: 'hidden' });
  mount.unlink('hidden');
  await archive(s, mount);

  mount = await rebuilt(s, { atMs });
  hide(mount, 'hidden');
  await archive(s, mount);

  mount = await rebuilt(s, { atMs: originalMs });
  await archive(s, mount);

  t.equal(await restored({ s, mount }, 'hidden', { atMs }), 'hidden');
  t.equal(await restored({ s, mount }, 'hidden', { atMs, user: BOB }), null);
});

for (const isShared of [true, false]) {
  const what = isShared ? 'an archived version' : 'no copy';

  void t.test(`a purge keeps an abandoned hard link; the dump has ${what}`, async (t) => {
    const site = await build('dump', {
      beforeFork: (site) => (isShared ? write(site, { old: '1' }) : put(site.mount, { old: '1' })),
      async beforeRecovery(site) {
        site.mount.link('old', 'kept');
        await write(site, { old: '<abandoned>' });
      },
      async beforeReturn(site) {
        if (!isShared) await write(site, { old: '<current>' });
        site.mount.rename('old', 'new');
        await archive(site.s, site.mount);
      },
    });
    await site.discardAbandoned();
    site.mount.unlink('new');

    const { isComplete } = await site.s.with((ctx) => purgeIn(ctx, 'new'), site.mount.volume());
    t.strictSame([isComplete, isStored(site, '<abandoned>')], [false, true]);
  });
}

void t.test("the volume's own copy precedes an abandoned one with equal numbers", async (t) => {
  const mtimeNs = 1_600_000_000_000_000_000n;
  let dataSeq = 0n;
  let atMs = 0;
  const site = await build('dump', {
    beforeFork: (site) => write(site, { file: 'shared' }),
    async afterFork({ s, mount }) {
      await put(mount, { file: 'abandoned' });
      ({ dataSeq } = Object.assign(mount.dirty(mount.find('file').ino), { mtimeNs }));
      await archive(s, mount);
    },
    async afterRecovery({ s, mount }) {
      await put(mount, { file: 'current!!' });
      Object.assign(mount.dirty(mount.find('file').ino), { mtimeNs, dataSeq });
      await s.clock.advance(1000);
      await s.with(publish, mount.volume());
      await s.clock.advance(500);
      atMs = Number(s.cluster.nowNs() / 1_000_000n);
      await archive(s, mount);
    },
  });

  t.equal(await restored(site, 'file', { atMs }), 'current!!');
});

for (const fault of ['corrupt', 'missing']) {
  void t.test(`a dump whose first part is ${fault} still has its own last version`, async (t) => {
    const site = await build('dump', {
      beforeFork: (site) => write(site, { file: 'shared' }),
      beforeRecovery: (site) => write(site, { file: 'abandoned' }),
      async beforeReturn({ s, mount }) {
        mount.unlink('file');
        await archive(s, mount);
      },
    });
    const { near, far } = site.s;
    const parts = [...far.objects.keys()].sort().flatMap((key) => parsePartKey(key) ?? []);
    const current = timelineOf(parts.at(-1)?.id ?? '');
    const first = parts.find(({ id }) => timelineOf(id) === current);
    for (const { objects } of [near, far]) {
      for (const [key, { bytes }] of objects) {
        if (parsePartKey(key)?.id !== first?.id) continue;
        if (fault === 'corrupt') bytes.fill(0);
        else objects.delete(key);
      }
    }

    t.equal(await restored(site, 'file', { allowGaps: true }), 'shared');
  });
}
