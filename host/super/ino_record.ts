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
import { constants } from 'node:fs';
import * as fs from 'node:fs/promises';
import { dirname, join } from 'node:path';
import type { SuperBlock } from '../core/format.js';
import { COUNTER_MAX, LOAD_GAP } from '../core/load_gap.js';
import { cloneIdOf } from '../disk/clone_id.js';
import { runRoot } from '../env/os/rundir.js';
import { asScoutfsError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';

const RECORD_DIR = '/var/lib/scoutfs/inodes';
/** Other hosts can have issued numbers since this one last looked. */
const MARGIN = 2 ** 24;
/** A record of constant length is replaced by one atomic write. */
const DIGITS = 16;

/**
 * The numbers after a load have a record of their own. A volume that returns to its state before
 * the load must not follow that jump.
 */
function pathOf(sb: SuperBlock, ino: number): string {
  const dir = process.env['SCOUTFS_RUN_DIR'] === undefined ? RECORD_DIR
    : join(runRoot(), '.inodes');
  const uuid = Buffer.from(sb.uuid).toString('hex');
  return join(dir, `${uuid}.${cloneIdOf(sb)}.${Math.floor(ino / LOAD_GAP)}`);
}

function parse(text: string): number {
  const ino = Number(text);
  return Number.isInteger(ino) && ino <= COUNTER_MAX - MARGIN ? ino : 0;
}

async function syncDirectory(path: string): Promise<void> {
  await using dir = await fs.open(path, 'r');
  await dir.sync();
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
    const recorded = await fs.readFile(this.path, 'latin1').then(parse, (e: unknown) => {
      if (asScoutfsError(e).errno !== 'ENOENT') this.warn(e);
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
    const dir = dirname(this.path);
    const created = await fs.mkdir(dir, { recursive: true });
    // The daemon's umask must not hide the health records beside it.
    if (created !== undefined) await fs.chmod(created, 0o755);

    await using file = await fs.open(this.path, constants.O_RDWR | constants.O_CREAT, 0o600);
    const recorded = parse(await file.readFile('latin1'));
    if (recorded >= nextIno) return;

    await file.write(`${String(nextIno).padStart(DIGITS, '0')}\n`, 0);
    await file.datasync();
    if (recorded === 0) await syncDirectory(dir);
  }

  private warn(e: unknown): void {
    if (!this.hasWarned) {
      this.log.warn(`cannot use ${this.path} (${asScoutfsError(e).message}): after a rollback to `
        + 'a snapshot, give each NFS export of this volume a new fsid');
    }
    this.hasWarned = true;
  }
}
