/**
 * A target without space for a catalogue part still deletes, after `keep` and with both witnesses.
 */
import t from 'tap';
import { HOUR_MS } from '../../host/archiver/tuning.js';
import { AT_ONCE, ONE, Scene, TWO, bytesOf } from './scene.js';

const KEEP = 'after: 0s\nkeep: 8h\n';

/** `d/old` has a container of its own, and `near` has no free byte. */
async function fullScene(policy: string): Promise<{ s: Scene; isKept: () => boolean }> {
  const s = await Scene.start(policy + KEEP);
  s.mount.mkdir('d');
  await s.mount.write('d/old', bytesOf('old', 50_000));
  await s.once();
  const [key = ''] = s.containers();
  s.near.capacityBytes = s.near.usedBytes;
  return { s, isKept: () => s.near.objects.has(key) };
}

async function runFor(s: Scene, hours: number): Promise<void> {
  for (let hour = 0; hour < hours; hour += 2) {
    await s.once();
    await s.clock.advance(2 * HOUR_MS);
  }
}

for (const [name, policy] of [['the only target', ONE], ['one of two targets', TWO]] as const) {
  void t.test(`${name} is full and a file is deleted`, async (t) => {
    const { s, isKept } = await fullScene(policy);
    s.mount.unlink('d/old');
    await s.write('new');
    await runFor(s, 8);
    t.ok(isKept(), 'it stays for `keep`');
    await runFor(s, 10);
    t.notOk(isKept());
    t.strictSame([await s.once(), s.copied('new')], [[], ['new']]);
  });

  void t.test(`${name} is full and keeps the last version that it has`, async (t) => {
    const { s, isKept } = await fullScene(policy);
    s.mount.unlink('d/old');
    await s.write('d/old');
    await runFor(s, 24);
    t.ok(isKept(), 'another file has the name');
    s.mount.unlink('d/old');
    await runFor(s, 8);
    t.ok(isKept(), '`keep` starts when that file is deleted');
    await runFor(s, 10);
    t.notOk(isKept());
  });
}

void t.test('a full target keeps the data of a file that has lost its xattrs', async (t) => {
  const { s, isKept } = await fullScene(ONE);
  await s.with(async ({ volume }) => {
    await using file = await volume.openPath('d/old');
    for (const name of await file?.hiddenXattrNames() ?? []) await file?.removeXattr(name);
  });
  await runFor(s, 24);
  t.ok(isKept());
});

for (const [name, policy, fail] of [
  ['the only target is full', ONE, (s) => { s.near.capacityBytes = s.near.usedBytes; }],
  ['one of two targets is full', TWO, (s) => { s.far.capacityBytes = s.far.usedBytes; }],
  ['one of two targets is down', TWO, (s) => { s.far.failing = 'down'; }],
] as [string, string, (s: Scene) => void][]) {
  for (const [size, count] of [[100_000, 8], [5000, 70]] as const) {
    void t.test(`${count} files are read through a small device while ${name}`, async (t) => {
      const s = await Scene.start(policy + AT_ONCE);
      const names = Array.from({ length: count }, (_, nr) => `file${nr}`);
      for (const each of names) await s.mount.write(each, bytesOf(each, size));
      await s.once();
      await s.setPolicy(policy);
      await s.once();
      s.cluster.capacityBytes = 100 * 4096;
      fail(s);
      await s.write('unrelated');
      s.agent();
      for (const each of [...names, ...names.slice(-4)]) {
        if (!(await s.read(each)).equals(bytesOf(each, size))) t.fail(`${each} differs`);
      }
      t.not(s.offline(...names).length, 0, 'they were released again');
    });
  }
}
