/**
 * Turns the conclusions of a plan into the lists of the report.
 *
 * Invariants
 *   - a file is `removed` only with evidence that it existed at the last commit; without that it
 *     is `possibly-deleted`
 *   - a file that is reported as gone is not in the repaired volume
 *   - paths keep their bytes
 */
import { isUtf8 } from 'node:buffer';
import { assert } from '../../observe/errors.js';
import type { Parents } from '../check/dir.js';
import { counted } from '../../util/text.js';
import { partAt } from './archived.js';
import { NO_INODE } from './history.js';
import { inodeId } from './inode.js';
import type { Links } from './links.js';
import type { Loss, NamedInode } from './losses.js';
import { pathsOf } from './names.js';
import type { Plan } from './plan.js';
import { firstOfId } from './version.js';

/** @param mayLackEntries false if the size of every directory accounts for its entries */
export function separateDeleted({ losses, mayBeDeleted }: Plan, links: Links,
  mayLackEntries: boolean): void {
  for (const ino of mayBeDeleted) {
    const kept = links.kept.get(ino) ?? [];
    if (!losses.has(ino, 'removed') || kept.some((link) => links.isCertain(link))) continue;
    if (mayLackEntries || kept.length > 0) losses.kinds.set(ino, new Set(['possibly-deleted']));
    else losses.kinds.delete(ino);
  }
}

function assertGone({ losses, edits }: Plan): void {
  const inos = [...losses.kinds.keys()].filter((ino) => ino !== NO_INODE);
  const existing = new Set(Array.from(edits.within(inos.map(inodeId).map((id) => [id, id])),
    ({ id }) => firstOfId(id)));
  for (const ino of inos) {
    assert(!existing.has(ino) || !losses.has(ino, 'removed', 'possibly-deleted'),
      `inode ${ino} is reported as gone, and is removed`);
  }
}

function notesOn(losses: readonly Loss[]): string[] {
  const restricted = new Set(losses.filter((l) => l.restricted !== undefined).map((l) => l.ino));
  return [
    ...restricted.size === 0 ? [] : [`Access to ${counted(restricted.size, 'inode')} is `
      + 'restricted, because a lost change may have done that. Verify the last known owners and '
      + 'modes, and set them again.'],
    ...losses.some((l) => l.archive !== undefined) ? ['The archive manager has lost state. '
      + 'Before you start the agents, run scoutfs archive restore -p MOUNT --from-report FILE with '
      + 'this report, and then scoutfs archive adopt -p MOUNT.'] : [],
  ];
}

/** @param inodeRanges contain the inode numbers of the files that vanished without a trace */
export function listLosses(plan: Plan, parents: Parents,
  inodeRanges: [number, number][]): { losses: Loss[]; recovered: NamedInode[]; notes: string[] } {
  const { kinds, recovered, newPaths, restricted, permissions, archiveParts } = plan.losses;
  assertGone(plan);
  const known = pathsOf(plan, [...kinds.keys(), ...recovered], parents);
  const named = (ino: number): NamedInode => {
    const paths = known.get(ino) ?? [];
    return {
      ino, paths: paths.map(String), ...paths.every((path) => isUtf8(path)) ? {}
        : { paths_base64: paths.map((path) => path.toString('base64')) },
    };
  };
  const losses = [...kinds].sort(([a], [b]) => a - b).flatMap(([ino, some]) =>
    [...some].map((kind): Loss => {
      const loss: Loss = { kind, ...named(ino) };
      const [newPath, was] = [newPaths.get(ino), restricted.get(ino)];
      const part = partAt(loss.paths) ?? archiveParts.get(ino);
      if (part !== undefined && (part !== 'record' || kind === 'xattrs')) loss.archive = part;
      if (kind === 'unknown') return { ...loss, inodeRanges };
      if (newPath !== undefined && ['lost+found', 'unverified'].includes(kind)) {
        loss.newPath = newPath;
      }
      if (was !== undefined && ['outdated', 'xattrs', 'names'].includes(kind)) {
        loss.restricted = was;
      }
      const last = kind === 'removed' ? permissions.get(ino) : undefined;
      return last === undefined ? loss : { ...loss, permissions: last };
    }));
  return {
    losses, recovered: [...recovered].sort((a, b) => a - b).map(named), notes: notesOn(losses),
  };
}
