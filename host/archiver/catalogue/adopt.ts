/**
 * Makes a volume the owner of an archive that another volume has written to: after an older
 * metadata dump was loaded, and at the end of a rebuild.
 *
 * Invariants
 *   - facts are only added to the volume's ledgers, so no object becomes unknown
 *   - every grace period of an imported fact starts again, and no container is imported as dead
 *   - a copy that a reachable target does not list is marked bad, so it cannot justify a release
 *   - the volume becomes the owner in the last step; all earlier steps can be repeated
 */
import type { Scratch } from '../../env/scratch.js';
import { encodeJson, nowMs } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { mapAhead } from '../../util/async.js';
import { Coalescer } from '../../util/coalescer.js';
import type { Copy, Ledger } from '../state/ledger.js';
import {
  CONTAINERS_DIR, DEAD, REPAIR, createLedgerFile, decodeLedger, isReadable, ledgerDir,
  ledgerEntries, ledgerPath, objectName, readLedgerOf, storedOf,
} from '../state/ledger.js';
import type { Target } from '../targets/target.js';
import { failureOf, unlessMissing } from '../targets/target.js';
import { DEFAULT_TUNING } from '../tuning.js';
import { InodeBatch } from '../volume/inode_batch.js';
import type { Created, Inode, NewFile, Volume } from '../volume/volume.js';
import { ledgersAfter } from './earlier.js';
import { Inventory } from './inventory.js';
import type { InodeLine } from './line.js';
import { numberOfId } from './part.js';
import type { PartStore } from './part_store.js';
import { xattrMap } from './records.js';
import type { Snapshot } from './snapshot.js';
import { NO_CHAIN, StateFiles } from './state.js';
import type { CatalogueDeps } from './writer.js';

export type AdoptDeps = Omit<CatalogueDeps, 'uptime'> & { scratch?: Scratch };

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

/** The results of a repeatable task for each ledger, one directory after another. */
export async function* mapLedgers<T>(volume: Volume, task: (file: Inode, id: bigint) => Promise<T>):
AsyncGenerator<T, void, undefined> {
  const batch = new InodeBatch({ volume, tuning: DEFAULT_TUNING });
  const results = mapAhead(ledgerEntries(volume), batch.parallel,
    ({ id, ino }) => batch.use(ino, (file) => task(file, id)));
  for await (const result of results) if (result !== null) yield result;
}

type ImportDeps = Pick<CatalogueDeps, 'volume' | 'clock'>;

/** Another volume's ledger, and the xattrs that this volume takes from it. */
interface Facts {
  theirs: Ledger;
  xattrs: Map<string, Buffer>;
}

function factsOf(d: ImportDeps, id: bigint, line: InodeLine): Facts {
  const xattrs = xattrMap(line);
  const theirs = decodeLedger(id, xattrs);
  xattrs.delete(DEAD);
  // Their sequence numbers mean nothing in this volume.
  for (const old of theirs.old) {
    xattrs.set(objectName('old', old), encodeJson({ since: nowMs(d.clock) }));
  }
  return { theirs, xattrs };
}

async function addFacts(d: ImportDeps, file: Inode, { theirs, xattrs }: Facts): Promise<void> {
  for (const [name, value] of xattrs) await file.setXattr(name, value, 'create');
  const { uploads, copies, old, dead } = await readLedgerOf(file, theirs.id);
  // The other volume may have restored files from the container since this one marked it.
  if (dead !== null && dead.needed !== true && dead.since !== theirs.dead?.since) {
    await file.setXattr(DEAD, encodeJson({ since: nowMs(d.clock) }));
  }
  for (const upload of uploads) {
    const isDecided = [...copies, ...old].some((o) =>
      o.target === upload.target && o.key === upload.key);
    if (isDecided) await file.removeXattr(objectName('put', upload));
  }
}

/** @returns whether the volume had no ledger for the container */
export async function importLedger(d: ImportDeps, id: bigint, line: InodeLine): Promise<boolean> {
  const facts = factsOf(d, id, line);
  const isNew = await createLedgerFile(d.volume, id);
  await using file = await d.volume.openPath(ledgerPath(id));
  if (file !== null) await addFacts(d, file, facts);
  return isNew;
}

/** `importLedger` with batch calls. An archive of large files has a ledger for each of them. */
class LedgerImporter {
  readonly batch: InodeBatch;
  private readonly creates: Coalescer<NewFile, Created | null>;
  private readonly directories = new Map<string, Promise<bigint | null>>();

  constructor(private readonly d: ImportDeps) {
    this.batch = new InodeBatch({ volume: d.volume, tuning: DEFAULT_TUNING });
    this.creates = new Coalescer(DEFAULT_TUNING.callInodes,
      async (files) => await d.volume.batch?.create(files) ?? files.map(() => null));
  }

  async import(id: bigint, line: InodeLine): Promise<boolean> {
    const [{ d, batch, directories }, path] = [this, ledgerDir(id)];
    const facts = factsOf(d, id, line);
    const singly = (): Promise<boolean> => batch.single(() => importLedger(d, id, line));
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
    await batch.use(created.ino, (file) => addFacts(d, file, facts));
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
  const imports = mapAhead(lines, importer.batch.parallel, ([id, line]) =>
    importer.import(id, line).catch((e: unknown) => {
      if (asScoutfsError(e).code !== 'ARCHIVE_MALFORMED') throw e;
      d.log.warn(asScoutfsError(e).message);
      return false;
    }));
  for await (const isNew of imports) {
    if (isNew) added++;
    progress?.(++done);
  }
  return added;
}

/** Adds the facts of a snapshot's ledgers to the volume. @returns how many ledgers are new */
export function importLedgers(d: AdoptDeps, snapshot: Snapshot, progress?: Progress):
Promise<number> {
  return importLines(d, ledgerLines(snapshot), progress);
}

/**
 * `importLedgers` for the newest snapshot and for an unfinished base after it. Such a base can take
 * days, and is the only record of the copies that have replaced corrupt ones meanwhile.
 */
export async function importNewestLedgers(d: AdoptDeps, store: PartStore, newest: Snapshot,
  progress: Progress): Promise<number> {
  const later = ledgersAfter(store, newest.chain.head, (message) => { d.log.warn(message); });
  let added = await importLedgers(d, newest, progress);
  for await (const ledgers of later) added += await importLines(d, ledgers);
  return added;
}

/** Marks the copies that a target does not have with their size. @returns how many */
export async function markMissingCopies(d: AdoptDeps, targets: readonly Target[]):
Promise<number> {
  const since = nowMs(d.clock);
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
    for await (const ledger of mapLedgers(d.volume, readLedgerOf)) {
      if ((await unlisted(ledger)).length === 0) continue;
      const { id } = ledger;
      await using file = await d.volume.openPath(ledgerPath(id));
      if (file === null) continue;
      for (const copy of await unlisted(await readLedgerOf(file, id))) {
        // A running agent may have written the object since the listing.
        const size = (await target.stat(copy.key).catch(unlessMissing))?.size;
        if (size === storedOf(copy).size) continue;
        await file.setXattr(REPAIR, encodeJson({ since }));
        await file.setXattr(objectName('bad', copy), encodeJson({ since,
          reason: size === undefined ? 'not found on the target' : 'has the wrong size' }));
        marked++;
      }
    }
  }
  return marked;
}

/**
 * Enters all listed parts in the volume and starts a new chain after them. They expire like the
 * volume's own parts, `keep` after its first base.
 * @returns how many parts were not known
 */
export async function takeOver(d: AdoptDeps, store: PartStore): Promise<number> {
  await using files = await StateFiles.open(d.volume);
  const timeMs = store.parts.reduce((max, part) => Math.max(max, part.timeMs), 0);
  const entered = numberOfId(await files.lastEntered() ?? '0');
  const [first, newest] = [store.parts[0]?.number ?? 1, store.parts.at(-1)];
  const last = Math.max(entered, newest?.number ?? 0);
  // From here on the volume's own chain must not continue: the newest parts are not in it.
  await files.update((state) => ({
    ...NO_CHAIN, next: Math.max(state.next, last + 1), timeMs: Math.max(state.timeMs, timeMs),
    floor: state.next === 1 ? first : Math.min(state.floor, first),
  }));
  let added = 0;
  for (const part of store.parts) {
    const entry = await files.part(part.number)
      ?? { ids: [], timeMs: part.timeMs, confirmed: false };
    if (entry.ids.includes(part.id)) continue;
    await files.setPart(part.number, { ...entry, ids: [...entry.ids, part.id] });
    added++;
  }
  if (newest !== undefined && newest.number > entered) await files.setLastEntered(newest.id);
  await files.update(() => ({ rebuilding: null }));
  await d.volume.sync();
  return added;
}
