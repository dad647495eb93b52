/**
 * Probes a device or image file, without side effects and in bounded time.
 *
 * A child process (run_with_timeout.ts) reads the size and the first blocks, bypassing the page
 * cache. A lost path, a suspended device or a hung backing file system blocks only the child. No
 * lock is taken and nothing is written. The child's output:
 *
 *   first line     mode of stat(2), size, major and minor of the device, blocks of 512 bytes in use
 *   second line    free bytes of an image's backing file system
 *   the rest       what was read from 56 KiB on: super block, quorum blocks, rollback marks
 */
import { errnoError } from '../../observe/errors.js';
import { runBounded } from '../os/run_with_timeout.js';
import type { Device } from '../device.js';

/** Small blocks before the metadata device's rollback mark. */
const SKIPPED = 14;
const BLOCK_BYTES = 4096;
/** Up to the data device's rollback mark. */
const BLOCKS = 37;
const SECTOR_BYTES = 512;
const HEAD_BYTES = 256;
const [TYPE_BITS, BLOCK_DEVICE, FILE, DIR] = [0o170000, 0o060000, 0o100000, 0o040000];

const PROBE_SCRIPT = `[ -e "$1" ] || { echo missing; exit 0; }
stat -L -c '%f %s %t %T %b' -- "$1" && stat -f -c '%a %S' -- "$1" || exit 1
[ -b "$1" ] || [ -f "$1" ] || exit 0
[ -r "$1" ] || { echo denied; exit 0; }
echo readable
dd if="$1" bs=${BLOCK_BYTES} skip=${SKIPPED} count=${BLOCKS} iflag=direct 2>/dev/null ||
dd if="$1" bs=${BLOCK_BYTES} skip=${SKIPPED} count=${BLOCKS} 2>/dev/null || exit 0`;

export interface DeviceProbe {
  path: string;
  /** `silent`: it did not respond in time */
  state: 'missing' | 'silent' | 'denied' | 'unreadable' | 'read';
  kind: 'block' | 'file' | 'folder' | 'other';
  /** `major:minor` of a block device, else '' */
  majMin: string;
  /** 0 for a block device: sysfs has its size */
  sizeBytes: number;
  /** The unallocated size of a sparse image, and the free space of its backing file system. */
  unallocatedBytes: number;
  belowFreeBytes: number;
  /** From 56 KiB on; empty unless it was read. */
  blocks: Uint8Array;
}

function nothing(path: string, state: DeviceProbe['state']): DeviceProbe {
  return { path, state, kind: 'other', majMin: '', sizeBytes: 0, unallocatedBytes: 0,
    belowFreeBytes: 0, blocks: new Uint8Array(0) };
}

/** The text lines before the block data. */
function head(out: Buffer): string {
  return out.subarray(0, HEAD_BYTES).toString('latin1');
}

/** Probes a device. Never rejects. */
export async function probeDevice(path: string, timeoutMs: number): Promise<DeviceProbe> {
  const out = await runBounded(PROBE_SCRIPT, [path], timeoutMs);
  if (out === null) return nothing(path, 'silent');
  const [stat = '', below = '', readable = ''] = head(out).split('\n');
  if (stat === 'missing') return nothing(path, 'missing');
  const [mode = '0', size, major = '0', minor = '0', used] = stat.split(' ');
  const [free, unit] = below.split(' ');
  const type = parseInt(mode, 16) & TYPE_BITS;
  const kind = type === BLOCK_DEVICE ? 'block' : type === FILE ? 'file'
    : type === DIR ? 'folder' : 'other';
  const start = stat.length + below.length + readable.length + 3;
  const blocks = readable === 'readable' ? out.subarray(start) : new Uint8Array(0);
  return {
    path, kind, blocks,
    state: readable === 'denied' ? 'denied' : blocks.length === 0 ? 'unreadable' : 'read',
    majMin: kind === 'block' ? `${parseInt(major, 16)}:${parseInt(minor, 16)}` : '',
    sizeBytes: kind === 'file' ? Number(size) : 0,
    unallocatedBytes: kind === 'file'
      ? Math.max(0, Number(size) - Number(used) * SECTOR_BYTES) : 0,
    belowFreeBytes: kind === 'file' ? Number(free) * Number(unit) : Infinity,
  };
}

const refuse = (): never => { throw errnoError('EROFS', 'a probed device is read-only'); };

/** A read-only Device over the blocks that a probe has read. */
export class ProbedDevice implements Device {
  readonly path: string;
  readonly isBlockDevice: boolean;
  readonly majMin = [0, 0] as const;

  constructor(private readonly probe: DeviceProbe, readonly sizeBytes: number) {
    this.path = probe.path;
    this.isBlockDevice = probe.kind === 'block';
  }

  /** @throws EIO for blocks that the probe did not read */
  readSync(offset: number, buf: Uint8Array): void {
    const at = offset - SKIPPED * BLOCK_BYTES;
    const bytes = this.probe.blocks.subarray(at, at + buf.length);
    if (at < 0 || bytes.length < buf.length) {
      throw errnoError('EIO', `${this.path}: cannot be read at ${offset}`);
    }
    buf.set(bytes);
  }

  read(offset: number, buf: Uint8Array): Promise<void> {
    return new Promise((resolve) => {
      this.readSync(offset, buf);
      resolve();
    });
  }

  write(): Promise<void> { return refuse(); }
  writeSync(): void { refuse(); }
  flush(): Promise<void> { return refuse(); }
  flushSync(): void { refuse(); }
  close(): Promise<void> { return Promise.resolve(); }
}
