/**
 * Decides which members of a container a target gets. The files of a container had the same rule
 * when it was written, but renames and policy changes can separate them.
 *
 * Invariant: a target is sent a member only if the member's own rule names the target, or if it
 * was sent that member before. The members that no file refers to all go to an added target if
 * every rule with copies names it. Otherwise their lines in the catalogue decide
 * (`needed_versions.ts`). A purged member is sent nowhere, unless a file refers to it.
 */
import { GAPS_MAX } from '../format/container_repack.js';
import { BLOCK, padded } from '../format/tar.js';
import type { Policy } from '../policy/policy.js';
import type { Ledger } from '../state/ledger.js';
import { countsForPolicy, isReadable } from '../state/ledger.js';
import type { Member, Members } from '../state/members.js';
import { membersOf } from '../state/members.js';
import { hasPurgedMember } from '../state/purge_marks.js';
import type { MemberRange, Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import { VIEW_PARTS, holds, inspectRow } from '../store/inspect.js';
import { readRows } from '../volume/row_pages.js';
import type { Version } from './needed_versions.js';

/** Two headers and a block of data: members that are closer have no other one between them. */
const MEMBER_DISTANCE_MIN = 7 * BLOCK;

export interface Placed extends Members {
  files: (Member & { targets: readonly string[] })[];
  /** The versions within `keep` that some copy still has, unless referenced or purged. */
  history: readonly Version[];
}

export interface Allotment {
  /** The target may have every byte of the container. */
  isWhole: boolean;
  /** The segments that it should have and that no good copy on it holds, in order. */
  missing: Segment[];
}

/** The members of a container, with the targets of their rules. */
export async function placedMembers(ctx: Context, id: bigint): Promise<Placed> {
  const { files, isUncertain } = await membersOf(ctx.volume, id);
  const placed: Placed = { files: [], history: [], isUncertain };
  for await (const { item, row } of readRows(ctx, files, VIEW_PARTS)) {
    const member: Member = item;
    placed.files.push({ ...member, targets: inspectRow(ctx, row)?.placement.copies ?? [] });
  }
  return placed;
}

/** Whether a target has a copy that counts for the policy, and that holds `segment` if given. */
export function hasGoodCopy({ copies }: Ledger, target: string, segment?: Segment): boolean {
  return copies.some((copy) => copy.target === target && countsForPolicy(copy) &&
    (segment === undefined || holds(copy, segment)));
}

export function allotmentOf(policy: Policy, ledger: Ledger, members: Placed, target: string):
Allotment {
  const copies = ledger.copies.filter((copy) => copy.target === target);
  const isAllowed = ({ segment, targets }: Pick<Version, 'segment' | 'targets'>): boolean =>
    targets.includes(target) || copies.some((copy) => holds(copy, segment));
  const allowed = members.files.filter(isAllowed);
  const mayHaveDeleted = !ledger.added.includes(target) ||
    policy.rules.every((rule) => rule.copies.length === 0 || rule.copies.includes(target));
  // A replaced copy stays for `keep`, which is as long as its earlier versions are needed.
  const earlier = members.history.filter((version) => (mayHaveDeleted || isAllowed(version)) &&
    !copies.some((copy) => isReadable(copy) && holds(copy, version.segment)));
  const mayHaveAll = copies.some((copy) => copy.gaps.length === 0) ||
    (mayHaveDeleted && allowed.length === members.files.length);
  return {
    isWhole: mayHaveAll && !ledger.copies.some((copy) => hasPurgedMember(ledger, copy)),
    missing: distinct([...allowed, ...earlier].map(({ segment }) => segment))
      .filter((segment) => !hasGoodCopy(ledger, target, segment)),
  };
}

/** Sorted by position. Two records of a file can name the same member. */
export function distinct<S extends MemberRange>(segments: readonly S[]): S[] {
  return [...new Map(segments.map((s) => [s.at, s])).values()].sort((a, b) => a.at - b.at);
}

/** Splits sorted segments so that each group can be cut out of its container exactly. */
export function withinGapLimit<S extends MemberRange>(segments: readonly S[]): S[][] {
  const groups: S[][] = [];
  let [gaps, end] = [Infinity, 0];
  for (const segment of segments) {
    if (segment.at - end >= MEMBER_DISTANCE_MIN) gaps++;
    // There is also a gap before the first and after the last member.
    if (gaps > GAPS_MAX - 2) {
      groups.push([]);
      gaps = 0;
    }
    groups.at(-1)?.push(segment);
    end = segment.at + padded(segment.length);
  }
  return groups;
}
