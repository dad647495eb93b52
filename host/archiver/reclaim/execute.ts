/**
 * Carries out the verdicts of `judge.ts`. No other code deletes an object that ever was a copy.
 *
 * Invariants
 *   - a deletion comes from `judge`, and its conditions are asserted again from the same facts
 *   - each object is deleted within seconds of a commit and a look at its target
 *   - each deleted object is logged with its target, key, size and reason
 *   - an object is deleted before its ledger entry, so a kill leaves no unknown object
 */
import { encodeJson, isOlder } from '../../observe/archive/stored.js';
import { assert, errnoError } from '../../observe/errors.js';
import { repack } from '../format/container_repack.js';
import type { HeldTarget } from '../pool/target_pool.js';
import type { Ledger } from '../state/ledger.js';
import {
  DEAD, DONE, EXPIRED, REPAIR, fixDeadSeq, isAmong, isRetained, isSameObject, isUnused, ledgerPath,
  markExpired, objectName, readLedgerOf, storedOf,
} from '../state/ledger.js';
import { isNeeded } from '../state/members.js';
import { isPurged, writeMarks } from '../state/purge_marks.js';
import type { Context } from '../store/context.js';
import type { Written } from '../store/objects.js';
import {
  abandon, copyErrorOf, deleteObject, isBadObject, markBad, readChecked, retire, setFact,
  updateCopy, upload,
} from '../store/objects.js';
import { verifyCopy } from '../store/verify.js';
import { LockedError } from '../targets/object_lock.js';
import type { Range } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import type { Inode } from '../volume/volume.js';
import { holdsPurged, isSelected, unreplacedIn } from './erasure.js';
import { UNNEEDED } from './full_target.js';
import type { Grounds } from './judge.js';
import { groundsOf, isInPolicy, judge } from './judge.js';
import type { Deletion, Doomed, Facts, Mark, Repack, Rule, Verdict } from './verdict.js';

export interface Execution {
  /** The targets as they were moments ago; a commit has followed. @throws NOT_OWNER */
  targets(): Promise<Facts['targets']>;
  /** Gets a deletion object by object, because a later one can fail. */
  onDone: (verdict: Verdict) => void;
}

/** Why an object is deleted, for the log and the dry run. */
export function reasonOf(rule: Rule, { into }: Ledger, { copy }: Doomed): string {
  if (copy === null) return 'its upload was abandoned';
  if (rule === 'purge') return 'it had purged data';
  if (rule === 'replaced') return "it was replaced more than 'keep' ago";
  const what = into.length > 0 ? 'its files were merged' : 'its last file went';
  return `${what} more than 'keep' ago${rule === 'dead' ? '' : ', and its target is full'}`;
}

function assertPurged(objects: readonly Doomed[], ledger: Ledger, f: Facts): void {
  const { members, catalogue, purge } = f;
  assert(purge?.step === 'delete' && members?.isUncertain === false && catalogue !== undefined,
    'both witnesses were asked');
  assert(purge.erasure.purged.every((member) => isPurged(ledger, member)), 'the marks are set');
  const needed = [...members.files, ...catalogue].map(({ segment }) => segment);

  for (const o of objects) {
    assert(isSelected(o, purge.erasure) && f.targets.get(o.target)?.isReachable === true,
      'the purge has named the object, and its target was seen after the search');
    if (o.copy === null) continue;
    assert(holdsPurged(o.copy, purge.erasure), 'the copy has a purged member');
    if (needed.length === 0 && !isRetained(ledger)) continue;
    const shown = f.replacements.get(o.target)?.copies ?? [];
    assert(o.copy.old !== null && unreplacedIn(o.copy, purge.erasure, shown, needed).length === 0,
      'the replacement of every other member was seen');
  }
}

function assertGrounds({ rule, objects }: Deletion, ledger: Ledger, f: Facts): void {
  if (rule === 'purge') {
    assertPurged(objects, ledger, f);
    return;
  }

  const { members, catalogue, policy: { keepMs } } = f;
  assert(keepMs !== null, "nothing is deleted with 'keep: forever'");
  for (const o of objects) {
    const retired = rule !== 'replaced' ? ledger.dead
      : ledger.old.find((old) => isSameObject(old, o));
    assert(retired != null && isOlder(retired.since, f.nowMs, keepMs), "'keep' has passed");
    assert(!isInPolicy(f, o) || f.targets.get(o.target)?.isReachable === true,
      'the target was seen after the search');
    assert(rule !== 'full target' || f.fullTargets.includes(o.target), 'the target is full');
    assert(rule !== 'replaced' || o.copy === null || (members?.isUncertain === false &&
      catalogue !== undefined && f.replacements.has(o.target)), 'the replacement was seen');
  }
  if (rule === 'replaced') return;
  assert(isUnused(ledger) && members !== undefined && !isNeeded(members), 'no file refers to it');
  assert(rule === 'dead' ? catalogue?.length === 0 : f.isOnlyForDeleted === true,
    'no live file of the catalogue needs it');
  assert(f.successors === 'good', 'its merged successors are intact');
}

/** The object before this one may have taken long to delete. */
async function judgeAgain(o: Doomed, ledger: Ledger, facts: Facts, e: Execution): Promise<void> {
  const targets = await e.targets();
  if (targets === facts.targets || judge(ledger, { ...facts, targets }).some((verdict) =>
    verdict.action === 'delete' && isAmong(verdict.objects, o))) return;
  throw errnoError('EAGAIN', `${o.key} stays: target ${o.target} is unreachable or behind now`);
}

async function removeObject(ctx: Context, file: Inode, deletion: Deletion, o: Doomed,
  { ledger, facts }: Grounds, e: Execution): Promise<void> {
  const target = ctx.targets.find(o.target);
  const size = o.copy === null ? 'size unknown' : `${storedOf(o.copy).size} bytes`;
  const what = `${o.key} (${size}): ${reasonOf(deletion.rule, ledger, o)}`;
  if (target === undefined) {
    ctx.logDeletion(`former target ${o.target}: forgot ${what}`);
  } else {
    await judgeAgain(o, ledger, facts, e);
    const versions = deletion.rule === 'purge' ? target.versions : null;
    const io = versions === null ? target.io
      : { ...target.io, delete: (key: string) => versions.erase(key) };
    // A directory would be listed whole, and has renamed the partial file of a confirmed copy.
    await deleteObject({ io }, o.key, o.copy !== null && target.spec.kind === 'folder');
    ctx.stats.counters.deletedObjects++;
    ctx.logDeletion(`target ${o.target}: deleted ${what}`);
  }
  e.onDone({ ...deletion, objects: [o] });
  if (o.copy === null && facts.purge?.erasure.pending.some((each) => isSameObject(each, o))) return;
  for (const fact of ['copy', 'bad', 'old'] as const) await file.removeXattr(objectName(fact, o));
  if (ledger.locked !== undefined) await file.removeXattr(objectName('locked', o));
}

/** A target that fails does not hold up the others. @throws the first error */
async function remove(ctx: Context, file: Inode, deletion: Deletion, grounds: Grounds,
  e: Execution): Promise<void> {
  const { id, dead } = grounds.ledger;
  if (deletion.rule !== 'replaced' && deletion.rule !== 'purge' && dead?.expired !== true) {
    // Otherwise the healer would replace each deleted copy from one that has to stay.
    await fixDeadSeq(file);
    await file.setXattr(EXPIRED, encodeJson({ dead: dead?.since }));
  }
  const [errors, locked] = [[] as unknown[], new Map<Doomed, number>()];
  for (const o of deletion.objects) {
    await removeObject(ctx, file, deletion, o, grounds, e).catch((error: unknown) => {
      if (failureOf(error) === null) throw error;
      if (error instanceof LockedError) locked.set(o, error.untilMs);
      else errors.push(error);
    });
  }
  for (const [object, until] of locked) {
    await file.setXattr(objectName('locked', object), encodeJson({ since: ctx.now(), until }));
    e.onDone({ action: 'keep', reason: 'its Object Lock has not ended', object });
  }
  if (errors.length > 0) throw errors[0];
  if (!deletion.isLast || locked.size > 0) return;
  // The healer may have begun a copy just before the container expired.
  const { copies, uploads } = await readLedgerOf(file, id);
  if (copies.length + uploads.length === 0) await ctx.volume.unlink(ledgerPath(id));
}

async function setMark(ctx: Context, file: Inode, ledger: Ledger, m: Mark): Promise<unknown> {
  switch (m.mark) {
    case 'done': return setFact(ctx, file, DONE);
    case 'repair': return setFact(ctx, file, REPAIR);
    case 'dead': return setFact(ctx, file, DEAD);
    case 'dead again': return file.setXattr(DEAD, encodeJson({ since: ctx.now() }));
    case 'needed': return file.setXattr(DEAD, encodeJson({ since: ctx.now(), needed: true }));
    case 'not unneeded': return file.removeXattr(UNNEEDED);
    case 'unneeded': {
      const { ms: elapsed } = await ctx.catalogue.tick();
      return file.setXattr(UNNEEDED,
        encodeJson({ since: ctx.now(), elapsed, dead: ledger.dead?.since }));
    }
    case 'expired': return markExpired(file, ctx.now());
    case 'purged':
      await fixDeadSeq(file);
      return writeMarks(file, m.offsets, m.timeMs);
    case 'abandoned': return abandon(ctx, file, m.object, m.started);
    case 'catalogued':
      return file.setXattr(objectName('old', m.object),
        encodeJson({ since: m.since, seq: m.seq }), 'replace');
    case 'records':
      for (const { ino, line } of m.needs) {
        await using member = await ctx.volume.open(ino);
        if (member?.posix.type === 'file') await ctx.mender.restore(member, line);
      }
      return undefined;
  }
}

/** @returns whether the target has confirmed the new object */
async function writeObject(ctx: Context, file: Inode, id: bigint, verdict: Repack,
  ranges: readonly Range[]): Promise<boolean> {
  const { copy, files, oldSince } = verdict;
  const fields = groundsOf(verdict)?.facts.purge && { purge: true as const };
  const [target] = await ctx.targets.writable([copy.target]);
  if (target === undefined || target.isJammed) return false;
  await ctx.checkOwner();
  let sha256 = '';
  async function* source(held: HeldTarget): AsyncGenerator<Uint8Array, Written> {
    const data = readChecked(held, copy.key, copy);
    const stored = yield* repack(data, copy, ranges, ctx.pipeline);
    ({ sha256 } = stored);
    return { ...stored, ...files !== undefined && { packedFiles: files } };
  }
  try {
    const uploaded = await target.withSlot(
      (held) => upload(ctx, file, id, [held], source(held), copy.size, fields), { writes: true });
    if ((await uploaded.confirmed()).length === 0) return false;
  } catch (thrown) {
    const e = copyErrorOf(ctx, copy, thrown);
    if (failureOf(e) === 'cold') {
      await updateCopy(ctx, id, copy, { cold: true });
      return false;
    }
    if (isBadObject(e)) await markBad(ctx, id, copy, e);
    else if (failureOf(e) === null) await verifyCopy(ctx, id, copy);
    throw e;
  }

  for (const written of oldSince === undefined ? [] : (await readLedgerOf(file, id)).copies) {
    if (written.target !== copy.target || written.sha256 !== sha256) continue;
    await setFact(ctx, file, objectName('old', written), { since: oldSince });
  }
  return true;
}

/** The old copy is only retired: its deletion needs another verdict. @returns whether it was */
async function rewrite(ctx: Context, file: Inode, ledger: Ledger, verdict: Repack):
Promise<boolean> {
  if (isUnused(ledger)) await fixDeadSeq(file);
  for (const ranges of verdict.objects) {
    if (!await writeObject(ctx, file, ledger.id, verdict, ranges)) return false;
  }
  await retire(ctx, file, [verdict.copy]);
  ctx.stats.counters.repackedCopies++;
  return true;
}

/** @param file the ledger that the verdict is about */
export async function execute(ctx: Context, file: Inode, verdict: Verdict, e: Execution):
Promise<void> {
  const grounds = groundsOf(verdict);
  assert(grounds !== undefined, 'a verdict comes from judge');
  const { ledger, facts } = grounds;
  if (verdict.action === 'delete') {
    assertGrounds(verdict, ledger, facts);
    await remove(ctx, file, verdict, grounds, e);
    return;
  }
  if (verdict.action === 'mark') await setMark(ctx, file, ledger, verdict);
  if (verdict.action === 'repack' && !await rewrite(ctx, file, ledger, verdict)) return;
  e.onDone(verdict);
}
