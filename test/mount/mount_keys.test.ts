/**
 * The stored cluster key: which commands create it, which mounts use it, and what a bad block does.
 * mounted/stored_key.test.ts has the real mounts.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import * as F from '../../host/core/format.js';
import { newBlock, readBlock, writeBlock } from '../../host/disk/block.js';
import { STORED_KEY_BLKNO, readStoredKey, writeStoredKey } from '../../host/disk/stored_key.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { realEnv } from '../../host/env/env.js';
import { parseOptions } from '../../host/mount/options.js';
import { silentLog } from '../../host/observe/log.js';
import { OwnQuorumBlock } from '../../host/server/quorum/own_block.js';
import { choosesStoredKey, followKeys } from '../../host/super/mount_keys.js';
import { changeQuorumConfig } from '../../host/tools/change_quorum_config.js';
import { mkfs } from '../../host/tools/mkfs.js';
import { dumpTo, loadFrom } from '../lib/dumps.js';
import { MemDevice } from '../lib/memdevice.js';
import { tempDir } from '../lib/shared.js';
import { SimClock } from '../lib/simclock.js';

const DEVICE_BYTES = 256 << 20;
const slotsAt = (port: number) => [{ nr: 0, addr: 0x7f000001, port }];
const device = (name: string): MemDevice => new MemDevice(name, DEVICE_BYTES);

class Scene {
  readonly clock = new SimClock();

  private constructor(readonly meta: MemDevice, readonly sb: F.SuperBlock) {}

  static async make(): Promise<Scene> {
    const meta = device('meta');
    return new Scene(meta, await mkfs(meta, device('data'),
      { slots: slotsAt(1), allowSmallSize: true }, { ...realEnv, remark: () => undefined }));
  }

  async key(): Promise<Buffer> {
    return Buffer.from(await readStoredKey(this.meta, this.sb.hdr.fsid) ?? []);
  }

  async edit(change: (block: Uint8Array) => unknown): Promise<void> {
    const block = await readBlock(this.meta, 'small', STORED_KEY_BLKNO);
    change(block);
    await writeBlock(this.meta, 'small', STORED_KEY_BLKNO, block);
  }

  /** Records a quorum member that has not ended. */
  use(): Promise<void> {
    return new OwnQuorumBlock(this.meta, this.sb.hdr.fsid, 7n, 0)
      .record(F.QUORUM_EVENT_BEGIN, 0, this.clock.now());
  }

  /** The keys of a starting mount. */
  async start(options = '') {
    const env = { clock: this.clock, random: realEnv.random };
    const vol = { options: parseOptions(options), metaDevice: this.meta, metaSuper: this.sb };
    const choice = choosesStoredKey(env, silentLog, vol);
    const [usesStoredKey] = await Promise.all([choice, this.wait(500)]);
    return followKeys(env, silentLog, vol, usesStoredKey);
  }

  async wait(ms: number): Promise<void> {
    for (let waitedMs = 0; waitedMs < ms; waitedMs += 50) await this.clock.advance(50);
  }
}

const flip = (offset: number) => (block: Uint8Array): void => {
  block[offset] = (block[offset] ?? 0) ^ 1;
};

/** What a volume that was made by upstream or an earlier release can have in the block. */
const NO_KEY: Record<string, (s: Scene) => Promise<void>> = {
  'zeros': (s) => writeBlock(s.meta, 'small', STORED_KEY_BLKNO, newBlock('small')),
  'old data': (s) => s.edit((block) => block.fill(0x5a)),
  "another volume's key": (s) => writeStoredKey(s.meta, s.sb.hdr.fsid ^ 1n, realEnv.random),
};

const CORRUPT: Record<string, (s: Scene) => Promise<void>> = {
  'a flipped bit in the magic': (s) => s.edit(flip(4)),
  'a flipped bit in the fsid': (s) => s.edit(flip(8)),
  'a flipped bit in the key': (s) => s.edit(flip(40)),
  'a write that was torn after one sector': (s) => s.edit((block) => block.fill(0x5a, 512)),
};

async function leavesBlockAlone(t: Test, s: Scene, work: () => Promise<unknown>): Promise<void> {
  const before = await readBlock(s.meta, 'small', STORED_KEY_BLKNO);
  await work();
  t.strictSame(await readBlock(s.meta, 'small', STORED_KEY_BLKNO), before, 'nothing is written');
}

t.test('every mount uses the key of mkfs', async (t) => {
  const [s, other] = [await Scene.make(), await Scene.make()];
  t.equal((await s.key()).length, 32);
  t.notOk((await s.key()).equals(await other.key()));

  await leavesBlockAlone(t, s, async () => {
    const first = await s.start();
    t.equal(first?.ids.length, 1);
    await s.use();
    for (const options of ['', 'ro']) t.strictSame((await s.start(options))?.keys, first?.keys);
  });
});

for (const [name, prepare] of Object.entries({ ...NO_KEY, ...CORRUPT })) {
  t.test(`an unused volume with ${name} gets a key`, async (t) => {
    const s = await Scene.make();
    await prepare(s);
    await leavesBlockAlone(t, s, async () => {
      t.equal(await s.start('cluster_key=none'), null);
      t.equal(await s.start('norecovery'), null);
    });

    const { flushes } = s.meta;
    const first = await s.start('ro');
    t.equal(first?.ids.length, 1);
    t.ok(s.meta.flushes > flushes, 'it is durable');
    await s.use();
    t.strictSame((await s.start())?.keys, first?.keys);
  });
}

for (const [name, prepare] of Object.entries(NO_KEY)) {
  t.test(`a running cluster with ${name} is joined without a key`, async (t) => {
    const s = await Scene.make();
    await prepare(s);
    await s.use();
    await leavesBlockAlone(t, s, async () => { t.equal(await s.start(), null); });
  });
}

for (const [name, prepare] of Object.entries(CORRUPT)) {
  t.test(`${name} refuses new mounts, and running ones keep their key`, async (t) => {
    const s = await Scene.make();
    const running = await s.start();
    const ids = running?.ids;
    await s.use();
    await prepare(s);

    await leavesBlockAlone(t, s, () => t.rejects(s.start(),
      { errno: 'EIO', message: /stored cluster key .* is corrupt; .*unmount the volume on all/ }));
    await s.wait(3000);
    t.strictSame(running?.ids, ids);
    t.match(running?.text(), /^error .* is corrupt$/m);
  });
}

t.test('a mount that cannot store a key fails', async (t) => {
  const s = await Scene.make();
  await s.edit((block) => block.fill(0));
  s.meta.failWrites = true;
  await t.rejects(s.start(), /cannot store a cluster key: .*cluster_key=FILE/);
});

t.test('mounts that store a key at the same time agree on the last one', async (t) => {
  const s = await Scene.make();
  await s.edit((block) => block.fill(0));
  const together = await Promise.all([s.start(), s.start(), s.start()]);
  t.equal(new Set(together.map((ring) => ring?.ids.join())).size, 1);

  // The write of a mount that was paused.
  await writeStoredKey(s.meta, s.sb.hdr.fsid, realEnv.random);
  const late = await s.start();
  await s.wait(3000);
  for (const ring of together) t.strictSame(ring?.keys, late?.keys);
});

t.test('neither a dump nor a copy has the key', async (t) => {
  const { dir, remove } = tempDir('scoutfs-stored-key');
  t.teardown(remove);
  const s = await Scene.make();
  const key = await s.key();
  const isNew = (other: Uint8Array | null): boolean => other !== null && !key.equals(other);

  const path = join(dir, 'dump');
  await dumpTo(path, s.meta);
  t.notOk(readFileSync(path).includes(key));
  for (const options of [{}, { copy: true, slots: slotsAt(2) }]) {
    const meta = device('new-meta');
    await loadFrom(path, meta, device('new-data'), options);
    const { sb } = await readOfflineSuper(meta);
    t.ok(isNew(await readStoredKey(meta, sb.hdr.fsid)), 'a load stores a new key');
  }

  await leavesBlockAlone(t, s, () => changeQuorumConfig(s.meta, slotsAt(3)));
  await s.use();
  await changeQuorumConfig(s.meta, slotsAt(4), true);
  t.ok(isNew(await readStoredKey(s.meta, s.sb.hdr.fsid)), 'so does change-quorum-config --copy');
});
