/**
 * The copies and files that a verification could not read. A drill first compares them with the
 * newest catalogue, because the owner deletes copies while the drill runs.
 *
 * Invariant: without a usable catalogue, every failed read is a failure.
 */
import type { Context, FileRecord, ObjectId, Recovery } from '../../archiver.js';
import { ExpiredCopies, Rows, isFatal } from '../../archiver.js';
import { asScoutfsError } from '../../observe/errors.js';
import { counted } from '../../util/text.js';
import type { Site } from './site.js';

/** For a verification beside the owner of the archive. */
export interface BesideOwner {
  /** It verifies the state of an earlier time. */
  isPast: boolean;
  /** The number of the catalogue part from which the volume was recovered. */
  partNumber: number;
  /** Lists the targets again, for their newest catalogue. */
  withTargets(use: (recovery: Recovery) => Promise<void>): Promise<void>;
}

export class FailedReads implements AsyncDisposable {
  /** Whether a copy is bad, as opposed to unreadable for now. */
  hasBadCopy = false;
  private readonly copies: Rows<[], ObjectId>;
  /** Of a small sample. */
  private readonly files: { record: FileRecord; text: string }[] = [];

  /** @param drill null if no other volume deletes copies */
  constructor(private readonly site: Site, private readonly ctx: Context,
    private readonly drill: BesideOwner | null) {
    this.copies = new Rows(ctx.spill);
  }

  async addCopy({ target, key }: ObjectId, verdict: 'bad' | 'unreachable'): Promise<void> {
    if (this.drill === null || verdict === 'unreachable') {
      this.reportCopy({ target, key }, verdict);
      return;
    }

    await this.copies.add([], { target, key });
  }

  addFile(record: FileRecord, text: string): void {
    if (this.drill === null) this.site.report.add('failure', text);
    else this.files.push({ record, text });
  }

  /** Reports the failures that have waited for the newest catalogue. */
  async finish(): Promise<void> {
    const { ctx, drill, site } = this;
    if (drill === null || (this.copies.count === 0 && this.files.length === 0)) return;

    await drill.withTargets(async (recovery) => {
      await using newest = await recovery.load().catch((e: unknown) => {
        if (isFatal(e)) throw e;
        site.report.add('detail', asScoutfsError(e).message);
        return null;
      });

      // If the newest parts are lost, their containers would look expired.
      const isUsable = newest !== null && newest.chain.head.number >= drill.partNumber;
      const expired = isUsable ? new ExpiredCopies(ctx, recovery, newest, drill.isPast) : null;
      await this.reportUnexcused(expired);
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.copies[Symbol.asyncDispose]();
  }

  private async reportUnexcused(expired: ExpiredCopies | null): Promise<void> {
    const { report } = this.site;
    let excused = 0;

    for await (const copy of this.copies.drain()) {
      const isExcused = await expired?.excuses(copy, (replacement, verdict) => {
        if (verdict !== 'good') this.reportCopy(replacement, verdict);
      });

      if (isExcused === true) excused++;
      else this.reportCopy(copy, 'bad');
    }

    for (const { record, text } of this.files) {
      if (await expired?.excusesFile(record) !== true) report.add('failure', text);
    }

    if (excused === 0) return;
    report.add('note',
      `Skipped ${counted(excused, 'container object')} that the owner has deleted or replaced.`);
  }

  private reportCopy({ target, key }: ObjectId, verdict: 'bad' | 'unreachable'): void {
    this.hasBadCopy ||= verdict === 'bad';
    const problem = verdict === 'bad' ? 'is bad or gone' : 'cannot be read now';
    this.site.report.add('failure', `target ${target}: ${key} ${problem}`);
  }
}
