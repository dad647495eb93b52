/**
 * Reads the ledgers in a snapshot of the catalogue, and adds their facts to a volume.
 *
 * Invariants
 *   - facts are only added to the volume's ledgers, so no object becomes unknown
 *   - every grace period of an imported fact starts again, and no container is imported as dead,
 *     unless a purge has deleted all its objects
 */
import { encodeJson, nowMs } from '../../observe/archive/stored.js';
import type { Copy, Ledger } from '../state/ledger.js';
import {
  CONTAINERS_DIR, DEAD, createLedgerFile, decodeLedger, isAmong, isRetained, ledgerPath,
  ledgerXattrsIn, markExpired, objectName, readLedgerOf,
} from '../state/ledger.js';
import { hasPurgedMember } from '../state/purge_marks.js';
import type { Row } from '../volume/row.js';
import type { Inode } from '../volume/volume.js';
import type { InodeLine } from './line.js';
import { xattrMap } from './records.js';
import type { Snapshot } from './snapshot.js';
import type { CatalogueDeps } from './writer.js';

export const componentsOf = (path: string): Buffer[] => path.split('/').map((c) => Buffer.from(c));

/** The ledger of a container as a snapshot has it; null if it has none. @throws EUCLEAN */
export async function ledgerIn(snapshot: Snapshot, id: bigint): Promise<Ledger | null> {
  const entry = await snapshot.lookup(componentsOf(ledgerPath(id)));
  return entry === null ? null : decodeLedger(id, xattrMap(entry.inode));
}

export async function* ledgerLines(snapshot: Snapshot): AsyncGenerator<[bigint, InodeLine]> {
  const top = await snapshot.lookup(componentsOf(CONTAINERS_DIR));
  if (top === null) return;
  for await (const dir of snapshot.children(top.inode.ino)) {
    for await (const { name, inode } of snapshot.children(dir.inode.ino)) {
      if (/^\d{1,20}$/.test(name.toString())) yield [BigInt(name.toString()), inode];
    }
  }
}

export type ImportDeps = Pick<CatalogueDeps, 'volume' | 'clock'>;

/** Another volume's ledger, and the xattrs that this volume takes from it. */
interface Facts {
  theirs: Ledger;
  xattrs: Map<string, Buffer>;
}

export function factsOf(d: ImportDeps, id: bigint, line: InodeLine): Facts {
  const xattrs = xattrMap(line);
  const theirs = decodeLedger(id, xattrs);
  xattrs.delete(DEAD);
  // Their sequence numbers mean nothing in this volume.
  for (const old of theirs.old) {
    xattrs.set(objectName('old', old), encodeJson({ since: nowMs(d.clock) }));
  }
  return { theirs, xattrs };
}

type Correction = (file: Inode) => Promise<unknown>;

/** Retires the copies that the other volume's purge has deleted, or has begun to delete. */
function retirementsOf(own: Ledger, theirs: Ledger, since: number): Correction[] {
  const isKept = (copy: Copy): boolean => isRetained(theirs) && isAmong(theirs.copies, copy);
  const steps = own.copies.filter((copy) => hasPurgedMember(theirs, copy) && !isKept(copy))
    .map((copy): Correction => (file) =>
      file.setXattr(objectName('old', copy), encodeJson({ since }), 'create'));

  const isErased = !isRetained(theirs) && theirs.copies.length === 0;
  if (isErased && own.dead?.needed !== true) steps.push((file) => markExpired(file, since));
  return steps;
}

/** What remains to be changed in a ledger that has the other volume's xattrs, in this order. */
function correctionsOf(own: Ledger, theirs: Ledger, since: number): Correction[] {
  const { uploads, copies, old, dead } = own;
  const steps: Correction[] = [];
  // The other volume may have restored files from the container since this one marked it.
  if (dead !== null && dead.needed !== true && dead.since !== theirs.dead?.since) {
    steps.push((file) => file.setXattr(DEAD, encodeJson({ since })));
  }
  if (theirs.purged !== undefined) steps.push(...retirementsOf(own, theirs, since));
  for (const upload of uploads) {
    const isDecided = isAmong([...copies, ...old], upload);
    if (isDecided) steps.push((file) => file.removeXattr(objectName('put', upload)));
  }
  return steps;
}

/** Whether `addFacts` has nothing to do in a ledger with this row. */
export function hasFacts(row: Row, { theirs, xattrs }: Facts): boolean {
  return [...xattrs.keys()].every((name) => row.xattrs.has(name)) &&
    correctionsOf(decodeLedger(theirs.id, ledgerXattrsIn(row)), theirs, 0).length === 0;
}

export async function addFacts(d: ImportDeps, file: Inode, { theirs, xattrs }: Facts):
Promise<void> {
  for (const [name, value] of xattrs) await file.setXattr(name, value, 'create');
  const own = await readLedgerOf(file, theirs.id);
  for (const correct of correctionsOf(own, theirs, nowMs(d.clock))) await correct(file);
}

/** @returns whether the volume had no ledger for the container */
export async function importLedger(d: ImportDeps, id: bigint, line: InodeLine): Promise<boolean> {
  const facts = factsOf(d, id, line);
  const isNew = await createLedgerFile(d.volume, id);
  await using file = await d.volume.openPath(ledgerPath(id));
  if (file !== null) await addFacts(d, file, facts);
  return isNew;
}
