/**
 * Dumps and loads volumes for tests, as the commands do.
 */
import { writeFileSync } from 'node:fs';
import { loadDump } from '../../host/tools/dump/load.js';
import type { LoadOptions } from '../../host/tools/dump/load.js';
import { openDump } from '../../host/tools/dump/reader.js';
import { dumpVolume } from '../../host/tools/dump/save.js';
import type { DumpOptions, Dumped } from '../../host/tools/dump/save.js';
import { realClock } from '../../host/env/clock.js';
import type { Device } from '../../host/env/device.js';
import { openDevice } from '../../host/env/device.js';
import { realRandom } from '../../host/env/random.js';

/** The output of `print` without what a load changes: two counters and the super's checksum. */
export function withoutCounters(printed: string): string {
  return printed.replace(/hdr: crc \w+/, 'hdr:')
    .replace(/next_ino \d+ (inode_count \d+) seq \d+/, '$1');
}

export async function dumpTo(path: string, meta: Device, opts: Partial<DumpOptions> = {}):
Promise<Dumped> {
  const pieces: Uint8Array[] = [];
  const dumped = await dumpVolume(meta, {
    write: (bytes) => { pieces.push(bytes); return Promise.resolve(); },
  }, { program: 'test', isCrashed: true, random: realRandom, ...opts });
  writeFileSync(path, Buffer.concat(pieces));
  return dumped;
}

export async function loadFrom(path: string, meta: Device, data: Device,
  opts: Partial<LoadOptions> = {}): Promise<void> {
  const file = await openDevice(path, { readOnly: true, direct: false });
  try {
    await loadDump(await openDump(file), meta, data, {
      withoutData: true, random: realRandom, clock: realClock, ...opts,
    });
  } finally {
    await file.close();
  }
}
