/**
 * Passes the pin of a directory on to the entries that were created or renamed in it. The pin has
 * the position of the first entry that is new, so the cost does not depend on the directory's size,
 * and a file that was unpinned stays unpinned.
 *
 * Invariants
 *   - the position advances only after the entries have their pins
 *   - `unpin` changes a directory before its files. If it has done so during a batch, the batch is
 *     undone here, and otherwise `unpin` finds the new pins.
 */
import { encodeJson } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit, inBatches } from '../../util/async.js';
import { USAGE_ROWS, pinnedIn, spaceIn, usageRowOf } from '../quota/user_counts.js';
import type { Usage } from '../quota/user_usage.js';
import { despiteLease } from '../state/busy.js';
import type { FilePin } from '../state/file_pins.js';
import { PIN_REVOKED, applyPinEdit, pinEdit, pinName, readPin, writePin }
  from '../state/file_pins.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { XattrEdit } from '../volume/change_all.js';
import { editInBatches } from '../volume/change_all.js';
import type { Row } from '../volume/row.js';
import { withOpen } from '../volume/row_pages.js';
import { isStatePath } from '../volume/state_paths.js';
import type { DirEntry, Inode, PosixStat } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';

/** For each user and review, in units of `tuning.batchFiles`. The next review continues. */
const BATCHES_MAX = 10;

export type PinAmount = Pick<Usage, 'files' | 'bytes'>;

/** Serves one user in one review. */
export class Inheritance {
  readonly added: PinAmount = { files: 0, bytes: 0 };
  /** Inodes that did not fit. */
  readonly refused = new Set<bigint>();
  failed = 0;
  /** A task can be repeated, and a file can have several new names. */
  private readonly charged = new Set<bigint>();
  private entriesLeft: number;

  /** @param directories the user's pinned ones; new ones are appended */
  constructor(private readonly ctx: Context, private readonly uid: number,
    private readonly directories: bigint[], private readonly room: PinAmount) {
    this.entriesLeft = BATCHES_MAX * ctx.tuning.batchFiles;
  }

  async run(): Promise<void> {
    const { ctx } = this;
    for (const ino of this.directories) {
      ctx.stop.check();
      if (this.entriesLeft <= 0) return;
      await this.attempt(withOpen(ctx.volume, ino, (dir) => this.ofDirectory(dir)));
    }
  }

  private async ofDirectory(dir: Inode): Promise<void> {
    const { ctx, uid } = this;
    let pin = await readPin(dir, uid);
    if (pin?.next === undefined) return;
    for await (const entries of inBatches(dir.entries(pin.next), ctx.tuning.batchFiles)) {
      const pinned = await this.ofEntries(pin,
        entries.filter(({ name }) => dir.ino !== ROOT_INO || !isStatePath(name)));
      // The user may have renewed or removed the pin.
      pin = await readPin(dir, uid);
      if (pin === null || !await writePin(dir, { ...pin, next: entries.at(-1)?.next }, 'replace')) {
        await forEachLimit(pinned, ctx.tuning.fileParallel, (ino) => this.onOpen(ino,
          (file) => despiteLease(() => file.removeXattr(pinName(uid)))));
        return;
      }
      this.entriesLeft -= entries.length;
      if (this.entriesLeft <= 0) return;
    }
  }

  /** @returns the inodes that have received the pin */
  private async ofEntries(pin: FilePin, entries: readonly DirEntry[]): Promise<bigint[]> {
    const { ctx, uid } = this;
    const pinned: bigint[] = [];
    const noteEdited = ({ ino, posix }: Row | Inode, edit: XattrEdit): void => {
      if (edit.set?.[0]?.name !== pinName(uid)) return;
      pinned.push(ino);
      if (posix.type === 'directory') this.directories.push(ino);
    };

    await editInBatches(ctx, ctx.stop, entries, {
      options: USAGE_ROWS,
      judge: (row) => {
        const edit = this.applies(row.posix) ? this.judge(row, pin) : null;
        return edit && { edit, onBatched: () => { noteEdited(row, edit); } };
      },
      single: (ino) => this.onOpen(ino, async (file) => {
        const edit = this.applies(file.posix) && this.judge(await usageRowOf(file, uid), pin);
        if (edit && await applyPinEdit(file, edit)) noteEdited(file, edit);
      }),
    });
    return pinned;
  }

  private applies({ type, uid }: PosixStat): boolean {
    return (type === 'file' || type === 'directory') && [0, uid].includes(this.uid);
  }

  /** It can run twice for an inode. @returns null if there is nothing to change */
  private judge(row: Row, pin: FilePin): XattrEdit | null {
    const found = pinnedIn(this.ctx, row, this.uid);
    const old = found?.holds === true ? found.pin : null;
    if (old !== null && (old.until ?? Infinity) >= (pin.until ?? Infinity)) return null;

    const { bytes } = old ?? spaceIn(row);
    if (old === null && !this.charge(row.ino, bytes)) {
      this.refused.add(row.ino);
      const set = [{ name: PIN_REVOKED, value: encodeJson({}), create: true }];
      return row.xattrs.has(PIN_REVOKED) ? null : { set };
    }

    const inherited = old === null || old.inherited;
    const next = row.posix.type === 'directory' ? 0n : undefined;
    return pinEdit(row, { ...pin, bytes, inherited, next });
  }

  private charge(ino: bigint, bytes: number): boolean {
    const { added, charged, room } = this;
    if (charged.has(ino)) return true;
    if (added.files >= room.files || added.bytes + bytes > room.bytes) return false;
    charged.add(ino);
    added.files++;
    added.bytes += bytes;
    return true;
  }

  private onOpen(ino: bigint, task: (file: Inode) => Promise<unknown>): Promise<void> {
    this.ctx.stop.check();
    return this.attempt(withOpen(this.ctx.volume, ino, task));
  }

  /** A full metadata device affects all files, so the next review repeats the batch. */
  private async attempt(work: Promise<unknown>): Promise<void> {
    await work.catch((e: unknown) => {
      const { errno } = asScoutfsError(e);
      if (isFatal(e) || errno === 'ENOSPC') throw e;
      if (errno !== 'ESTALE' && errno !== 'ENOENT') this.failed++;
    });
  }
}
