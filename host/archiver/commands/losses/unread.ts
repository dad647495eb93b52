/**
 * Finds a released file or a version that would depend on copies which nobody has read for long.
 * The other steps compare only sizes, so they would give up the last good copy for a corrupt one.
 *
 * Invariants
 *   - a copy needs a read exactly if a release would read it first (`reclaim/release_reads.ts`)
 *   - a leaving target that cannot show its copy is not held back: it could repair nothing
 */
import { U64Set } from '../../../util/u64_set.js';
import type { Version } from '../../keeper/needed_versions.js';
import { readVersions, versionsIn } from '../../keeper/needed_versions.js';
import type { Loss } from '../../policy/permit.js';
import { ReleaseReads } from '../../reclaim/release_reads.js';
import type { Copy, Ledger } from '../../state/ledger.js';
import { countsForPolicy, isReadable, isRetained } from '../../state/ledger.js';
import { isPurged } from '../../state/purge_marks.js';
import type { Context } from '../../store/context.js';
import { holds } from '../../store/inspect.js';
import { walkLedgers } from '../../store/ledger_walk.js';
import type { Moves } from '../../store/moved_targets.js';
import { movedSpecs, readMoves } from '../../store/moved_targets.js';
import type { Evidence } from './evidence.js';
import { fileOf } from './versions.js';

async function goodLeavingCopies(evidence: Evidence, ledger: Ledger): Promise<Copy[]> {
  const good: Copy[] = [];
  for (const copy of evidence.leavingCopies(ledger).filter(isReadable)) {
    if (await evidence.probeLeaving(ledger.id, copy) === 'good') good.push(copy);
  }
  return good;
}

/** The containers that are worth a reading of the catalogue. */
async function candidates(evidence: Evidence, staying: readonly string[], moves: Moves):
Promise<U64Set> {
  const { ctx } = evidence;
  const reads = ReleaseReads.of(ctx);
  const mayNeedRead = ({ copies }: Ledger): boolean => {
    const left = copies.filter((copy) => staying.includes(copy.target) && countsForPolicy(copy));
    // A copy with gaps can lack a segment, which then depends on the other one.
    const isOnly = left.length === 1 || left.some(({ gaps }) => gaps.length > 0);
    return left.some((copy) => reads.mayNeedRead(copy, isOnly, moves));
  };

  const ids = new U64Set();
  for await (const { ledger } of walkLedgers(ctx)) {
    if (ledger === null || !isRetained(ledger) || !mayNeedRead(ledger)) continue;
    if ((await goodLeavingCopies(evidence, ledger)).length > 0) ids.add(ledger.id);
  }
  return ids;
}

/** The release of such a file will read its copy. */
async function isOnline({ volume }: Context, { ino, crtimeNs, dataVersion }: Version):
Promise<boolean> {
  await using file = await volume.open(ino);
  const stat = file?.posix.type === 'file' ? await file.stat() : null;
  return stat?.crtimeNs === crtimeNs && stat.dataVersion === dataVersion &&
    stat.offlineBlocks === 0;
}

export async function* unreadCopies(evidence: Evidence): AsyncGenerator<Loss> {
  const { ctx, subject } = evidence;
  const moving = movedSpecs(ctx, evidence.next).map(({ name }) => name);
  const moves = new Map(await readMoves(ctx));
  for (const name of moving) moves.set(name, Infinity);

  const staying = evidence.remaining.filter((name) => ctx.targets.find(name) !== undefined);
  const ids = await candidates(evidence, staying, moves);
  if (ids.size === 0) return;

  await using versions = await readVersions(ctx, await evidence.retainedParts(), ids);
  for (const id of ids) {
    const ledger = await evidence.ledger(id);
    if (ledger === null) continue;

    for (const version of await versionsIn(versions, id)) {
      const { segment } = version;
      const unread = ReleaseReads.of(ctx).unreadFor(ledger, segment, staying, moves);
      if (unread === null || isPurged(ledger, segment) || await isOnline(ctx, version)) continue;
      if (!evidence.leavingCopies(ledger).some((copy) => holds(copy, segment))) continue;

      const { target } = unread.copy;
      const move = moving.includes(target) ? `store the move of ${target} first, and then ` : '';
      yield {
        kind: 'unreadCopy',
        what: `without ${subject}, files such as ${fileOf(version)} would depend on copies on `
          + `${target} that have not been read recently`,
        advice: `${move}run 'scoutfs archive verify ${target}', or trust them with --confirm`,
      };
      return;
    }
  }
}
