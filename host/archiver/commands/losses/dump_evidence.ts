/**
 * The evidence for a loaded dump whose archive was continued under a later policy. The dump's
 * ledgers lack the copies on later targets, so those of the newest catalogue are added.
 *
 * Invariants
 *   - no ledger, record or object changes: the volume has not adopted the archive yet
 *   - online data proves nothing, because its blocks may have been reused
 */
import { U64Set } from '../../../util/u64_set.js';
import type { RetainedParts } from '../../catalogue/catalogue.js';
import { ledgerIn, ledgerLines } from '../../catalogue/ledger_lines.js';
import type { InodeLine } from '../../catalogue/line.js';
import { containersOf, currentRecord, hasData } from '../../catalogue/records.js';
import type { Snapshot } from '../../catalogue/snapshot.js';
import { targetsLeaving } from '../../policy/policy.js';
import type { Recovery } from '../../restore/recovery.js';
import type { Copy, Ledger } from '../../state/ledger.js';
import { isAmong, isRetained, ledgerIds } from '../../state/ledger.js';
import { referencedContainers } from '../../state/members.js';
import { readRecords } from '../../state/record.js';
import type { Context } from '../../store/context.js';
import type { Search } from '../../store/mender.js';
import { isLost } from '../../store/mender.js';
import type { Health } from '../../store/objects.js';
import { confirmedCopies, probeCopy } from '../../store/objects.js';
import { isMissingOn } from '../../targets/target.js';
import { Evidence } from './evidence.js';

export class DumpEvidence extends Evidence {
  override readonly isLive = false;

  /**
   * @param given on the later policy
   * @param newest its newest catalogue
   * @param rollsForward the files will be those of `newest`, which has the same inode numbers
   */
  constructor(ctx: Context, readonly given: Recovery, private readonly newest: Snapshot,
    private readonly rollsForward: boolean) {
    super(ctx, given.policy, targetsLeaving(ctx.policy, given.policy));
  }

  override retainedParts(): Promise<RetainedParts> {
    const { store } = this.given;
    const isComplete = store.unreachable.length === 0;
    return Promise.resolve({ store, parts: store.parts, needed: [], isComplete });
  }

  /** What has expired or was forgotten since the dump is no loss of this change. */
  override async hasVersions({ id }: Ledger): Promise<boolean> {
    const ledger = await ledgerIn(this.newest, id);
    return ledger !== null && isRetained(ledger) && this.leavingCopies(ledger).length > 0;
  }

  /** `versions.ts` counts a deleted or replaced file for as long as it is within `keep`. */
  override async stillNeeded(inos: U64Set): Promise<U64Set> {
    if (!this.rollsForward || inos.size === 0) return inos;

    const needed = new U64Set();
    for await (const { inode } of this.newest.placed()) {
      const ino = BigInt(inode.ino);
      if (inos.has(ino) && await this.needsDumpedCopy(inode)) needed.add(ino);
    }
    return needed;
  }

  override async lostLedgers(): Promise<Map<bigint, Search<never>>> {
    const lost = new Map<bigint, Search<never>>();
    for await (const id of referencedContainers(this.ctx.volume)) {
      if (isLost(await this.ledger(id))) lost.set(id, 'absent');
    }
    return lost;
  }

  override async ledger(id: bigint): Promise<Ledger | null> {
    const own = await super.ledger(id);
    const later = await ledgerIn(this.newest, id);
    if (own === null || later === null) return own ?? later;

    const onlyOwn = own.copies.filter((copy) => !isAmong(later.copies, copy));
    return { ...later, copies: [...later.copies, ...onlyOwn] };
  }

  override probeLeaving(id: bigint, copy: Copy): Promise<Health> {
    return probeCopy(this.ctx, id, copy, { marksBad: false });
  }

  /** A moved target keeps its name, so the same copy can both leave and stay. */
  override stayingCopies({ id, copies }: Ledger): Promise<Copy[]> {
    return confirmedCopies(this.ctx, id, copies,
      { marksBad: false, mustLast: true, targets: this.given.pool });
  }

  /** Leaves out the containers that were deleted from the leaving targets since the dump. */
  override async *exposed(counts: (copy: Copy) => boolean): ReturnType<Evidence['exposed']> {
    for await (const found of super.exposed(counts)) {
      if (!await this.isDeleted(found.ledger)) yield found;
    }
  }

  protected override async *ledgers(): AsyncGenerator<Ledger> {
    const ids = new U64Set();
    for await (const id of ledgerIds(this.ctx.volume)) ids.add(id);
    for await (const [id] of ledgerLines(this.newest)) ids.add(id);

    let done = 0;
    for (const id of ids) {
      this.given.progress.count('containers', ++done);
      const ledger = await this.ledger(id);
      if (ledger !== null) yield ledger;
    }
  }

  private async isDeleted(ledger: Ledger): Promise<boolean> {
    for (const copy of this.leavingCopies(ledger)) {
      if (await this.probeLeaving(ledger.id, copy) !== 'bad') return false;

      // A truncated object is bad too, but still has some members.
      if (!await isMissingOn(this.ctx.targets.get(copy.target).io, copy.key)) return false;
    }
    return true;
  }

  private async needsDumpedCopy(later: InodeLine): Promise<boolean> {
    await using file = await this.ctx.volume.open(BigInt(later.ino));
    if (file === null || (hasData(later) && currentRecord(later) === null)) return true;

    const ids = new Set(containersOf(later));
    const segments = (await readRecords(file)).flatMap((record) => record.segments);
    return segments.length === 0 || segments.some(({ container }) => ids.has(container));
  }
}
