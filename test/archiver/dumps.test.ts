/** The promises of docs/prepare.md about dumps on the targets, on simulated targets. */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import t from 'tap';
import type { Tenure } from '../../host/archiver/state/tenure.js';
import { readTenure, writeTenure } from '../../host/archiver/state/tenure.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { skipWithout } from '../lib/mounted.js';
import { tempDir } from '../lib/shared.js';
import { KEYS } from './codec_rig.js';
import { HOUR_MS, fetchAll, upload } from './dump_steps.js';
import type { MemoryTarget, StoredObject } from './memory_target.js';
import { Scene } from './scene.js';

const ENCRYPT = `encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}], identity: /id`;
const LARGE = 'a secret name '.repeat(20_000);
const KEEP_2 = 'dumps: {keep: 2}';

const start = (near: string, far = 'dumps: never', isCold = false): Promise<Scene> => Scene.start(
  `targets: {near: {folder: /n, ${near}}, far: {command: /f, ${far}}}\nkeep: 2d\n`, isCold);
const objectsOf = (target: MemoryTarget): [string, StoredObject][] =>
  [...target.objects].filter(([key]) => key.startsWith('d/'));
const firstOf = (target: MemoryTarget) => objectsOf(target)[0] as [string, StoredObject];
const setTenure = (s: Scene, change: Partial<Tenure>): Promise<void> => s.with(async ({ volume }) =>
  writeTenure(volume, { ...await readTenure(volume) as Tenure, ...change }));

t.test('age decrypts a dump with the offline identity', { skip: skipWithout('age') }, async (t) => {
  const [s, { dir, remove }] = [await start(ENCRYPT), tempDir('dumps')];
  t.teardown(remove);
  await upload(s, LARGE);
  const input = firstOf(s.near)[1].bytes;
  t.notOk(input.includes('secret'));
  fs.writeFileSync(`${dir}/id`, KEYS[1].identity);
  t.equal(String(execFileSync('age', ['-d', '-i', `${dir}/id`], { input })), LARGE);
});

t.test('a corrupt or renamed dump is never returned', async (t) => {
  const s = await start(ENCRYPT, '', true);
  t.equal(await upload(s, LARGE), 'stored stored');
  const [[key, { bytes }], plain] = [firstOf(s.near), firstOf(s.far)];
  s.near.corrupt(key, 200_000);
  t.strictSame(await fetchAll(s), [LARGE], 'from the cold target, without a thaw');
  plain[1].state = 'cold';
  await t.rejects(fetchAll(s), /being thawed/);
  s.far.finishThaws();
  s.near.objects.set(plain[0], { ...plain[1] });
  s.far.corrupt(plain[0], 9);
  await t.rejects(fetchAll(s), /no target has a readable copy/);
  s.near.objects.set(key, { bytes, state: 'warm' });
  t.strictSame(await fetchAll(s), [LARGE]);
  s.near.objects.set(key.replace('-2023', '-2024'), { bytes, state: 'warm' });
  await t.rejects(fetchAll(s), /readable copy of abc-2024/);
});

t.test('only a confirmed dump displaces an older one', async (t) => {
  const s = await start(KEEP_2, KEEP_2);
  for (const text of 'abc') await upload(s, text);
  for (const fault of [{ corruptPuts: true }, { capacityBytes: 0 }, { failing: 'down' }]) {
    Object.assign(s.near, fault);
    t.equal(await upload(s, 'x'), 'failed stored');
    Object.assign(s.near, { corruptPuts: false, capacityBytes: Infinity, failing: null });
  }
  t.strictSame(await fetchAll(s), ['b', 'c', 'x', 'x']);
  t.equal(s.near.uploads.size, 1);
  await s.clock.advance(DAY_MS);
  await upload(s, 'y');
  t.equal(s.near.uploads.size, 0, 'an unfinished upload is discarded after a day');
});

t.test('unchecked dumps, a wrong clock and the agent delete no other dumps', async (t) => {
  const s = await start(KEEP_2);
  await upload(s, 'future', { aheadSec: 1e8 });
  for (const text of 'abc') await upload(s, text);
  for (const text of 'xyz') await upload(s, text, { checked: false });
  await s.write('file');
  for (let round = 0; round < 3; round++) {
    await s.clock.advance(3 * DAY_MS);
    t.strictSame(await s.once(), []);
  }
  t.strictSame(await fetchAll(s), ['b', 'c', 'y', 'z', 'future']);
  t.equal((await s.status()).targets[0]?.unknownObjects, 0);
});

t.test('every, and the default of a tape', async (t) => {
  const s = await start('dumps: {every: 3h}', 'sequential: true');
  t.equal(await upload(s, 'a'), 'stored skipped');
  for (const text of 'bcdefg') await upload(s, text);
  t.strictSame(await fetchAll(s), ['a', 'd', 'g']);
  t.equal(await upload(await start('', `sequential: true, ${KEEP_2}`), 'a'), 'stored stored');
  for (const bad of ['{keep: 0}', '{keep: 7d}', '{every: 7}', 'daily']) {
    await t.rejects(start(`dumps: ${bad}`), /line 1, column \d+: \w+ must be/);
  }
});

t.test('the random delay of the timer skips no dump', async (t) => {
  const s = await start('dumps: {every: 1h}');
  await upload(s, 'a', { aheadSec: 600 });
  t.equal(await upload(s, 'b'), 'stored skipped');
});

t.test('by default, large dumps are uploaded less often, but daily', async (t) => {
  for (const [near, mib, count] of [['', 128, 25], ['', 1024, 4], [KEEP_2, 150_000, 2],
    ['dumps: {every: 1h}', 150_000, 25]] as const) {
    const s = await start(near);
    let stored = 0;
    for (let hour = 0; hour <= 24; hour++) {
      if (await upload(s, 'a', { bytes: mib * 2 ** 20 }) === 'stored skipped') stored++;
    }
    t.equal(stored, count, `${mib} MiB ${near}`);
  }
});

t.test('a hung target does not keep the dump from the others', async (t) => {
  const s = await start('', '');
  s.near.onStep = () => new Promise(() => undefined);
  t.equal(await upload(s, 'a'), 'failed stored');
});

t.test('an append-only target gets one dump per day', async (t) => {
  const s = await start(KEEP_2);
  s.near.onStep = ({ op }) => { if (op === 'delete') throw new TargetError('refused', 'near', 'no'); };
  for (let hour = 0; hour < 60; hour++) await upload(s, String(hour));
  t.strictSame(await fetchAll(s), ['0', '1', '2', '3', '27', '51']);
});

t.test('confirm: checksum downloads no dump', async (t) => {
  const s = await start('', 'confirm: checksum');
  const readers = new Set<string>();
  for (const target of [s.near, s.far]) {
    target.onStep = ({ op, key }) => { if (op === 'get' && key.startsWith('d/')) readers.add(target.name); };
  }
  t.equal(await upload(s, 'a'), 'stored stored');
  t.strictSame([...readers], ['near']);
});

t.test('the dumps of a former volume stay until a takeover, and for keep', async (t) => {
  const s = await start(KEEP_2);
  await upload(s, 'old', { fsid: 'def' });
  for (const text of 'abc') await upload(s, text);
  t.strictSame(await fetchAll(s), ['old', 'b', 'c']);
  await setTenure(s, { inheritedMs: s.clock.now().sec * 1000 + HOUR_MS });
  await s.clock.advance(3 * DAY_MS);
  for (const text of 'def') await upload(s, text);
  t.strictSame(await fetchAll(s), ['old', 'b', 'c', 'e', 'f']);
  await setTenure(s, { inheritedMs: 0 });
  await upload(s, 'g');
  await setTenure(s, { isDrill: true });
  t.equal(await upload(s, 'h'), 'skipped skipped');
  t.strictSame(await fetchAll(s), ['f', 'g']);
});
