/**
 * Completes or drops the links of which only some items are left.
 *
 * One certain item is enough to restore a link. An item is not certain if a lost leaf of a log
 * tree may have deleted it. A link with only such items is dropped if one of its items is known to
 * be absent, because the three are deleted together.
 */
import { FS_ZONE } from '../../core/format.js';
import type { Mismatch } from '../check/ledger.js';
import type { Evidence, History } from './history.js';
import type { Plan } from './plan.js';
import type { Suspicion } from './suspect.js';
import { firstOfId, isEntryType, isStored, linkIds, linkIn, linkOf, typeOfId, zoneOfId } from
  './version.js';
import type { Id, Link } from './version.js';

/** Which of dirent, readdir entry and backref the readable leaves have. */
type Shown = [boolean, boolean, boolean];
type State = 'certain' | 'suspect' | 'absent' | 'unknown';

const isEntry = (id: Id): boolean => zoneOfId(id) === FS_ZONE && isEntryType(typeOfId(id));
const nameOf = (link: Link): string => `${linkIds(link).join('')}${link.dt}`;

/** The incomplete links according to the ledger, which pairs each readdir entry twice. */
function incomplete(mismatches: Mismatch[], plan: Plan): Map<string, [Link, Shown]> {
  const links = new Map<string, [Link, Shown]>();
  for (const { match, sign, owner, bytes } of mismatches) {
    if (match !== 'dirent/readdir' && match !== 'readdir/backref') continue;
    plan.edits.dirty.add(owner);
    const link = linkIn(owner, bytes);
    if (link === null) continue;
    const hasReaddir = (match === 'dirent/readdir') === (sign < 0);
    const [, shown] = links.get(nameOf(link)) ?? [link, [hasReaddir, hasReaddir, hasReaddir]];
    shown[match === 'dirent/readdir' ? 0 : 2] = !hasReaddir;
    links.set(nameOf(link), [link, shown]);
  }
  return links;
}

/** A deletion is final, because positions are never used again. So any copy of one counts. */
function applyDeletions(h: History, suspicion: Suspicion): void {
  for (const item of h.copies.flatMap((c) => c.items)) {
    if (item.value !== null || !isEntry(item.id)) continue;
    const gap = suspicion.gapsAt(h, item.id).find((g) => item.seq <= (g.log?.lt.maxItemSeq ?? -1));
    if (gap !== undefined) h.live.set(item.id, { ...item, log: gap.log, isTorn: true });
  }
}

export class Links {
  /** The links that stay, by inode. Complete for the inodes that have a history. */
  readonly kept = new Map<number, Link[]>();
  private readonly certain = new Set<Link>();

  constructor(plan: Plan, private readonly evidence: Evidence,
    private readonly suspicion: Suspicion, mismatches: Mismatch[]) {
    const links = incomplete(mismatches, plan);
    for (const h of evidence.histories.values()) applyDeletions(h, suspicion);
    for (const h of evidence.histories.values()) {
      for (const item of [...h.shown.values(), ...h.live.values()]) {
        const link = isEntry(item.id) && isStored(item) ? linkOf(item) : null;
        if (link === null || links.has(nameOf(link))) continue;
        const isShown = h.shown.get(item.id) === item;
        links.set(nameOf(link), [link, [isShown, isShown, isShown]]);
      }
    }
    // If items with valid checksums disagree about a position, the majority wins.
    const votes = ([, shown]: [Link, Shown]): number => shown.filter(Boolean).length;
    const taken = new Set<Id>();
    const restored: Link[] = [];
    for (const [link, shown] of [...links.values()].sort((a, b) => votes(b) - votes(a))) {
      const ids = linkIds(link);
      const states = ids.map((id, i) => this.stateOf(id, shown[i] ?? false));
      const exists = !taken.has(ids[1])
        && (states.includes('certain') || !states.includes('absent'));
      if (!exists) {
        plan.edits.link(link, false);
        continue;
      }
      taken.add(ids[1]);
      // A lost deletion and a lost entry can cancel out in the size of the directory.
      if (states.includes('certain')) this.certain.add(link);
      else plan.uncounted.add(link.dir);
      if (shown.includes(false)) restored.push(link);
      const kept = this.kept.get(link.ino) ?? [];
      if (kept.push(link) === 1) this.kept.set(link.ino, kept);
    }
    for (const link of restored) plan.edits.link(link, true);
  }

  /** Whether a kept link has an item that no lost change can have deleted. */
  isCertain(link: Link): boolean {
    return this.certain.has(link);
  }

  /** Whether all three items of a link are in gaps, so that nothing live contradicts it. */
  isUnknown(link: Link): boolean {
    return linkIds(link).every((id) => this.stateOf(id, false) === 'unknown');
  }

  private stateOf(id: Id, isShown: boolean): State {
    const h = this.evidence.histories.get(firstOfId(id));
    const item = h?.live.get(id);
    if (h !== undefined && item !== undefined) {
      if (item.value === null) return 'absent';
      return this.suspicion.isSuspect(h, item) ? 'suspect' : 'certain';
    }
    if (isShown) return 'certain';
    return this.evidence.mayLack(id) ? 'unknown' : 'absent';
  }
}
