/**
 * Why the result of a `Recovery` may be incomplete, and the checks of the catalogue that find out.
 *
 * Invariants
 *   - a command with any doubt exits with status 1
 *   - a catalogue with a gap is used only with `allowGaps`
 *   - an inode with an invalid line is named and counts as a gap, but stops no command
 */
import { ScoutfsError, publicError } from '../../observe/errors.js';
import type { Chain } from '../catalogue/chain.js';
import { firstCompleteAfter } from '../catalogue/chain.js';
import type { LastState } from '../catalogue/history.js';
import type { InvalidInodes } from '../catalogue/invalid_inodes.js';
import type { PartName } from '../catalogue/part.js';
import { nameOfId, numberOfId } from '../catalogue/part.js';
import type { PartStore } from '../catalogue/part_store.js';
import { tipText, utcText } from '../catalogue/part_text.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import type { Tips } from '../catalogue/tips.js';
import type { Outdated } from './outdated_policy.js';

/**
 *   gaps     a part or a line that was needed is missing
 *   partial  directories can lack entries, as before the first base
 *   stale    newer versions may exist than those that were used
 */
type Doubt = 'gaps' | 'partial' | 'stale';

export interface DoubtOptions {
  allowGaps?: boolean;
  /** The tips that the owner has knowingly left open are no reason for doubt. */
  acceptsKnownTips?: boolean;
}

/** What the checks need of a `Recovery`. */
interface Session {
  store: PartStore;
  tips: Tips;
  outdated: Outdated | null;
  atMs: number | undefined;
  access: object | undefined;
  redaction: { warning(text: string): string };
  warn: (message: string) => void;
  warnAnyUser: (message: string) => void;
  loss: (line: string) => void;
}

export class Doubts {
  private readonly found = new Set<Doubt>();
  /** Of the snapshots that have any. */
  private invalid: InvalidInodes[] = [];
  private readonly namedInvalid = new Set<string>();

  constructor(private readonly recovery: Session, private readonly o: DoubtOptions) {}

  /** @param warning is printed; omit it if the cause is reported elsewhere */
  add(doubt: Doubt, warning?: string): void {
    this.found.add(doubt);
    if (warning !== undefined) this.recovery.warn(warning);
  }

  has(doubt: Doubt): boolean {
    return this.found.has(doubt) || (doubt === 'gaps' && this.invalid.length > 0);
  }

  /** For a doubt that does not affect the result after all. */
  dismiss(doubt: Doubt): void {
    this.found.delete(doubt);
  }

  /** For a command that has read only some paths: the invalid lines elsewhere do not count. */
  dismissUnrelatedLines(): void {
    this.invalid = this.invalid.filter(({ affectsResult }) => affectsResult);
  }

  /** The exit status of a command that has reported this many problems. */
  status(problems: number): 0 | 1 {
    return problems > 0 || this.found.size > 0 || this.invalid.length > 0 ? 1 : 0;
  }

  /**
   * Notes whether parts that are newer than a chain may exist out of reach.
   * @param written the number of the volume's newest part before the listing, if there is a volume
   */
  checkCurrent({ head, isFinal }: Pick<Chain, 'head' | 'isFinal'>, written: number | null = null):
  void {
    if (isFinal) return;

    const { store, outdated } = this.recovery;
    const newest = store.parts.at(-1)?.number ?? head.number;
    if (written === newest) return;

    if (written !== null && written > newest) {
      this.add('stale',
        `the volume has written catalogue part ${written}, which no reachable target has`);
    } else if (store.unreachable.length > 0) {
      this.add('stale', 'an unreachable target may have newer catalogue parts; make it available, '
        + 'or remove it from the policy if it is lost');
    } else if (outdated?.mayHideFiles === true) {
      this.add('stale');
    }
  }

  /** For a deleted path that is restored. */
  checkLastState({ lostPart }: LastState): void {
    if (lostPart === undefined) return;
    this.add('gaps');
    this.recovery.warnAnyUser(`catalogue part ${lostPart} is missing, corrupt or has an invalid `
      + 'line, and may have a later version of a deleted path; check the restored files');
  }

  /**
   * For the newest state, names the other histories whose files it may lack.
   * @returns the ids of their tips
   */
  async checkTips({ head }: { head: Pick<PartName, 'id' | 'number' | 'timeMs'> }):
  Promise<string[]> {
    const { tips, atMs } = this.recovery;
    const origin = await tips.originOf(head.id);
    const open = await tips.openFor(origin, head.id);
    for (const id of atMs === undefined ? open : []) {
      if (this.o.acceptsKnownTips === true && origin.open.includes(id)) continue;

      this.add('stale', `the archive has forked: this is ${tipText(head)}, and it may lack files `
        + `of ${tipText(nameOfId(id))}; 'scoutfs archive adopt --roll-forward' adds them to the `
        + 'volume, and replaces files with their versions in that history');
    }
    return open;
  }

  /** @returns whether it has all files with a copy @throws CATALOGUE_GAP without `allowGaps` */
  async checkFlaws({ chain, invalidLines, invalidInodes }: Snapshot, atMs?: number):
  Promise<boolean> {
    const { store, access, redaction, warnAnyUser } = this.recovery;
    const { head, gaps, complete, partial = false } = chain;
    if (partial) {
      this.add('partial');
      warnAnyUser('the first scan of the volume had not finished: the catalogue has the '
        + 'files that were copied, and lacks some other files and directories');
    }
    const refusal = store.refusalOf(gaps);
    if (refusal !== null && this.o.allowGaps !== true) {
      // A restore of several paths shows this message to a user, for the path that has failed.
      const text = `${refusal}; restore access to that target, and run the command again`;
      throw new ScoutfsError('CATALOGUE_GAP', 'EIO', { message: redaction.warning(text) });
    }
    const flaws = [
      ...gaps.length === 0 ? [] : [refusal ?? `catalogue part ${
        gaps.map(numberOfId).reverse().join(', ')} is missing or corrupt on all reachable targets`],
      ...invalidLines === 0 ? [] : [`${invalidLines} catalogue lines are invalid`],
      ...complete || partial ? [] : ['the first scan of the volume had not finished'],
    ].join('; ');
    this.nameInvalid(invalidInodes);
    if (flaws === '') return invalidInodes.isEmpty;
    if (this.o.allowGaps === true) {
      this.add('gaps', flaws);
      return false;
    }
    if (gaps.length > 0 && store.keyProblem !== null && access === undefined) {
      throw new ScoutfsError('CATALOGUE_GAP', 'EIO', { message: `cannot read catalogue part ${
        gaps.map(numberOfId).reverse().join(', ')}: ${store.keyProblem}; or accept the loss `
        + 'with --allow-gaps' });
    }
    // Single parts outlive their chain if they have the last archived version of a file.
    const mayBeExpired = atMs !== undefined && store.unreachable.length === 0 &&
      gaps.every((id) => store.find(id) === undefined);
    const beginning = mayBeExpired ? await this.beginningAfter(head.position, atMs) : null;
    if (access !== undefined) {
      throw publicError('EIO', beginning !== null ? `${beginning}; give a later time`
        : `${flaws}: choose another time, or ask root`, 'CATALOGUE_GAP');
    }
    throw new ScoutfsError('CATALOGUE_GAP', 'EIO', { message: beginning === null
      ? `${flaws}: make all targets available, choose another time with --at, or accept the loss `
        + 'with --allow-gaps'
      : `${beginning}; earlier parts are missing or have expired: give a later time, or use `
        + 'those that remain with --allow-gaps' });
  }

  /** Says when the catalogue begins, if that is after `atMs`. */
  async beginningAfter(position: number, atMs: number): Promise<string | null> {
    const first = await firstCompleteAfter(this.recovery.store, position, this.recovery.warn);
    return first === null || first.timeMs <= atMs ? null
      : `the catalogue begins at ${utcText(first.timeMs)}`;
  }

  private nameInvalid(inodes: InvalidInodes): void {
    if (inodes.isEmpty) return;
    this.invalid.push(inodes);

    // A user must not learn the names, and only a warning is redacted.
    const { access, loss, warn } = this.recovery;
    for (const message of inodes.messages) {
      if (!this.namedInvalid.has(message)) (access === undefined ? loss : warn)(message);
      this.namedInvalid.add(message);
    }
  }
}
