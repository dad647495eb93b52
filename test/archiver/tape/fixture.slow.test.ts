/**
 * The cartridges, index and configuration that release 46bc6e6 wrote keep working.
 */
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { fixturesDir } from '../../lib/shared.js';
import { loadCartridges } from './cartridge_files.js';
import { TapeRig } from './rig.js';
import { KIB, MARKER, fails, keys, newDir, ok, place, put, reads, rescan, statusOf } from './store_steps.js';

const FIXTURE = join(fixturesDir, 'tape-1');
const OBJECTS = JSON.parse(fs.readFileSync(join(FIXTURE, 'objects.json'), 'utf8')) as
  Record<string, { size: number; sha256: string; position: string }>;

function unpack(): TapeRig {
  const dir = newDir();
  const rig = new TapeRig(dir, { capacityBytes: 1024 * KIB, inProcess: true });
  execFileSync('tar', ['-xzf', join(FIXTURE, 'pool.tar.gz'), '-C', dir]);
  fs.writeFileSync(rig.configPath, fs.readFileSync(rig.configPath, 'utf8').replaceAll('$DIR', dir));
  loadCartridges(join(dir, 'cartridges'), rig.libraryDir);
  return rig;
}

async function hasObjects(t: Test, rig: TapeRig, ...others: string[]): Promise<void> {
  t.strictSame(await keys(rig), [...Object.keys(OBJECTS), ...others].sort());
  for (const [key, expected] of Object.entries(OBJECTS)) {
    t.strictSame({
      size: Number((await ok(rig, ['list', key])).toString().split(' ')[1]),
      sha256: createHash('sha256').update(await ok(rig, ['get', key])).digest('hex'),
      position: (await ok(rig, ['locate', key])).toString().trim(),
    }, expected, key);
  }
  t.strictSame((await statusOf(rig)).cartridges.map((c) => c.state), ['full', 'writable', 'empty']);
}

t.test('the pool is read and extended with its own index', async (t) => {
  const rig = unpack();
  await ok(rig, ['get', MARKER]);
  t.equal(rig.counters().loads, 0, 'the cache is used');
  await hasObjects(t, rig);
  for (const key of ['c/2.journalled.tar', 'c/3.killed.tar', 'c/4.pending.tar', 'c/7.power-loss.tar']) {
    fails(t, await rig.run(['get', key]), 66, /not found/);
  }
  const recording = (): Buffer => Buffer.concat(rig.medium('A00002').files());
  const before = recording();
  const data = await put(rig, 'c/8.new.tar');
  t.equal((await place(rig, 'c/8.new.tar'))[0], 'A00002');
  t.ok(recording().subarray(0, before.length).equals(before), 'the interrupted record stays');
  await rescan(rig);
  await hasObjects(t, rig, 'c/8.new.tar');
  await reads(t, rig, 'c/8.new.tar', data);
});

t.test('the cartridges alone lack only the pending deletion', async (t) => {
  const rig = unpack();
  await rescan(rig);
  await hasObjects(t, rig, 'c/4.pending.tar');
});
