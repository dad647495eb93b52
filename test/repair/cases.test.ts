/**
 * Repair of particular corruption, and its refusals, on a small volume written by upstream.
 */
import { mkdtempSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, DataExtentVal, SUPER_BLKNO } from
  '../../host/core/format.js';
import { checkVolume } from '../../host/tools/check.js';
import type { RepairOptions } from '../../host/tools/repair.js';
import { FS_CASES } from '../tools/damage_fs.js';
import { BLOCK_CASES } from '../tools/damage_blocks.js';
import { FREE_CASES } from '../tools/damage_server.js';
import { VolumeEditor, viewOf } from '../lib/damage.js';
import { MemDevice } from '../lib/memdevice.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { addSamples, xattrItems } from '../lib/samples.js';
import { skipWithoutZstd, tempDir } from '../lib/shared.js';
import { Disk, Pair } from './disk.js';
import { contentsOf } from './oracle.js';
import { upstreamVolume } from './volumes.js';

const SUPER_OFFSET = SUPER_BLKNO * BLOCK_SM_SIZE;
const ZEROS = new Uint8Array(BLOCK_SM_SIZE);

void t.test('repair', { skip: skipWithoutZstd(), jobs: 1 }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-repair');
  t.teardown(remove);
  const base = (await upstreamVolume('wire-two-nodes', dir)).fork();
  const samples = addSamples(new VolumeEditor(base.meta, base.data));
  base.data.poke(samples.blkno * BLOCK_SM_SIZE, new Uint8Array(3 * BLOCK_SM_SIZE).fill(1));

  const damaged = (corrupt: (v: VolumeEditor, pair: Pair) => void): Pair => {
    const pair = base.fork();
    corrupt(new VolumeEditor(pair.meta, pair.data), pair);
    pair.power.operations = 0;
    return pair;
  };
  /** The losses as text, or the reason for stopping. */
  const repaired = async (pair: Pair, opts: Partial<RepairOptions> = {}): Promise<string[]> => {
    const { status, reason, losses } = await pair.repair(opts);
    if (status === 'not-repaired') return [reason ?? ''];
    const { findings } = await checkVolume(opts.output ?? pair.meta, pair.data);
    return [...findings.map((f) => f.message),
      ...losses.map((l) => [l.kind, ...l.paths, l.newPath ?? []].flat().join(' '))];
  };
  const refused = async (pair: Pair, code: string, message: RegExp,
    opts: Partial<RepairOptions> = {}): Promise<void> => {
    await t.rejects(pair.repair(opts), { code, message });
    t.equal(pair.power.operations, 0, 'nothing was written');
  };
  const loseAllocator = (v: VolumeEditor, { meta }: Pair): void => {
    meta.poke(v.sb().dataAlloc.root.ref.blkno * BLOCK_LG_SIZE, ZEROS);
  };
  const fileExtent = { zone: 16, first: BigInt(samples.file), type: 28, second: 2n };
  const blank = (like: Disk): Disk =>
    new Disk(new MemDevice('blank', like.sizeBytes), new Set(), like.power);

  await t.test('a directory loop goes to lost+found with its contents', async (t) => {
    const loop = FS_CASES.find((c) => c.what === 'a directory inside itself');
    const pair = damaged((v) => loop?.corrupt(v, samples));
    const [loss = '', ...others] = await repaired(pair);
    t.match(loss, /^lost\+found \S+ \/lost\+found\/#\d+$/);
    t.strictSame(others, []);
    const { files } = await contentsOf(pair.meta);
    t.ok(files.has(samples.dir) && files.has(samples.subdir), 'both directories exist');
  });

  await t.test('a file that lacks an extent never gets a hole', async (t) => {
    const online = (v: VolumeEditor): void => {
      v.removeItem(fileExtent);
      v.removeItem({ ...fileExtent, second: 13n });
      v.removeItem({ ...fileExtent, second: 14n });
      v.editValue({ ...fileExtent, type: 4, second: 0n }, (b) => { b.setBigUint64(40, 0n, true); });
    };
    const record = (version: number) => (v: VolumeEditor): void => {
      online(v);
      v.addItems(...xattrItems(samples.file, 9, `scoutfs.hide.arc.${version}`, Buffer.from('{}')));
    };
    t.strictSame(await repaired(damaged(online)), ['removed /big file'], 'without a copy');
    t.strictSame(await repaired(damaged(record(0))), ['offline /big file'], 'archived');
    t.strictSame(await repaired(damaged(record(7))), ['removed /big file'], 'another version is');
    t.strictSame(await repaired(damaged(online), { isAllArchived: true }), ['offline /big file']);
  });

  await t.test('no archive record stays for a version that later writes would reach', async (t) => {
    const record = (...containers: number[]): string => JSON.stringify({ size: 2, dataSeq: '1',
      segments: containers.map((id, offset) => [offset, 1, String(id), 0, 'a'.repeat(64)]) });
    const added = Object.entries({
      'scoutfs.hide.arc.0': record(5), 'scoutfs.hide.srch.totl.arc.6386275.5.0': '1',
      'scoutfs.hide.arc.7': record(5, 6), 'scoutfs.hide.srch.totl.arc.6386275.6.0': '1',
    });
    const pair = damaged((v) => {
      for (const [i, [name, value]] of added.entries()) {
        v.addItems(...xattrItems(samples.file, 90 + i, name, Buffer.from(value)));
      }
    });
    t.strictSame(await repaired(pair), ['outdated /big file']);
    const { xattrs } = (await contentsOf(pair.meta)).files.get(samples.file) ?? {};
    t.strictSame(added.filter(([name]) => xattrs?.has(name)), added.slice(0, 2));
  });

  await t.test('malformed items lose only what users could see of them', async (t) => {
    const corrupt = (...whats: string[]): Pair => damaged((v) => {
      for (const what of whats) FS_CASES.find((c) => c.what === what)?.corrupt(v, samples);
    });
    t.strictSame(await repaired(corrupt('padding of an extent', 'padding', 'used twice')), []);
    t.strictSame(await repaired(corrupt('a non-numeric total', 'an unknown name space')),
      ['xattrs /big file']);
  });

  await t.test('two files with one block stop the repair', async (t) => {
    const pair = damaged((v) => {
      v.editValue({ zone: 16, first: BigInt(samples.orphan), type: 28 }, (b) => {
        DataExtentVal.write(b, 0, { blkno: samples.blkno, flags: 0 });
      });
      v.editValue({ zone: 16, first: BigInt(samples.orphan), type: 4 }, (b) => {
        b.setUint32(72, 1, true);
      });
    });
    t.match(await repaired(pair), [/'\/big file'.* map the same data block/]);
    t.equal(pair.power.operations, 0, 'nothing was written');
  });

  await t.test('a dry run and an output device leave the volume untouched', async (t) => {
    const pair = damaged(loseAllocator);
    t.equal((await pair.repair({ dryRun: true })).status, 'repaired');
    const output = new MemDevice('new', pair.meta.sizeBytes);
    t.strictSame(await repaired(pair, { output }), []);
    t.strictSame(await contentsOf(output), await contentsOf(base.meta), 'the same files');
    await refused(pair, 'EXISTING_CONTENTS', /use -f/, { output });
    await refused(pair, 'NO_SPACE', /needs .* a larger device/,
      { output: new MemDevice('small', 100 * BLOCK_LG_SIZE) });
  });

  await t.test('one flipped bit in the super block needs no scan', async (t) => {
    const pair = damaged((_, { meta }) => {
      const block = meta.peek(SUPER_OFFSET, BLOCK_SM_SIZE);
      viewOf(block).setUint8(850, viewOf(block).getUint8(850) ^ 4);
      meta.poke(SUPER_OFFSET, block);
    });
    t.match(await pair.repair(), { status: 'repaired', notes: { length: 0 } });
    t.strictSame(await contentsOf(pair.meta), await contentsOf(base.meta));
  });

  await t.test('a bad root of a tree without files loses nothing', async (t) => {
    const pair = (await upstreamVolume('wire-two-nodes', mkdtempSync(join(dir, 'root')))).fork();
    pair.meta.poke(new VolumeEditor(pair.meta, pair.data).sb().fsRoot.ref.blkno * BLOCK_LG_SIZE,
      ZEROS);
    t.strictSame(await repaired(pair), []);
  });

  await t.test('files without any item are named from their values, or bounded', async (t) => {
    const loseRoot = (lenBytes: number): Pair => damaged((v, { meta }) => {
      meta.poke(v.sb().fsRoot.ref.blkno * BLOCK_LG_SIZE, new Uint8Array(lenBytes));
    });
    const named = await repaired(loseRoot(BLOCK_SM_SIZE));
    t.strictSame(['removed /big file', 'removed /d/e', 'quota'].filter((l) => !named.includes(l)),
      []);
    const { losses } = await loseRoot(BLOCK_LG_SIZE).repair();
    const [loss, ...others] = losses.filter((l) => l.kind === 'unknown');
    t.strictSame([loss?.paths, others], [['/'], []]);
    t.ok(loss?.inodeRanges?.some(([first, last]) => first <= samples.file && samples.file <= last));
  });

  await t.test('repairing a bad quorum block writes nothing else', async (t) => {
    const pair = damaged((_, { meta }) => {
      meta.poke(SUPER_OFFSET + BLOCK_SM_SIZE, new Uint8Array(BLOCK_SM_SIZE).fill(0xee));
    });
    t.strictSame(await repaired(pair, { isCrashed: false }), []);
    t.equal(pair.power.operations, 2, 'one write and one flush');
  });

  await t.test('the wrong devices', async () => {
    const pair = damaged(loseAllocator);
    const { meta, data } = pair;
    await refused(new Pair(data, meta), 'BAD_SUPER', /name the metadata device first/);
    await refused(new Pair(meta, blank(data)), 'WRONG_DEVICE', /appears to be blank/);
    await refused(new Pair(blank(meta), data), 'WRONG_DEVICE', /no metadata of the volume/);
    await refused(new Pair(blank(meta), blank(data)), 'WRONG_DEVICE', /neither/);
    const xfs = blank(data);
    xfs.poke(0, Buffer.from('XFSB'.padEnd(BLOCK_SM_SIZE, '\0')));
    await refused(new Pair(meta, xfs), 'WRONG_DEVICE', /an XFS file system/);
    await refused(damaged((_, p) => {
      p.meta.poke(0, xfs.peek(0, 2 * SUPER_OFFSET));
    }), 'WRONG_DEVICE', /an XFS file system.*--output/);
    await refused(damaged((v) => { v.editSuper((sb) => { sb.uuid = new Uint8Array(16); }); }),
      'WRONG_DEVICE', /different volumes/);
    await refused(damaged((v) => { v.editSuper((sb) => { sb.mountedClients = sb.fsRoot; }); }),
      'IN_USE', /--crashed/, { isCrashed: false });
  });

  await t.test('a refusal identifies the device and the cause', async (t) => {
    const { meta, data } = damaged(loseAllocator);
    const noData = blank(data);
    const noMeta = blank(meta);
    const refusalOf = (pair: Pair): Promise<unknown> => pair.repair().catch((e: unknown) => e);

    t.has(await refusalOf(new Pair(meta, noData)), { id: 'blank', path: noData.path });
    t.has(await refusalOf(new Pair(noMeta, data)), { id: 'no_metadata', path: noMeta.path });

    data.poke(0, new Uint8Array(1 << 18).fill(7));
    t.has(await refusalOf(new Pair(meta, data)), { id: 'doubtful_data', path: data.path });
  });

  await t.test('a data device that starts with other data', async (t) => {
    const pair = damaged((_, { data }) => { data.poke(0, new Uint8Array(1 << 18).fill(7)); });
    await refused(pair, 'WRONG_DEVICE', /--data-overwritten/);
    const dataOverwrittenBytes = (samples.blkno + 1) * BLOCK_SM_SIZE;
    t.ok((await repaired(pair, { dataOverwrittenBytes })).includes('offline /big file'));
  });

  await t.test('corruption with valid checksums', { skip: skipUnlessNightly() }, async (t) => {
    for (const c of [...BLOCK_CASES, ...FS_CASES, ...FREE_CASES]) {
      const pair = damaged((v) => { c.corrupt(v, samples); });
      const { status, reason = '', losses } = await pair.repair();
      t.strictSame((await checkVolume(pair.meta, pair.data)).findings, [],
        `${c.id}, ${c.what}: ${status} ${reason}${losses.map((l) => l.kind).join()}`);
    }
  });
});
