/**
 * Brings the ledgers of another volume's history into this one, for `adopt` and `rebuild`.
 *
 * Invariants
 *   - facts are only added, as in `catalogue/ledger_lines.ts`, so every step can be repeated
 *   - a copy that a reachable target does not list is marked bad, so it cannot justify a release
 *   - if a purge has retired that copy, it is no failure, and only loses its entry
 *   - nor does a retired copy count as missing if no file needs it, as after the end of `keep`
 */
import { encodeJson, nowMs } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { Gate, mapAhead } from '../../util/async.js';
import { Coalescer } from '../../util/coalescer.js';
import { ledgersAfter } from '../catalogue/earlier.js';
import type { AdoptDeps } from '../catalogue/enter_parts.js';
import { Inventory } from '../catalogue/inventory.js';
import type { ImportDeps } from '../catalogue/ledger_lines.js';
import {
  addFacts, factsOf, hasFacts, importLedger, ledgerIn, ledgerLines,
} from '../catalogue/ledger_lines.js';
import type { InodeLine } from '../catalogue/line.js';
import type { PartStore } from '../catalogue/part_store.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import { nullIfCode } from '../expected_errors.js';
import type { Copy, Ledger } from '../state/ledger.js';
import {
  LEDGER_PARTS, REPAIR, countsForPolicy, decodeLedger, isAmong, isReadable, isRetained, ledgerDir,
  ledgerEntries, ledgerPath, ledgerXattrsIn, objectName, readLedgerOf, storedOf,
} from '../state/ledger.js';
import { membersOf } from '../state/members.js';
import { hasPurgedMember } from '../state/purge_marks.js';
import { holds } from '../store/inspect.js';
import type { Target } from '../targets/target.js';
import { failureOf, isMissingOn, unlessMissing } from '../targets/target.js';
import { DEFAULT_TUNING } from '../tuning.js';
import { RowLookup, readRows, tasksAhead, withOpen } from '../volume/row_pages.js';
import type { Created, Inode, NewFile, Volume } from '../volume/volume.js';

/** The xattrs of each ledger, one directory after another. */
export async function* allLedgers(volume: Volume):
AsyncGenerator<{ id: bigint; xattrs: Map<string, Buffer> }, void, undefined> {
  const reads = readRows({ volume, tuning: DEFAULT_TUNING }, ledgerEntries(volume), LEDGER_PARTS);
  for await (const { item: { id }, row } of reads) {
    if (row !== null) yield { id, xattrs: ledgerXattrsIn(row) };
  }
}

/** `importLedger` with batch calls. An archive of large files has a ledger for each of them. */
class LedgerImporter {
  private readonly rows: RowLookup;
  private readonly slots = new Gate(DEFAULT_TUNING.fileParallel);
  private readonly creates: Coalescer<NewFile, Created | null>;
  private readonly directories = new Map<string, Promise<bigint | null>>();

  constructor(private readonly d: ImportDeps) {
    this.rows = new RowLookup({ volume: d.volume, tuning: DEFAULT_TUNING }, LEDGER_PARTS);
    this.creates = new Coalescer(DEFAULT_TUNING.callInodes,
      async (files) => await d.volume.batch?.create(files) ?? files.map(() => null));
  }

  async import(id: bigint, line: InodeLine): Promise<boolean> {
    const [{ d, slots, directories }, path] = [this, ledgerDir(id)];
    const facts = factsOf(d, id, line);
    const singly = (): Promise<boolean> => slots.run(() => importLedger(d, id, line));
    const known = directories.get(path);
    if (known === undefined) {
      // The single calls also create the directory.
      const first = singly();
      directories.set(path, first.then(() => this.inoOf(path)).catch(() => null));
      return first;
    }
    const [dirIno, ns] = [await known, BigInt(nowMs(d.clock)) * 1_000_000n];
    const created = dirIno === null ? null : await this.creates.request({
      dirIno, name: Buffer.from(String(id)), mode: 0o100600, uid: 0, gid: 0, size: 1n,
      offline: false, dataVersion: 1n, retention: false, projectId: 0n,
      atimeNs: ns, mtimeNs: ns, ctimeNs: ns, crtimeNs: ns,
      xattrs: [...facts.xattrs].map(([name, value]) =>
        ({ name: Buffer.from(name, 'latin1'), value })),
    });
    if (created === null) return singly();

    const row = await this.rows.get(created.ino);
    if (row !== null && !hasFacts(row, facts)) {
      await slots.run(() => withOpen(d.volume, row.ino, (file) => addFacts(d, file, facts)));
    }
    return created.isNew;
  }

  private async inoOf(path: string): Promise<bigint | null> {
    await using directory = await this.d.volume.openPath(path);
    return directory?.ino ?? null;
  }
}

type Progress = (done: number) => void;

async function importLines(d: AdoptDeps,
  lines: AsyncIterable<[bigint, InodeLine]> | Map<bigint, InodeLine>, progress?: Progress):
Promise<number> {
  let [done, added] = [0, 0];
  const importer = new LedgerImporter(d);
  const ahead = tasksAhead({ volume: d.volume, tuning: DEFAULT_TUNING });
  const skipMalformed = nullIfCode('ARCHIVE_MALFORMED', (message) => { d.log.warn(message); });
  const imports =
    mapAhead(lines, ahead, ([id, line]) => importer.import(id, line).catch(skipMalformed));
  for await (const isNew of imports) {
    if (isNew === true) added++;
    progress?.(++done);
  }
  return added;
}

/** Adds the facts of a snapshot's ledgers to the volume. @returns how many ledgers are new */
export function importLedgers(d: AdoptDeps, snapshot: Snapshot, progress?: Progress):
Promise<number> {
  return importLines(d, ledgerLines(snapshot), progress);
}

/** `importLedgers` for only the containers that the volume has a ledger for. */
export async function updateLedgers(d: AdoptDeps, snapshot: Snapshot): Promise<void> {
  async function* known(): AsyncGenerator<[bigint, InodeLine]> {
    for await (const [id, line] of ledgerLines(snapshot)) {
      await using file = await d.volume.openPath(ledgerPath(id));
      if (file !== null) yield [id, line];
    }
  }
  await importLines(d, known());
}

function unlessMalformed(e: unknown): undefined {
  if (asScoutfsError(e).code !== 'ARCHIVE_MALFORMED') throw e;
  return undefined;
}

/** Whether a copy may have data of a file that no other current copy on its target has. */
async function isNeededCopy(volume: Volume, { id, copies }: Ledger, copy: Copy): Promise<boolean> {
  const members = await membersOf(volume, id).catch(unlessMalformed);
  if (members === undefined || members.isUncertain) return true;

  const others = copies.filter((other) =>
    other.target === copy.target && other.key !== copy.key && countsForPolicy(other));
  return members.files.some(({ segment }) =>
    holds(copy, segment) && !others.some((other) => holds(other, segment)));
}

/** The current copies of a ledger that have expired according to a later snapshot. */
async function expiredCopies(own: Ledger, newest: Snapshot): Promise<Copy[]> {
  const theirs = await ledgerIn(newest, own.id).catch(unlessMalformed);
  if (theirs === undefined) return [];

  const kept = theirs !== null && isRetained(theirs) ? theirs.copies : [];
  return own.copies.filter((copy) => copy.old === null && !isAmong(kept, copy));
}

/**
 * Retires the copies that the owner has deleted since the state of this volume. An object that
 * still exists stays current, because a dump can be newer than the catalogue.
 */
async function retireExpired({ volume, clock }: AdoptDeps, store: PartStore, newest: Snapshot):
Promise<void> {
  if (!newest.chain.complete || newest.chain.gaps.length > 0) return;

  for await (const { id, xattrs } of allLedgers(volume)) {
    const ledger = decodeLedger(id, xattrs);
    for (const copy of await expiredCopies(ledger, newest)) {
      const target = store.reachable.find(({ name }) => name === copy.target);
      const isMissing = target !== undefined && await isMissingOn(target, copy.key);
      if (!isMissing || await isNeededCopy(volume, ledger, copy)) continue;

      await using file = await volume.openPath(ledgerPath(id));
      await file?.setXattr(objectName('old', copy), encodeJson({ since: nowMs(clock) }), 'create');
    }
  }
}

/**
 * `importLedgers` for the newest snapshot and for an unfinished base after it. Such a base can take
 * days, and is the only record of the copies that have replaced corrupt ones meanwhile.
 */
export async function importNewestLedgers(d: AdoptDeps, store: PartStore, newest: Snapshot,
  progress: Progress): Promise<number> {
  const later = ledgersAfter(store, newest.chain.head, (message) => { d.log.warn(message); });
  let added = await importLedgers(d, newest, progress);
  await retireExpired(d, store, newest);
  for await (const ledgers of later) added += await importLines(d, ledgers);
  return added;
}

async function removeEntry(ledger: Inode, copy: Copy): Promise<void> {
  for (const fact of ['copy', 'locked', 'old'] as const) {
    await ledger.removeXattr(objectName(fact, copy));
  }
}

/** Marks the copies that a target does not have with their size. @returns how many are lost */
export async function markMissingCopies(d: AdoptDeps, targets: readonly Target[]):
Promise<number> {
  const since = nowMs(d.clock);
  // The search for a copy's files sees only committed references.
  await d.volume.sync();

  let marked = 0;
  for (const target of targets) {
    await using inventory = new Inventory({ scratch: d.scratch, chars: DEFAULT_TUNING.spillChars });
    await inventory.list(target).catch((e: unknown) => {
      if (failureOf(e) === null) throw e;
      d.log.warn(`${asScoutfsError(e).message}; its copies were not checked`);
    });
    if (inventory.targets.length === 0) continue;
    const unlisted = async ({ copies }: Ledger): Promise<Copy[]> => {
      const found: Copy[] = [];
      for (const copy of copies.filter((c) => c.target === target.name && isReadable(c))) {
        if (await inventory.has(copy) !== true) found.push(copy);
      }
      return found;
    };
    for await (const { id, xattrs } of allLedgers(d.volume)) {
      const ledger = decodeLedger(id, xattrs);
      if ((await unlisted(ledger)).length === 0) continue;
      await using file = await d.volume.openPath(ledgerPath(id));
      if (file === null) continue;
      for (const copy of await unlisted(await readLedgerOf(file, id))) {
        // A running agent may have written the object since the listing.
        const size = (await target.stat(copy.key).catch(unlessMissing))?.size;
        if (size === storedOf(copy).size) continue;
        if (size === undefined && copy.old !== null && hasPurgedMember(ledger, copy)) {
          await removeEntry(file, copy);
          continue;
        }
        await file.setXattr(REPAIR, encodeJson({ since }));
        await file.setXattr(objectName('bad', copy), encodeJson({ since,
          reason: size === undefined ? 'not found on the target' : 'has the wrong size' }));
        const hasExpired =
          size === undefined && copy.old !== null && !await isNeededCopy(d.volume, ledger, copy);
        if (!hasExpired) marked++;
      }
    }
  }
  return marked;
}
