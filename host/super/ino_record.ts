/**
 * This host's record of a volume's next inode number.
 *
 * After a rollback of both devices, nothing on them shows which numbers were issued since. A file
 * handle is only that number, so an NFS client would open another file through its old handle.
 * Each mount therefore records the numbers that it sees, and skips them if the volume is behind.
 *
 * Invariants
 *   - the skip precedes the mount's first request
 *   - it is far too small to count as a load, after which the archive would distrust the files
 *   - no request waits for the record, which may be on a slow disk
 */
import { join } from 'node:path';
import type { SuperBlock } from '../core/format.js';
import { COUNTER_MAX, LOAD_GAP } from '../core/load_gap.js';
import { cloneIdOf } from '../disk/clone_id.js';
import { raiseCounter, readCounter } from '../env/os/counter_file.js';
import { runRoot } from '../env/os/rundir.js';
import { asScoutfsError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';

export const INO_RECORD_DIR = '/var/lib/scoutfs/inodes';
/** Other hosts can have issued numbers since this one last looked. */
const MARGIN = 2 ** 24;
const RECORDED_MAX = COUNTER_MAX - MARGIN;

/**
 * The numbers after a load have a record of their own. A volume that returns to its state before
 * the load must not follow that jump.
 */
function pathOf(sb: SuperBlock, ino: number): string {
  const dir = process.env['SCOUTFS_RUN_DIR'] === undefined ? INO_RECORD_DIR
    : join(runRoot(), '.inodes');
  const fsid = sb.hdr.fsid.toString(16);
  return join(dir, `${fsid}.${cloneIdOf(sb)}.${Math.floor(ino / LOAD_GAP)}`);
}

export class InoRecord {
  private path: string;
  private seenIno = 0;
  /** They run one after the other. It never rejects. */
  private writes = Promise.resolve();
  private hasWarned = false;

  constructor(private readonly sb: SuperBlock, private readonly log: Log) {
    this.path = pathOf(sb, sb.nextIno);
  }

  /**
   * @param nextIno reads the volume's counter. That follows the read of the record, because
   *   another mount of this host can advance both.
   * @returns the first number that is safe to issue; null unless the volume is behind
   */
  async firstUnused(nextIno: () => Promise<number>): Promise<number | null> {
    const recorded = await readCounter(this.path, RECORDED_MAX).catch((e: unknown) => {
      this.warn(e);
      return 0;
    });
    const next = await nextIno();
    this.note(next);
    return recorded > next ? recorded + MARGIN : null;
  }

  /** The numbers below `nextIno` may be in use. */
  note(nextIno: number): void {
    if (nextIno <= this.seenIno) return;

    this.seenIno = nextIno;
    this.writes = this.writes
      .then(() => (nextIno === this.seenIno ? this.store(nextIno) : undefined))
      .catch((e: unknown) => { this.warn(e); });
  }

  /** Resolves when all that was noted is durable. */
  written(): Promise<void> {
    return this.writes;
  }

  private async store(nextIno: number): Promise<void> {
    this.path = pathOf(this.sb, nextIno);
    await raiseCounter(this.path, nextIno, RECORDED_MAX);
  }

  private warn(e: unknown): void {
    if (!this.hasWarned) {
      this.log.warn(`cannot use ${this.path} (${asScoutfsError(e).message}): after a rollback to `
        + 'a snapshot, give each NFS export of this volume a new fsid');
    }
    this.hasWarned = true;
  }
}
