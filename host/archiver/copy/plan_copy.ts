/**
 * Decides which files of a page need a copy, and does the upkeep that their records need.
 *
 * Invariant: an edit is a function of a row, so it is also right for a row that is read later.
 */
import { errnoError } from '../../observe/errors.js';
import { lackingTargets } from '../state/ledger.js';
import type { RecordId } from '../state/record.js';
import { lackingReferences, recordFor, recordsIn, xattrsBeforeIn } from '../state/record.js';
import { UNVERIFIED, UNVERIFIED_TEXT, marksVersion } from '../state/unverified.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { FileView, LedgerCache, Ledgers, Protection } from '../store/inspect.js';
import { VIEW_PARTS, inspectRow, protectionIn } from '../store/inspect.js';
import { markNoData } from '../store/no_data.js';
import { requestRepair } from '../store/objects.js';
import type { XattrEdit } from '../volume/change_all.js';
import { editAll } from '../volume/change_all.js';
import type { Row } from '../volume/row.js';
import type { Item, Read } from '../volume/row_pages.js';
import type { Candidate } from './candidate.js';
import { candidateOf } from './candidate.js';
import { mayHaveTail } from './trim.js';

/**
 * obsolete     the file needs no copy any more, so the records of its earlier contents can go
 *              once it has rested: a file that is being overwritten is empty for a moment
 * unrecorded   it has offline data and no record of that
 */
export type Plan = Candidate | 'obsolete' | 'unrecorded' | null;

/** Gets the error of one file, which is never fatal. */
export type OnError = (ino: bigint, error: unknown) => Promise<void> | void;

/** A user's regular file. */
export interface Inspected<T = Item> {
  read: Read<T>;
  row: Row;
  view: FileView;
  /** Set by `planAll`. */
  plan: Plan;
}

type Edit = (row: Row) => XattrEdit | null;

interface Verdict extends Partial<Pick<Protection, 'lostIn' | 'lacking'>> {
  plan: Plan;
  edit?: Edit | undefined;
}

/** A repair of the volume can drop a reference. The file is then visited again. */
const addReferences: Edit = (row) => {
  const record = recordFor(recordsIn(row), row.stat);
  const set = record === null ? [] : lackingReferences([record], row.names('hidden'));
  return set.length === 0 ? null : { set };
};

const removeOutdatedMark: Edit = (row) =>
  (marksVersion(row.json(UNVERIFIED), row.stat.dataVersion) ? null : { remove: [UNVERIFIED] });

const removeBefore = (id: RecordId): Edit => (row) => {
  const remove = xattrsBeforeIn(row, id);
  return remove.length === 0 ? null : { remove };
};

/** fallocate raises the data version, but the record still describes the file's contents. */
function versionOfContents({ record, stat }: FileView): bigint {
  return record !== null && stat.size > 0 ? record.version : stat.dataVersion;
}

function planCopy(ctx: Context, { row, view }: Inspected, ledgers: Ledgers): Verdict {
  const { stat, record, records, placement } = view;
  const isOnline = stat.offlineBlocks === 0;
  const isCurrent = record?.version === stat.dataVersion;
  if (!isOnline) {
    if (record === null) return { plan: 'unrecorded' };
    if (lackingReferences([record], view.names).length > 0) {
      return { plan: null, edit: addReferences };
    }
  }

  if (placement.copies.length === 0 || stat.size === 0) {
    if (!isOnline) return { ...protectionIn(ctx, view, ledgers), plan: null, lacking: [] };
    return { plan: records.some((r) => r.version < versionOfContents(view)) ? 'obsolete' : null };
  }

  if (isCurrent || !isOnline) {
    const protection = protectionIn(ctx, view, ledgers);
    const { unusable, lacking } = protection;
    // Earlier records are left while a copy was lacking, or by an agent that was killed.
    const hasSurplus = lacking.length === 0 && isCurrent && records.length > 1;
    if (unusable === null) {
      return { plan: null, lacking, edit: hasSurplus ? removeBefore(record) : undefined };
    }
    if (!isOnline) return { plan: null, ...protection };
  }

  if (!Number.isSafeInteger(stat.size)) {
    throw errnoError('EFBIG', 'the file is larger than 8 PiB; truncate or split it');
  }
  if (view.isUnverified) throw errnoError('EUCLEAN', UNVERIFIED_TEXT);
  const plan = candidateOf(view);
  plan.hasTail = mayHaveTail(row);
  return { plan, edit: view.names.includes(UNVERIFIED) ? removeOutdatedMark : undefined };
}

/** The users' regular files among rows with `VIEW_PARTS`. */
export async function inspectAll<T>(ctx: Context, page: readonly Read<T>[], onError: OnError):
Promise<Inspected<T>[]> {
  const files: Inspected<T>[] = [];
  for (const read of page) {
    try {
      const { row } = read;
      const view = inspectRow(ctx, row);
      if (row !== null && view !== null) files.push({ read, row, view, plan: null });
    } catch (e) {
      await onError(read.ino, e);
    }
  }
  return files;
}

/** Marks the containers without data, and requests the copies that others lack, each once. */
class ContainerUpkeep {
  private readonly done = new Set<string>();

  constructor(private readonly ctx: Context, private readonly cache: LedgerCache) {}

  async apply({ lostIn, lacking = [] }: Verdict): Promise<void> {
    const { ctx, done } = this;
    if (lostIn !== undefined && !done.has(`${lostIn}`)) {
      await markNoData(ctx.volume, lostIn);
      done.add(`${lostIn}`);
    }

    for (const { ledger, targets } of lacking) {
      const key = `${ledger.id} ${targets.join()}`;
      const requested = ledger.repair ? lackingTargets(ctx.policy, ledger) : [];
      if (done.has(key) || targets.every((name) => requested.includes(name))) continue;
      await requestRepair(ctx, ledger.id, targets);
      this.cache.forget(ledger.id);
      done.add(key);
    }
  }
}

/** A file whose edit fails loses its plan. */
async function editFiles(ctx: Context, files: readonly { file: Inspected; edit: Edit }[],
  onError: OnError): Promise<void> {
  const edits = new Map(files.map((each) => [each.file.row.ino, each]));
  await editAll(ctx, files.map(({ file }) => file.read), {
    parts: { xattrs: VIEW_PARTS.xattrs },
    judge: (row) => edits.get(row.ino)?.edit(row) ?? null,
    onError: (item, e) => {
      const ino = typeof item === 'bigint' ? item : item.ino;
      const failed = edits.get(ino)?.file;
      if (failed !== undefined) failed.plan = null;
      return onError(ino, e);
    },
  });
}

/** Sets the `plan` of files. If their containers only lack a target, it requests that itself. */
export async function planAll(ctx: Context, files: readonly Inspected[], cache: LedgerCache,
  onError: OnError): Promise<void> {
  const ledgers = await cache.load(files.map(({ view }) => view));
  const upkeep = new ContainerUpkeep(ctx, cache);
  const edits: { file: Inspected; edit: Edit }[] = [];
  for (const file of files) {
    try {
      const verdict = planCopy(ctx, file, ledgers);
      const { plan, edit, lostIn, lacking = [] } = verdict;
      if (lostIn !== undefined || lacking.length > 0) await upkeep.apply(verdict);
      if (edit !== undefined) edits.push({ file, edit });
      file.plan = plan;
    } catch (e) {
      if (isFatal(e)) throw e;
      await onError(file.row.ino, e);
    }
  }
  await editFiles(ctx, edits, onError);
}

/** Removes the records of `obsolete` files. */
export function removeObsolete(ctx: Context, files: readonly Inspected[], onError: OnError):
Promise<void> {
  return editFiles(ctx, files.map((file) =>
    ({ file, edit: removeBefore({ version: versionOfContents(file.view), generation: 0 }) })),
  onError);
}
