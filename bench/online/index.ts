/**
 * Measures how much an online dump slows down creates on the same host.
 *
 * Each round mounts a new volume. One process creates files before, during and after a dump, and
 * the usual rate is that of the two periods without one. The dump includes the files created until
 * it begins. Needs root.
 */
import { spawn } from 'node:child_process';
import { closeSync, mkdirSync, openSync } from 'node:fs';
import { join } from 'node:path';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { openDevice } from '../../host/env/device.js';
import { Background } from '../../test/lib/background.js';
import { Rig, freePort, skipWithoutFuse } from '../../test/lib/mounted.js';
import { programPath } from '../../test/lib/shared.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import { FILES_PER_DIR, makeVolume } from '../repair/volume.js';
import { median } from '../values.js';

const USAGE = `node dist/bench/online/index.js [options]
  --files N     size of the volume (default 1000000)
  --rounds N    (default 3)
  --seconds N   length of each period without a dump (default 10)
  --rate SIZE   passed to dump-metadata`;
const DEVICE_BYTES = 64 * 2 ** 30;
const WARM_UP_MS = 2000;

const opts = optionsOf(USAGE, {
  files: { type: 'string', default: '1000000' },
  rounds: { type: 'string', default: '3' },
  seconds: { type: 'string', default: '10' },
  rate: { type: 'string' },
});

let dirs = 0;

/** Creates directories of files until `isDone`. @returns creates per second */
async function creates(rig: Rig, isDone: (elapsedMs: number) => boolean): Promise<number> {
  const startMs = performance.now();
  let files = 0;
  do {
    const dir = join(rig.mnt, `new-${dirs++}`);
    mkdirSync(dir);
    for (let i = 0; i < FILES_PER_DIR; i++, files++) closeSync(openSync(`${dir}/${i}`, 'wx'));
    await nextTurn();
  } while (!isDone(performance.now() - startMs));
  return files / (performance.now() - startMs) * 1000;
}

async function mountNew(rig: Rig): Promise<void> {
  rig.makeImages(DEVICE_BYTES, DEVICE_BYTES);
  const [meta, data] = [await openDevice(rig.meta), await openDevice(rig.data)];
  await makeVolume(meta, data, Math.ceil(Number(opts.files) / FILES_PER_DIR));
  await Promise.all([meta.close(), data.close()]);
  rig.must('change-quorum-config', '-F', '-Q', `0,127.0.0.1,${await freePort()}`, rig.meta);
  rig.mount();
}

/** @returns the usual rate, the rate during the dump, their ratio, and the dump's seconds */
async function round(rig: Rig): Promise<number[]> {
  const usual = (): Promise<number> => creates(rig, (ms) => ms >= Number(opts.seconds) * 1000);
  await mountNew(rig);
  await creates(rig, (ms) => ms >= WARM_UP_MS);
  const before = await usual();
  const startMs = performance.now();
  const dump = new Background(spawn(process.execPath, [programPath('scoutfs'), 'dump-metadata',
    '--online', ...opts.rate === undefined ? [] : ['--rate', opts.rate], rig.meta,
    join(rig.dir, 'dump')], { env: { ...process.env, SCOUTFS_RUN_DIR: rig.run } }));
  const during = await creates(rig, () => (dump.child.exitCode ?? dump.child.signalCode) !== null);
  const dumpSec = (performance.now() - startMs) / 1000;
  if (await dump.ended !== 0) throw new Error(`the dump failed: ${dump.err}`);
  const rate = (before + await usual()) / 2;
  return [rate, during, during / rate, dumpSec];
}

const missing = skipWithoutFuse();
if (missing !== false) refuse(missing);
const rounds: number[][] = [];
for (let i = 0; i < Number(opts.rounds); i++) {
  const rig = new Rig('bench');
  rounds.push(await round(rig).finally(() => { rig.end(); }));
}
const DIGITS = [0, 0, 2, 1];
const row = (name: string, values: readonly number[]): string[] =>
  [name, ...values.map((v, i) => v.toFixed(DIGITS[i]))];
process.stdout.write(`${columns([
  ['round', 'creates/s', 'during dump', 'ratio', 'dump s'],
  ...rounds.map((values, i) => row(String(i + 1), values)),
  row('median', DIGITS.map((_, i) => median(rounds.map((values) => values[i] ?? NaN)))),
])}\n`);
