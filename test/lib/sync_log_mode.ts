/**
 * SCOUTFS_TEST_SYNC_LOG=1 runs tests on real mounts with the sync log.
 *
 * Invariant: in that mode, `Rig.mount` and `ClusterMounts.make` fail unless the super block shows
 * the log. Volumes that an earlier release creates or mounts are exempt.
 */
import { closeSync, openSync, readSync } from 'node:fs';

export const SYNC_LOG_VARIABLE = 'SCOUTFS_TEST_SYNC_LOG';
/** The byte of the super block's `fmt_vers` that starts with bit 16 (sync-log.md 1). */
const VERSION_BIT_OFFSET = 65_536 + 42;

export function wantsSyncLog(): boolean {
  const value = process.env[SYNC_LOG_VARIABLE] ?? '';
  if (!['', '0', '1'].includes(value)) throw new Error(`${SYNC_LOG_VARIABLE}=${value}: use 0 or 1`);
  return value === '1';
}

export function hasSyncLog(metaPath: string): boolean {
  const [fd, byte] = [openSync(metaPath, 'r'), Buffer.alloc(1)];
  try {
    readSync(fd, byte, 0, 1, VERSION_BIT_OFFSET);
  } finally {
    closeSync(fd);
  }
  return (byte.readUInt8() & 1) === 1;
}

export function assertSyncLog(metaPath: string): void {
  if (!hasSyncLog(metaPath)) {
    throw new Error(`${metaPath}: the sync log is off, although ${SYNC_LOG_VARIABLE} is set`);
  }
}
