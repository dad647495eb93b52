/**
 * Tells a lost copy from one that the owner has deleted while a drill was running. The owner marks
 * a copy in a catalogue part before a sweep, repack or purge deletes it (`reclaim/judge.ts`).
 *
 * Invariants
 *   - only a catalogue without gaps that was listed after the failed read can excuse a copy
 *   - the objects that have replaced a copy on its target are read in its place
 */
import { isOlder } from '../../observe/archive/stored.js';
import { ledgerIn } from '../catalogue/ledger_lines.js';
import { ownerRecords } from '../catalogue/owner_record.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import type { Recovery } from '../restore/recovery.js';
import type { Copy, Ledger, ObjectId } from '../state/ledger.js';
import {
  containerOfKey, countsForPolicy, isAmong, isReadable, isRetained, isSameObject, isUnused,
  readLedger,
} from '../state/ledger.js';
import { membersOf } from '../state/members.js';
import type { FileRecord } from '../state/record.js';
import type { Context } from '../store/context.js';
import { holds } from '../store/inspect.js';
import type { Health } from '../store/objects.js';
import { verifyCopy } from '../store/verify.js';
import { isMissingOn } from '../targets/target.js';

/** A renamed or mirrored target has its objects under the name of another. */
function entryOf({ copies, wants }: Ledger, object: ObjectId): Copy | undefined {
  const entry = copies.find((copy) => isSameObject(copy, object));
  if (entry !== undefined || wants.includes(object.target)) return entry;
  return copies.find(({ key }) => key === object.key);
}

export class ExpiredCopies {
  private readonly keepMs: number | null;

  /**
   * @param ctx of the drill's volume
   * @param isPast the drill tests an earlier state, for which later changes are no substitute
   */
  constructor(private readonly ctx: Context, { store }: Recovery,
    private readonly newest: Snapshot, private readonly isPast: boolean) {
    // The kit can have an earlier `keep`.
    this.keepMs = (ownerRecords(store)[0] ?? ctx.policy).keepMs;
  }

  /**
   * @param onVerdict called for each object that has replaced it
   * @returns whether the archive is complete without a copy that has failed its read
   */
  async excuses(object: ObjectId, onVerdict: (copy: Copy, verdict: Health) => void):
  Promise<boolean> {
    const { ctx } = this;
    const id = containerOfKey(object.key);
    if (id === null) return false;

    const ledger = await ledgerIn(this.newest, id);
    if (!await this.isGivenUp(ledger, object)) return false;

    const known = (await readLedger(ctx.volume, id))?.copies ?? [];
    const current = this.currentCopies(ledger).filter(({ target }) => target === object.target);
    const former = known.find((copy) => isSameObject(copy, object));
    if (this.isPast && former !== undefined && await this.isNeeded(id, former, current)) {
      return false;
    }

    for (const copy of current.filter((each) => !isAmong(known, each))) {
      onVerdict(copy, await verifyCopy(ctx, id, copy));
    }
    return true;
  }

  /** Whether the owner has given up all copies in which the drill has looked for a segment. */
  async excusesFile({ segments }: FileRecord): Promise<boolean> {
    let isExcused = false;

    for (const segment of segments) {
      const ledger = await ledgerIn(this.newest, segment.container);
      const isHeld = this.currentCopies(ledger).some((copy) => holds(copy, segment));
      if (this.isPast && !isHeld) return false;

      const known = (await readLedger(this.ctx.volume, segment.container))?.copies ?? [];
      const verdicts = await Promise.all(known.filter((copy) => holds(copy, segment))
        .map((copy) => this.isGivenUp(ledger, copy)));

      isExcused ||= verdicts.length > 0 && !verdicts.includes(false);
    }
    return isExcused;
  }

  private currentCopies(ledger: Ledger | null): Copy[] {
    return ledger === null || this.hasExpired(ledger) ? [] : ledger.copies.filter(countsForPolicy);
  }

  private async isGivenUp(ledger: Ledger | null, object: ObjectId): Promise<boolean> {
    if (ledger === null || this.hasExpired(ledger)) return this.isMissing(object);

    const entry = entryOf(ledger, object);
    if (entry?.old === null) return false;

    // A corrupt object that was replaced stays for `keep`.
    return (entry !== undefined && !isReadable(entry)) || await this.isMissing(object);
  }

  private hasExpired(ledger: Ledger): boolean {
    if (!isRetained(ledger)) return true;

    const { ctx, keepMs } = this;
    if (ledger.dead === null || !isUnused(ledger) || keepMs === null) return false;
    return isOlder(ledger.dead.since, ctx.now(), keepMs);
  }

  private isMissing({ target, key }: ObjectId): Promise<boolean> {
    return isMissingOn(this.ctx.targets.get(target).io, key);
  }

  /** Whether the copy has data of the drill's files that the current ones lack. */
  private async isNeeded(id: bigint, former: Copy, current: readonly Copy[]): Promise<boolean> {
    const { files } = await membersOf(this.ctx.volume, id);
    return files.some(({ segment }) =>
      holds(former, segment) && !current.some((copy) => holds(copy, segment)));
  }
}
