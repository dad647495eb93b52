/**
 * Finds the existing files whose last copy is on the leaving targets: released files, and online
 * ones that do not match that copy now.
 */
import { U64Set } from '../../../util/u64_set.js';
import type { Loss } from '../../policy/permit.js';
import { STATE } from '../../state/keys.js';
import type { Copy, Ledger } from '../../state/ledger.js';
import { countsForPolicy } from '../../state/ledger.js';
import type { Member } from '../../state/members.js';
import { membersOf } from '../../state/members.js';
import { readConflict, readRecords, recordFor, recordName, referenceName }
  from '../../state/record.js';
import type { Context } from '../../store/context.js';
import { describeFile, holds } from '../../store/inspect.js';
import { FileCommands } from '../file_commands.js';
import type { Evidence } from './evidence.js';

/** Online files that are collected before they are compared; bounds memory. */
const UNVERIFIED_MAX = 100_000;

/** The online files that differ from their copy, or are unreadable. */
async function corruptAmong(ctx: Context, inos: ReadonlySet<bigint>): Promise<bigint[]> {
  const corrupt: bigint[] = [];
  if (inos.size === 0) return corrupt;
  await FileCommands.run(ctx, async (commands) => {
    for (const ino of inos) {
      const { outcome } = await commands.verifyOnline(ino);
      await using file = outcome === 'conflict' ? await ctx.volume.open(ino) : null;
      // The kept copy of an earlier conflict is a member of its own.
      const record = file && recordFor(await readRecords(file), await file.stat());
      const isKept = record && (await readConflict(file))?.kept.includes(recordName(record));
      if (outcome === 'failed' || isKept === true) corrupt.push(ino);
    }
  });
  return corrupt;
}

class LostFiles {
  readonly inos = new U64Set();
  hasCorrupt = false;
  private readonly unverified = new Set<bigint>();

  constructor(private readonly evidence: Evidence) {}

  async examine(ledger: Ledger, staying: readonly Copy[]): Promise<void> {
    const { volume } = this.evidence.ctx;
    const { files, isUncertain } = await membersOf(volume, ledger.id);
    const exposed = files.filter(({ segment }) => !staying.some((copy) => holds(copy, segment)));
    for (const member of exposed.filter(({ isOnlyArchived }) => isOnlyArchived)) {
      this.inos.add(member.ino);
      this.hasCorrupt ||= !member.isCurrent;
    }

    const online = exposed.filter((member) => member.isCurrent && !member.isOnlyArchived);
    if (online.length > 0 && await this.mayHaveLeavingCopy(ledger)) await this.verifyLater(online);

    if (!isUncertain) return;
    // A file that has lost its record can need any part of the container.
    const recorded = new Set(files.filter((m) => m.isCurrent).map((m) => m.ino));
    for await (const ino of volume.search(referenceName(ledger.id))) {
      if (!recorded.has(ino)) this.inos.add(ino);
    }
  }

  async verifyLater(online: readonly Member[]): Promise<void> {
    // In a dump, `versions.ts` counts these files whatever their blocks contain.
    if (!this.evidence.isLive) return;
    for (const { ino } of online) this.unverified.add(ino);
    if (this.unverified.size >= UNVERIFIED_MAX) await this.verify();
  }

  async verify(): Promise<void> {
    for (const ino of await corruptAmong(this.evidence.ctx, this.unverified)) {
      this.inos.add(ino);
      this.hasCorrupt = true;
    }
    this.unverified.clear();
  }

  private async mayHaveLeavingCopy(ledger: Ledger): Promise<boolean> {
    const copies = this.evidence.leavingCopies(ledger);
    // Then the container is examined because of a forgotten copy.
    if (copies.length === 0) return true;

    for (const copy of copies.filter(countsForPolicy)) {
      if (await this.evidence.probeLeaving(ledger.id, copy) !== 'bad') return true;
    }
    return false;
  }
}

/** The containers of existing files that have no ledger, and may be on a leaving target. */
async function unknownContainers(evidence: Evidence): Promise<bigint[]> {
  const { leaving } = evidence;
  const lost = await evidence.lostLedgers();
  if (lost.size === 0) return [];

  const listings = await Promise.all(leaving.map((name) => evidence.listing(name)));
  return [...lost.keys()].filter((id) =>
    lost.get(id) === 'unknown' || listings.some((ids) => ids === null || ids.has(id)));
}

/** Reports a file without a staying copy, if a forgotten target leaves and cannot be listed. */
export async function* lostIfForgotten(evidence: Evidence): AsyncGenerator<Loss> {
  const { ctx, leaving } = evidence;
  for (const name of leaving) {
    if (!await ctx.state.has(STATE.forgotten.of(name))) continue;
    if (await evidence.listing(name) !== null) continue;

    const lost = new LostFiles(evidence);
    for await (const { ledger, staying } of evidence.exposed(countsForPolicy, () => true)) {
      await lost.examine(ledger, staying);
    }
    await lost.verify();

    const [example] = lost.inos;
    if (example === undefined) return;
    yield {
      kind: 'forgottenCopy',
      what: `target ${name} cannot be listed, and may have the last copy of `
        + await describeFile(ctx.volume, example),
      advice: 'try again when all targets are reachable, or accept the loss with --confirm',
    };
  }
}

export async function* lostFiles(evidence: Evidence): AsyncGenerator<Loss> {
  const { ctx, subject } = evidence;
  const lost = new LostFiles(evidence);
  await ctx.state.settle(ctx.clock);

  for (const id of await unknownContainers(evidence)) {
    const { files } = await membersOf(ctx.volume, id);
    const released = files.find((member) => member.isOnlyArchived);
    if (released === undefined) {
      await lost.verifyLater(files.filter((member) => member.isCurrent));
      continue;
    }
    yield {
      kind: 'file',
      what: `container ${id} has lost its ledger, so ${subject} may have the last copy of `
        + await describeFile(ctx.volume, released.ino),
      advice: "run 'scoutfs archive adopt' when all targets are reachable, or with "
        + '--allow-gaps if one is destroyed; or delete that file',
    };
    break;
  }

  const listings = await Promise.all(evidence.searched.map((name) => evidence.listing(name)));
  const isListed = (id: bigint): boolean => listings.some((ids) => ids?.has(id) === true);
  let hasUnrecordedCopy = false;
  for await (const { ledger, staying } of evidence.exposed(countsForPolicy, isListed)) {
    hasUnrecordedCopy ||= evidence.leavingCopies(ledger).length === 0;
    await lost.examine(ledger, staying);
  }
  await lost.verify();

  const inos = await evidence.stillNeeded(lost.inos);
  const [example] = inos;
  if (example === undefined) return;
  const state = lost.hasCorrupt ? 'released or corrupt' : 'released';
  const advice =
    ['add another target to their rule and let the agent copy them, or stage or delete them'];
  if (hasUnrecordedCopy) advice.unshift("first record its copies with 'scoutfs archive adopt'");
  if (lost.hasCorrupt) {
    advice.push("for the kept copy of a conflict, run 'scoutfs archive resolve --keep SIDE PATH'");
  }
  yield {
    kind: 'file',
    what: `${subject} has the last copy of ${inos.size} ${state} files, such as `
      + await describeFile(ctx.volume, example),
    advice: [...advice, ...ctx.targets.reports().map(({ message }) => message)].join('; '),
  };
}
