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
import { pinnedFile, spaceOf } from '../quota/user_counts.js';
import type { Usage } from '../quota/user_usage.js';
import { despiteLease } from '../state/busy.js';
import type { FilePin } from '../state/file_pins.js';
import { PIN_REVOKED, pinName, readPin, writePin } from '../state/file_pins.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { InodeBatch, withOpen } from '../volume/inode_batch.js';
import { isStatePath } from '../volume/state_paths.js';
import type { DirEntry, Inode } from '../volume/volume.js';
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
        await this.each(pinned, (file) => despiteLease(() => file.removeXattr(pinName(uid))));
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
    await this.each(entries.map(({ ino }) => ino), async (file) => {
      const isDirectory = file.posix.type === 'directory';
      if ((!isDirectory && file.posix.type !== 'file') ||
        ![0, file.posix.uid].includes(uid)) return;
      const found = await pinnedFile(ctx, file, uid);
      const old = found?.holds === true ? found.pin : null;
      if (old !== null && (old.until ?? Infinity) >= (pin.until ?? Infinity)) return;
      const { bytes } = old ?? await spaceOf(file);
      if (old === null && !this.charge(file.ino, bytes)) {
        this.refused.add(file.ino);
        await file.setXattr(PIN_REVOKED, encodeJson({}), 'create');
        return;
      }
      await file.removeXattr(PIN_REVOKED);
      const inherited = old === null || old.inherited;
      await writePin(file, { ...pin, bytes, inherited, next: isDirectory ? 0n : undefined });
      pinned.push(file.ino);
      if (isDirectory) this.directories.push(file.ino);
    });
    return pinned;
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

  private async each(inos: bigint[], task: (file: Inode) => Promise<unknown>): Promise<void> {
    const inodes = new InodeBatch(this.ctx);
    await forEachLimit(inos, inodes.parallel, (ino) => {
      this.ctx.stop.check();
      return this.attempt(inodes.use(ino, task));
    });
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
