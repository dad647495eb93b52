/**
 * The process `scoutfs-sync`. `sync_helper.ts` describes its purpose, argument and protocol.
 */
import * as fs from 'node:fs';
import { asScoutfsError } from '../../observe/errors.js';
import type { LoopDevice } from './loop_device.js';
import { attachLoop } from './loop_device.js';
import { DIRTY, SYNC_DEVICE_BYTES } from './sync_helper.js';

const STDOUT = 1;

async function openDevice(path: string): Promise<Omit<LoopDevice, 'close'>> {
  const fd = fs.openSync(path, 'r+');
  if (fs.fstatSync(fd).isBlockDevice()) return { path, fd };

  const loop = await attachLoop(fd);
  fs.closeSync(fd);
  return loop;
}

function flush(fd: number): void {
  try {
    fs.fdatasyncSync(fd);
  } catch {
    // The page is clean after a failed write too.
  }
}

async function main(path: string): Promise<void> {
  process.title = 'scoutfs-sync';
  // At shutdown all processes get SIGTERM, and sync(2) must work until the daemon has exited.
  for (const signal of ['SIGTERM', 'SIGINT', 'SIGHUP']) process.on(signal, () => undefined);

  const device = await openDevice(path);
  fs.writeSync(STDOUT, `${device.path}\n`);

  const sector = Buffer.alloc(SYNC_DEVICE_BYTES);
  for await (const commands of process.stdin as AsyncIterable<Buffer>) {
    for (const command of commands.toString()) {
      if (command === DIRTY) fs.writeSync(device.fd, sector, 0, sector.length, 0);
      else flush(device.fd);
      fs.writeSync(STDOUT, '\n');
    }
  }
}

main(process.argv[2] ?? '').catch((e: unknown) => {
  process.stderr.write(`${asScoutfsError(e).message}\n`);
  process.exit(1);
});
