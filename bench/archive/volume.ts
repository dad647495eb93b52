/**
 * Mounted volumes with very many files, for benchmarks.
 *
 * The volumes are populated in one process, without a kernel: the real client, server and merges
 * run on simulated devices (`test/lib/simmount.ts`), which creates files about ten times as fast as
 * a mount. The device contents are then saved to image files. Every file has one srch-tagged xattr,
 * and 100 files have a second one.
 */
import { execFileSync } from 'node:child_process';
import {
  closeSync, existsSync, ftruncateSync, mkdirSync, openSync, renameSync, writeSync,
} from 'node:fs';
import { join } from 'node:path';
import { ROOT_INO } from '../../host/core/constants.js';
import type { SimDevice } from '../../test/lib/sim_device.js';
import { Rig, freePort } from '../../test/lib/mounted.js';
import { SimMount, simVolume } from '../../test/lib/simmount.js';
import { SimWorld } from '../../test/lib/simworld.js';

const GIB = 2 ** 30;
const COPY_BYTES = 1 << 20;
const MEMORY_MB = 192;
export const PER_DIR = 1000;
/** Number of files that have the second xattr. */
export const TAGGED_FILES = 100;

async function fill(mount: SimMount, files: number): Promise<void> {
  const { kernel } = mount;
  const nothing = new Uint8Array(0);
  let dir = ROOT_INO;
  for (let nr = 0; nr < files; nr++) {
    if (nr % PER_DIR === 0) dir = (await kernel.mkdir(ROOT_INO, String(nr / PER_DIR))).ino;
    const { ino } = await kernel.create(dir, String(nr));
    await kernel.setxattr(ino, 'scoutfs.srch.all', nothing);
    if (nr % (files / TAGGED_FILES) === 0) await kernel.setxattr(ino, 'scoutfs.srch.some', nothing);
    kernel.release(ino);
    kernel.forget(ino);
  }
}

/** Sparse: blocks of zeros are left out. */
function save(device: SimDevice, path: string): void {
  const fd = openSync(path, 'w');
  ftruncateSync(fd, device.sizeBytes);
  const buf = Buffer.alloc(COPY_BYTES);
  const zeros = Buffer.alloc(COPY_BYTES);
  for (let at = 0; at < device.sizeBytes; at += COPY_BYTES) {
    device.peek(at, buf);
    if (!buf.equals(zeros)) writeSync(fd, buf, 0, COPY_BYTES, at);
  }
  closeSync(fd);
}

/** Makes the images of a volume; its one quorum slot has an address of the simulation. */
async function makeVolume(files: number, meta: string, data: string): Promise<void> {
  const world = new SimWorld(files);
  const volume = await simVolume(world, { metaBytes: 16 * GIB, dataBytes: 4 * GIB });
  const mount = await world.run(SimMount.start(world.host(1), volume,
    { coreMemoryMb: MEMORY_MB, serverMemoryMb: MEMORY_MB, mergeMemoryMb: MEMORY_MB }));
  await world.run(fill(mount, files));
  await world.run(mount.unmount());
  save(volume.meta, meta);
  save(volume.data, data);
}

/**
 * Mounts a volume with `files` files. Its images are created in `kept` if they do not exist yet.
 * They are not modified: a copy is mounted.
 */
export async function mountVolume(files: number, kept: string): Promise<Rig> {
  const [meta, data] = [join(kept, `${files}.meta`), join(kept, `${files}.data`)];
  if (!existsSync(data)) {
    process.stderr.write(`making a volume of ${files} files\n`);
    mkdirSync(kept, { recursive: true });
    await makeVolume(files, meta, `${data}.new`);
    renameSync(`${data}.new`, data);
  }
  const rig = new Rig('bench');
  try {
    execFileSync('cp', ['--sparse=always', meta, rig.meta]);
    execFileSync('cp', ['--sparse=always', data, rig.data]);
    rig.must('change-quorum-config', '-F', '-Q', `0,127.0.0.1,${await freePort()}`, rig.meta);
    rig.mount();
    return rig;
  } catch (e) {
    rig.end();
    throw e;
  }
}
