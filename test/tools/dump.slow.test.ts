/**
 * Metadata dumps: each upstream volume is restored block for block. An incomplete or corrupt dump
 * is rejected, with the location of the fault, before the devices are written.
 */
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../../host/core/format.js';
import { checkVolume } from '../../host/tools/check.js';
import { MAGIC_BYTES, RECORD, RECORD_BYTES, encodeRecord }
  from '../../host/tools/dump/records.js';
import { mkfs } from '../../host/tools/mkfs.js';
import { printVolume } from '../../host/tools/print.js';
import { readOfflineSuper, readSupers } from '../../host/disk/super.js';
import type { Device } from '../../host/env/device.js';
import { openDevice } from '../../host/env/device.js';
import { realEnv } from '../../host/env/env.js';
import { dumpTo, loadFrom, withoutCounters } from '../lib/dumps.js';
import { recorded } from '../lib/image.js';
import { MemDevice } from '../lib/memdevice.js';
import { skipWithoutZstd, tempDir, unpackFixture } from '../lib/shared.js';

const VOLUMES = ['empty-v1', 'empty-v2', 'empty-3slots', 'empty-zoned', 'empty-mounted',
  'small-tree', 'two-mounts', 'dirty-crash', 'wire-two-nodes'];
/** The smallest volume that mkfs makes is a little smaller. */
const SIZE = 72 << 20;
const FS_ROOT_BLKNO = 2;
const SLOT = { nr: 0, addr: 0x7f000001, port: 4000 };

function printed(meta: Device): string {
  const text: string[] = [];
  printVolume(meta, { skipLikelyHuge: false, write: (piece) => { text.push(piece); } });
  return withoutCounters(text.join(''));
}

t.test('volumes written by upstream', { skip: skipWithoutZstd() }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-dump');
  t.teardown(remove);
  for (const name of VOLUMES) {
    const sub = join(dir, name);
    mkdirSync(sub);
    const paths = unpackFixture(name, sub);
    const meta = await openDevice(paths.meta, { readOnly: true });
    const data = await openDevice(paths.data, { readOnly: true });
    const dumpPath = join(sub, 'dump');
    const { head, unreadable } = await dumpTo(dumpPath, meta);
    t.strictSame([head.findingsNr, unreadable], [0, []], `${name}: is consistent`);
    const newMeta = new MemDevice('new-meta', meta.sizeBytes + BLOCK_LG_SIZE);
    const newData = new MemDevice('new-data', data.sizeBytes);
    await loadFrom(dumpPath, newMeta, newData);
    t.equal(printed(newMeta), printed(meta), `${name}: prints the same`);
    t.strictSame(await checkVolume(newMeta, newData), await checkVolume(meta, data),
      `${name}: same check result`);
    await readSupers(newMeta, newData);
    await meta.close();
    await data.close();
    rmSync(sub, { recursive: true });
  }
});

/** A new volume, its dump, and devices to load it into. */
async function small(t: { teardown(fn: () => unknown): void }): Promise<{
  path: string; meta: Device; data: Device; from: Device; fromData: Device;
}> {
  const { dir, remove } = tempDir('scoutfs-dump');
  t.teardown(remove);
  const [from, fromData, meta, data] = [new MemDevice('from-meta', SIZE),
    new MemDevice('from-data', SIZE), new MemDevice('meta', SIZE), new MemDevice('data', SIZE)];
  await mkfs(from, fromData, { slots: [SLOT], allowSmallSize: true },
    { ...realEnv, remark: () => undefined });
  const path = join(dir, 'dump');
  await dumpTo(path, from);
  return { path, meta, data, from, fromData };
}

t.test('a corrupt dump is rejected at the bad record, and nothing is written', async (t) => {
  const { path, meta, data } = await small(t);
  const good = readFileSync(path);
  const target = recorded(meta);
  const refused = async (bytes: Uint8Array, code: string, text: RegExp, what: string):
  Promise<void> => {
    writeFileSync(path, bytes);
    await t.rejects(loadFrom(path, target.device, data), { code, message: text }, what);
  };
  const starts: number[] = [];
  for (let at = MAGIC_BYTES; at < good.length; at += RECORD_BYTES + good.readUInt32LE(at + 24)) {
    starts.push(at);
  }
  t.equal(starts.length, 1 + 15 + 5 + 1 + 1, 'head, quorum blocks, large blocks, super block, end');
  for (const [i, start] of starts.entries()) {
    const end = starts[i + 1] ?? good.length;
    for (const at of [start, start + 9, start + 27, Math.floor((start + end) / 2), end - 1]) {
      const bad = Buffer.from(good);
      bad[at] = (bad[at] ?? 0) ^ 0x40;
      // A longer payload than the file has is found at the end of the file.
      await refused(bad, 'DUMP_DAMAGED', new RegExp(`is corrupt at byte ${start}:`),
        `byte ${at} of record ${i}`);
    }
    await refused(good.subarray(0, start), 'DUMP_SHORT', new RegExp(`truncated at byte ${start},`),
      `cut before record ${i}`);
    await refused(Buffer.concat([good.subarray(0, start), good.subarray(end)]),
      i === starts.length - 1 ? 'DUMP_SHORT' : 'DUMP_DAMAGED', /byte/, `without record ${i}`);
  }
  await refused(good.subarray(0, good.length - 5), 'DUMP_SHORT', /truncated at byte/,
    'cut inside its end');
  await refused(Buffer.concat([good, Buffer.alloc(9)]), 'DUMP_DAMAGED', /9 bytes follow its end/,
    'something behind it');
  await refused(Buffer.from('#!/bin/sh\nexit 0\n'), 'NOT_A_DUMP', /not a scoutfs metadata dump/,
    'another file');
  await refused(Buffer.alloc(0), 'NOT_A_DUMP', /not a scoutfs metadata dump/, 'an empty file');
  t.strictSame(target.log, [], 'nothing was written');
});

t.test('misplaced records with valid checksums', async (t) => {
  const { path, meta, data } = await small(t);
  const good = readFileSync(path);
  const records: Buffer[] = [];
  for (let at = MAGIC_BYTES; at < good.length;) {
    const end = at + RECORD_BYTES + good.readUInt32LE(at + 24);
    records.push(good.subarray(at, end));
    at = end;
  }
  const superNr = records.length - 2;
  const block = Buffer.alloc(BLOCK_LG_SIZE, 'a');
  const target = recorded(meta);
  for (const [what, nr, type, place, payload] of [
    ['a short block', 16, RECORD.block, 2, block.subarray(0, 100)],
    ['a block outside of the device', 20, RECORD.block, 5000, block],
    ['a block twice', 17, RECORD.block, 2, block],
    ['a second header', 16, RECORD.head, 0, Buffer.from('{}')],
    ['an unknown small block', 1, RECORD.small, 40, block.subarray(0, BLOCK_SM_SIZE)],
    ['an invalid super block', superNr, RECORD.small, 16, block.subarray(0, BLOCK_SM_SIZE)],
    ['a wrong block count', superNr + 1, RECORD.end, 6, block.subarray(0, 0)],
  ] as const) {
    const other = await encodeRecord(type, nr, place, payload);
    writeFileSync(path, Buffer.concat([good.subarray(0, MAGIC_BYTES),
      ...records.map((r, i) => i === nr ? other : r)]));
    await t.rejects(loadFrom(path, target.device, data), { code: 'DUMP_DAMAGED' }, what);
  }
  t.strictSame(target.log, [], 'nothing was written');
});

t.test('invalid dump headers', async (t) => {
  const { path, meta, data } = await small(t);
  const file = readFileSync(path);
  const rest = file.subarray(MAGIC_BYTES + RECORD_BYTES + file.readUInt32LE(MAGIC_BYTES + 24));
  const withHead = async (head: string): Promise<void> => {
    writeFileSync(path, Buffer.concat([file.subarray(0, MAGIC_BYTES),
      await encodeRecord(RECORD.head, 0, 0, Buffer.from(head)), rest]));
  };
  for (const [head, text] of [
    ['{"dumpVersion":2,"program":"scoutfs 9.0"}', /written by a newer program \(scoutfs 9.0, .*2;/],
    ['{"dumpVersion":1}', /lacks formatVersion/], ['[', /not JSON/], ['7', /not an object/],
  ] as const) {
    await withHead(head);
    await t.rejects(loadFrom(path, meta, data), { code: 'BAD_DUMP', message: text }, head);
  }
});

t.test('unsuitable target devices are rejected', async (t) => {
  const { path, meta, data, from, fromData } = await small(t);
  const refused = { code: 'DEVICE_TOO_SMALL', message: /^tiny: has .* are needed; use a larger/ };
  const tinyMeta = new MemDevice('tiny', 1032 * BLOCK_LG_SIZE);
  await t.rejects(loadFrom(path, tinyMeta, data), refused, 'metadata device');
  const tinyData = new MemDevice('tiny', 64 * BLOCK_SM_SIZE);
  await t.rejects(loadFrom(path, meta, tinyData), refused, 'data device');
  await t.rejects(loadFrom(path, from, data), { code: 'EXISTING_CONTENTS' }, 'another volume');
  await loadFrom(path, meta, fromData);
  await readSupers(meta, fromData);
  t.pass('the data device of the original is taken as it is');
  await t.rejects(loadFrom(path, meta, data), { code: 'EXISTING_CONTENTS' }, 'the one just loaded');
  await loadFrom(path, meta, data, { force: true });
});

t.test('a copy has an identity and addresses of its own', async (t) => {
  const { path, meta, data, from } = await small(t);
  const copy = { copy: true, slots: [SLOT] };
  await t.rejects(loadFrom(path, meta, data, copy), { code: 'BAD_SLOTS' }, 'its address');
  await loadFrom(path, meta, data, { ...copy, slots: [{ ...SLOT, port: 4001 }] });
  const [old, now] = [await readOfflineSuper(from), await readSupers(meta, data)];
  t.not(now.meta.hdr.fsid, old.sb.hdr.fsid);
  t.strictNotSame(now.meta.uuid, old.sb.uuid);
  t.strictSame((await checkVolume(meta, data)).findings, [], 'every block has the new fsid');
});

t.test('a corrupt volume is dumped and loaded as it is', async (t) => {
  const { path, meta, data, from } = await small(t);
  const block = new Uint8Array(BLOCK_LG_SIZE);
  from.readSync(FS_ROOT_BLKNO * BLOCK_LG_SIZE, block);
  block[100] = 0xff;
  from.writeSync(FS_ROOT_BLKNO * BLOCK_LG_SIZE, block);
  const { head } = await dumpTo(path, from);
  t.equal(head.findingsNr, 1);
  t.match(head.findings, [/^CHK_BLOCK_CRC: /]);
  await loadFrom(path, meta, data, { copy: true, slots: [{ ...SLOT, port: 4001 }] });
  const { findings } = await checkVolume(meta, data);
  t.match(findings.map((f) => f.id), ['CHK_BLOCK_CRC']);
});
