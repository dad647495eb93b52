/**
 * Decides what the sweep does with one container. It is pure: `facts.ts` gathers what it asks for,
 * and `execute.ts` carries out the rest.
 *
 * A deletion has three stages
 *   1. a container that no file refers to is marked `dead`; a replaced object is marked `old`
 *   2. a catalogue part records that mark, and `keep` passes
 *   3. a second search still finds no file that needs the object, and no live file in the
 *      catalogue does
 *
 *   rule          deletes
 *   dead          all objects of a dead container
 *   replaced      an `old` object, if other objects on its target have all that is needed of it
 *   full target   a dead container on a target without space for stage 2 (`full_target.ts`)
 *   purge         the objects with a purged member, without waiting for `keep` (`erasure.ts`)
 *
 * Invariants
 *   - the marks are final, and release checks them after a file has its references. A search that
 *     starts after the mark was read and all mounts have committed therefore finds every released
 *     file that depends on the object.
 *   - a replaced or merged object is deleted only after its target has just shown the replacement
 *   - a verdict other than `ask` does not change when more facts become known
 */
import { isOlder } from '../../observe/archive/stored.js';
import type { Need } from '../catalogue/needs.js';
import { distinct, withinGapLimit } from '../keeper/allotment.js';
import type { Copy, Ledger, ObjectId, Retired } from '../state/ledger.js';
import {
  containerTimeMs, countsForPolicy, isReadable, isRetained, isSameObject, isUnused, lackingTargets,
  lockOn, objectName,
} from '../state/ledger.js';
import type { Members } from '../state/members.js';
import { isNeeded } from '../state/members.js';
import type { MemberRange, Segment } from '../state/record.js';
import { holds } from '../store/inspect.js';
import type { Range } from '../targets/target.js';
import type { Erasure } from './erasure.js';
import { holdsPurged, isSelected, isWhollyPurged, unreplacedIn } from './erasure.js';
import type { Doomed, Facts, Mark, PlainFacts, Question, Rule, Verdict } from './verdict.js';

/** What a member costs besides its data: headers, padding and its checksum line. */
const MEMBER_OVERHEAD_BYTES = 2048;
/** The least that a repack must save; a container has a trailer even when it is empty. */
const REPACK_SAVES_BYTES = 8192;

type Verdicts<T = void> = Generator<Verdict, T, undefined>;

export interface Grounds {
  ledger: Ledger;
  facts: Facts;
}

/** The grounds of each verdict that `judge` has returned. */
const issued = new WeakMap<Verdict, Grounds>();

const ask = (question: Question): Verdict => ({ action: 'ask', ...question });
const mark = (what: Mark, reason: string): Verdict => ({ action: 'mark', ...what, reason });
const keep = (reason: string, object?: ObjectId): Verdict =>
  ({ action: 'keep', reason, ...object && { object } });
const overdue = (reason: string, object?: ObjectId): Verdict =>
  ({ action: 'keep', reason, ...object && { object }, isOverdue: true });
const rangeOf = ({ at, length }: MemberRange): Range => ({ offset: at, length });

export function isInPolicy({ policy }: PlainFacts, { target }: ObjectId): boolean {
  return policy.targets.some(({ name }) => name === target);
}

function copyOf({ copies }: Ledger, o: ObjectId): Copy | null {
  return copies.find((copy) => isSameObject(copy, o)) ?? null;
}

function isOnFullTarget({ copies }: Ledger, f: Facts): boolean {
  return copies.some(({ target }) => f.fullTargets.includes(target));
}

function isAbandoned(sinceMs: number, f: Facts): boolean {
  return !f.isClockSuspect && isOlder(sinceMs, f.nowMs, f.abandonMs);
}

/** Where the catalogue has a mark. A stored number can be from before a rebuild. */
function seqOf({ seq }: Retired, { metaSeq }: Facts): bigint {
  return seq !== undefined && seq < metaSeq ? seq : metaSeq;
}

/** Whether a mark has been in the catalogue for `keep`. */
function isExpired(retired: Retired, f: Facts): boolean {
  const { keepMs } = f.policy;
  return keepMs !== null &&
    (seqOf(retired, f) <= f.expiredSeq && isOlder(retired.since, f.nowMs, keepMs));
}

function whyUnexpired(f: Facts): string {
  if (f.keptBy === 'inheritance') return "it is inherited: see 'scoutfs archive status'";
  if (f.keptBy === 'hold') return "the shorter 'keep' does not apply yet";
  return f.policy.keepMs === null ? "'keep' is forever" : "'keep' has not passed";
}

/** The segments of a copy that either witness needs. */
function neededIn(copy: Copy, members: Members, catalogue: readonly Need[]): Segment[] {
  return distinct([...members.files, ...catalogue].map(({ segment }) => segment))
    .filter((segment) => holds(copy, segment));
}

/** The conditions of all rules, for each object. @returns those that meet them, or null to ask */
function* permitted(ledger: Ledger, objects: readonly ObjectId[], seq: bigint, f: Facts):
Verdicts<Doomed[] | null> {
  const doomed: Doomed[] = [];
  let isKnown = true;
  for (const { target, key } of objects) {
    const o = { target, key, copy: copyOf(ledger, { target, key }) };
    const seen = f.targets.get(target);
    // A full target that is behind may delete nevertheless, to make room for its catalogue.
    const mayGoEarly = ledger.dead !== null && f.fullTargets.includes(target) && o.copy !== null;
    if (!isInPolicy(f, o)) {
      // Only its entry goes: the object is not ours any more.
      doomed.push(o);
    } else if (o.copy?.cold === true &&
      (f.isClockSuspect || !isOlder(o.copy.written, f.nowMs, f.coldKeepMs))) {
      yield keep('its storage class charges for a minimum time', o);
    } else if ((lockOn(ledger, o)?.until ?? 0) > f.nowMs) {
      yield keep('its Object Lock has not ended', o);
    } else if (mayGoEarly && f.isOnlyForDeleted === undefined) {
      isKnown = false;
      yield ask({ fact: 'isOnlyForDeleted' });
    } else if (seen === undefined) {
      isKnown = false;
      yield ask({ fact: 'targets', target });
    } else if (!seen.isReachable) {
      yield overdue('its target is unreachable', o);
    } else if (o.copy !== null && seen.coveredSeq < seq &&
      !(mayGoEarly && seen.isFull && f.isOnlyForDeleted === true)) {
      yield overdue("its target's catalogue is behind", o);
    } else {
      doomed.push(o);
    }
  }
  return isKnown ? doomed : null;
}

/** Deletes objects of a dead container, unless a merged successor is not intact. */
function* removal(rule: Rule, ledger: Ledger, objects: readonly ObjectId[], seq: bigint, f: Facts):
Verdicts {
  if (f.successors === undefined) {
    yield ask({ fact: 'successors' });
  } else if (f.successors !== 'good') {
    yield overdue(`a copy of the container that it was merged into is ${f.successors}`);
  } else {
    const doomed = yield* permitted(ledger, objects, seq, f);
    const isLast = rule !== 'purge' &&
      doomed?.length === objectsOf(ledger).length && ledger.uploads.length === 0;
    if (doomed !== null && (doomed.length > 0 || isLast)) {
      yield { action: 'delete', rule, objects: doomed, isLast };
    }
  }
}

function objectsOf({ copies, old }: Ledger): ObjectId[] {
  return [...new Map([...copies, ...old].map((o) => [objectName('old', o), o])).values()];
}

/** @returns whether files still need the container, as far as is known */
function* deadRule(ledger: Ledger, dead: Retired, f: Facts): Verdicts<boolean> {
  const wasNeeded = dead.needed === true;
  const isDue = !wasNeeded && isExpired(dead, f);
  const isWaiting = !wasNeeded && !isDue;
  if (isWaiting && !(yield* fullTargetRule(ledger, dead, f))) yield keep(whyUnexpired(f));
  if (isWaiting && f.live === null) return false;
  if (f.members === undefined) {
    yield ask({ fact: 'members' });
    return false;
  }
  let needed = isNeeded(f.members);
  if (!needed && !isWaiting) {
    if (f.catalogue === undefined) {
      yield ask({ fact: 'catalogue' });
      return wasNeeded;
    }
    needed = f.catalogue.length > 0;
  }
  if (needed && wasNeeded) yield keep('files still need it');
  else if (needed) yield mark({ mark: 'needed' }, 'files need it again');
  else if (wasNeeded) yield mark({ mark: 'dead again' }, "its last file is gone: 'keep' starts");
  else if (isDue) yield* removal('dead', ledger, objectsOf(ledger), seqOf(dead, f), f);
  return needed;
}

/** For a dead container whose mark cannot reach the catalogue. @returns whether it applies */
function* fullTargetRule(ledger: Ledger, dead: Retired, f: Facts): Verdicts<boolean> {
  const { policy: { keepMs }, unneededMark: found } = f;
  if (keepMs === null || !isOnFullTarget(ledger, f)) return false;
  const since = found?.dead === dead.since ? found : null;
  if (found === undefined) {
    yield ask({ fact: 'unneededMark' });
  } else if (since === null ? seqOf(dead, f) <= f.coveredSeq
    : !isOlder(since.since, f.nowMs, keepMs) || f.elapsedMs - since.elapsed < keepMs) {
    // If a part has the dead mark, a change of the ledger would start `keep` again.
    return false;
  } else if (f.members === undefined) {
    yield ask({ fact: 'members' });
  } else if (isNeeded(f.members)) {
    yield keep('files still need it');
  } else if (f.isOnlyForDeleted === undefined) {
    yield ask({ fact: 'isOnlyForDeleted' });
  } else if (!f.isOnlyForDeleted) {
    yield mark({ mark: 'not unneeded' }, 'the catalogue of a full target may need it');
  } else if (since === null) {
    yield mark({ mark: 'unneeded' }, "only deleted files need it on a full target: 'keep' starts");
  } else {
    const copies = ledger.copies.filter(({ target }) => f.fullTargets.includes(target));
    yield* removal('full target', ledger, copies, f.metaSeq, f);
  }
  return true;
}

function* replacedRule(ledger: Ledger, old: ObjectId & Retired, f: Facts): Verdicts {
  const seq = seqOf(old, f);
  if (!isExpired(old, f)) {
    yield keep(whyUnexpired(f), old);
    if (f.policy.keepMs === null || old.seq !== undefined || seq > f.coveredSeq) return;
    // Later changes move the ledger.
    yield mark({ mark: 'catalogued', object: old, since: old.since, seq },
      'the catalogue has recorded that it is unused');
    return;
  }
  const copy = copyOf(ledger, old);
  if (copy !== null && !(yield* isReplaced(copy, f))) return;
  const doomed = yield* permitted(ledger, [old], seq, f);
  if (doomed?.length === 1) {
    yield { action: 'delete', rule: 'replaced', objects: doomed, isLast: false };
  }
}

/** Whether the copy's target has everything that is needed of it in other objects. */
function* isReplaced(copy: Copy, f: Facts): Verdicts<boolean> {
  const shown = f.replacements.get(copy.target);
  if (f.catalogue === undefined) yield ask({ fact: 'catalogue' });
  else if (f.members === undefined) yield ask({ fact: 'members' });
  else if (shown === undefined) yield ask({ fact: 'replacements', target: copy.target });
  else if (f.members.isUncertain) yield keep('a file of it cannot be read', copy);
  else if (neededIn(copy, f.members, f.catalogue)
    .every((segment) => shown.copies.some((other) => holds(other, segment)))) return true;
  else if (shown.isComplete) yield keep('it has data that its replacement lacks', copy);
  else yield overdue('its replacement is unreachable', copy);
  return false;
}

function isSparse(copy: Copy, live: { bytes: number; files: number }): boolean {
  const liveBytes = live.bytes + live.files * MEMBER_OVERHEAD_BYTES;
  return 2 * liveBytes < copy.size && copy.size - liveBytes >= REPACK_SAVES_BYTES;
}

function isRepackDue(ledger: Ledger, copy: Copy, f: PlainFacts): boolean {
  const { live, policy: { keepMs, targets } } = f;
  // Before `done`, files can still get references.
  return targets.some(({ name, repack }) => name === copy.target && repack) && live !== null &&
    ledger.done && !copy.cold && keepMs !== null && !f.isClockSuspect &&
    isOlder(copy.written, f.nowMs, keepMs) && copy.packedFiles !== live.files &&
    isSparse(copy, live);
}

/** A copy is written again without its dead members, if they are more than half of it. */
function* repacking(copy: Copy, f: Facts): Verdicts {
  if (f.catalogue === undefined || f.members === undefined) {
    yield ask({ fact: f.catalogue === undefined ? 'catalogue' : 'members' });
    return;
  }
  const ranges = neededIn(copy, f.members, f.catalogue).map(rangeOf);
  const bytes = ranges.reduce((sum, range) => sum + range.length, 0);
  if (f.members.isUncertain || ranges.length === 0 ||
    !isSparse(copy, { bytes, files: ranges.length })) return;
  const files = new Set(f.members.files.map((member) => member.ino)).size;
  yield { action: 'repack', copy, objects: [ranges], files };
}

/** Stage 1. @returns whether files need the container, as far as is known */
function* unreferenced(ledger: Ledger, f: Facts): Verdicts<boolean> {
  if (f.members === undefined) {
    yield ask({ fact: 'members' });
    return false;
  }
  if (!isNeeded(f.members)) {
    yield mark({ mark: 'dead' }, 'no file refers to it');
    // The second round then applies the rule for full targets.
    if (isOnFullTarget(ledger, f) && f.catalogue === undefined) yield ask({ fact: 'catalogue' });
    return false;
  }
  if (!ledger.done) yield mark({ mark: 'done' }, 'its writer was killed after some records');
  return true;
}

function* verdictsOn(ledger: Ledger, f: Facts): Verdicts {
  const { members, catalogue = [] } = f;
  const known = new Set(members?.files.map((member) => member.ino));
  const needs = members === undefined ? [] : catalogue.filter((need) => !known.has(need.ino));
  if (needs.length > 0) yield mark({ mark: 'records', needs }, 'its files may have lost records');
  for (const object of ledger.uploads.filter(({ since }) => isAbandoned(since, f))) {
    yield mark({ mark: 'abandoned', object }, 'its upload never ended');
  }
  const isWriterGone = isAbandoned(containerTimeMs(ledger.id), f);
  if (ledger.dead !== null) {
    if (!(yield* deadRule(ledger, ledger.dead, f))) return;
  } else if (ledger.done ? f.live === null : isWriterGone) {
    if (!(yield* unreferenced(ledger, f))) return;
  }
  if (!ledger.repair && (ledger.done || isWriterGone) &&
    lackingTargets(f.policy, ledger).length > 0) yield mark({ mark: 'repair' }, 'it lacks a copy');
  for (const old of ledger.old) yield* replacedRule(ledger, old, f);
  for (const copy of ledger.copies.filter(countsForPolicy)) {
    if (isRepackDue(ledger, copy, f)) yield* repacking(copy, f);
  }
}

/** Gives the other members of these copies new objects on the same target. */
function* purgeRepacks(copies: readonly Copy[], erasure: Erasure, needed: readonly Segment[],
  f: Facts): Verdicts {
  const neededAts = new Set(needed.map(({ at }) => at));
  for (const copy of copies) {
    const shown = f.replacements.get(copy.target)?.copies ?? [];
    // The current copies are repacked too, so an old one need not pass on what they have.
    const current = copy.old === null ? []
      : copies.filter((other) => other.target === copy.target && countsForPolicy(other));
    const members = distinct(unreplacedIn(copy, erasure, shown, needed))
      .filter((member) => !current.some((other) => holds(other, member)));
    const objects = withinGapLimit(members).map((group) => group.map(rangeOf));

    if (objects.length > 0 && !isReadable(copy)) {
      yield keep("it is corrupt: an agent or 'scoutfs archive run --once' must replace it", copy);
    } else if (copy.old === null) {
      // The healer would fill a target without any copy, possibly from a purged one.
      const isLast = !shown.some((other) => other.old === null && !holdsPurged(other, erasure));
      if (objects.length === 0 && isLast && isReadable(copy)) objects.push([]);
      yield { action: 'repack', copy, objects };
    } else if (objects.length > 0) {
      const isHistory = !members.some(({ at }) => neededAts.has(at));
      yield { action: 'repack', copy, objects,
        ...isHistory && { oldSince: Math.max(f.nowMs, copy.old.since + 1) } };
    }
  }
}

/** @returns whether the step may change the container's objects */
function* purgeMarks(ledger: Ledger, { step, timeMs, erasure }: NonNullable<Facts['purge']>):
Verdicts<boolean> {
  const offsets = erasure.purged.map(({ at }) => at)
    .filter((at) => (ledger.purged?.get(at) ?? -1) < timeMs);
  if (offsets.length > 0 && step === 'delete') {
    yield keep('its ledger has not recorded the purge: run the command again');
    return false;
  }

  if (offsets.length > 0) yield mark({ mark: 'purged', offsets, timeMs }, 'it has purged members');
  return erasure.objects.length > 0;
}

function* purgeRule(ledger: Ledger, purge: NonNullable<Facts['purge']>, f: Facts): Verdicts {
  const { step, erasure } = purge;
  if (f.catalogue === undefined || f.members === undefined) {
    yield ask({ fact: f.catalogue === undefined ? 'catalogue' : 'members' });
    return;
  }
  const needed = [...f.members.files, ...f.catalogue].map(({ segment }) => segment);
  const purgedAts = new Set(erasure.purged.map(({ at }) => at));
  if (f.members.isUncertain || needed.some(({ at }) => purgedAts.has(at))) {
    yield keep('a file may still need it: one that is deleted but open, or has no new copy yet');
    return;
  }

  const isWhole = needed.length === 0 && isWhollyPurged(ledger, erasure);
  const copies = ledger.copies.filter((c) => isSelected(c, erasure) && holdsPurged(c, erasure));
  const unasked = copies.find(({ target }) => !f.replacements.has(target));
  if (!isWhole && unasked !== undefined) {
    yield ask({ fact: 'replacements', target: unasked.target });
    return;
  }

  if (!(yield* purgeMarks(ledger, purge))) return;

  if (step === 'replace') {
    for (const object of ledger.uploads.filter((o) => isSelected(o, erasure))) {
      const writer = object.purge === true ? {} : { started: object.since };
      yield mark({ mark: 'abandoned', object, ...writer }, 'it may have purged data');
    }
    if (!isWhole) yield* purgeRepacks(copies, erasure, needed, f);
    else if (isRetained(ledger)) yield mark({ mark: 'expired' }, 'all its files are purged');
    return;
  }

  // Where a file has no copy left, `adopt` may yet find its data in an upload.
  const isCopied = (s: Segment): boolean => ledger.copies.some((c) => isReadable(c) && holds(c, s));
  const uploads = ledger.old.filter((o) =>
    isSelected(o, erasure) && copyOf(ledger, o) === null && needed.every(isCopied));
  if (isWhole) {
    if (!isRetained(ledger)) yield* removal('purge', ledger, [...copies, ...uploads], f.metaSeq, f);
    return;
  }
  const replaced = copies.filter((copy) => copy.old !== null && unreplacedIn(copy, erasure,
    f.replacements.get(copy.target)?.copies ?? [], needed).length === 0);
  const doomed = yield* permitted(ledger, [...replaced, ...uploads], f.metaSeq, f);
  if (doomed !== null && doomed.length > 0) {
    yield { action: 'delete', rule: 'purge', objects: doomed, isLast: false };
  }
}

/** @returns the verdicts in the order of their execution; none if there is nothing to say */
export function judge(ledger: Ledger, facts: Facts): Verdict[] {
  const verdicts =
    [...facts.purge ? purgeRule(ledger, facts.purge, facts) : verdictsOn(ledger, facts)];
  for (const verdict of verdicts) issued.set(verdict, { ledger, facts });
  return verdicts;
}

/** @returns undefined unless `judge` has returned this very verdict */
export function groundsOf(verdict: Verdict): Grounds | undefined {
  return issued.get(verdict);
}

/** Whether a container is in use, and `judge` would have nothing to say. */
export function isSettled(ledger: Ledger, f: PlainFacts): boolean {
  return ledger.done && ledger.dead === null && f.live !== null &&
    ledger.uploads.length + ledger.old.length === 0 && ledger.copies.length > 0 &&
    lackingTargets(f.policy, ledger).length === 0 &&
    !ledger.copies.some((copy) => isRepackDue(ledger, copy, f));
}

/** Whether a container needs no work for this long, unless its ledger or its total changes. */
export function isDormant(ledger: Ledger, f: PlainFacts, forMs: number): boolean {
  const later = { ...f, nowMs: f.nowMs + forMs, isClockSuspect: false };
  if (f.policy.keepMs !== null) return isSettled(ledger, f) && isSettled(ledger, later);
  // Nothing expires, so dead containers and replaced objects stay as they are.
  return isSettled({ ...ledger, old: [] }, f) ||
    (isUnused(ledger) && f.live === null && ledger.uploads.length === 0);
}
