/**
 * Writes the files of this host, such as its configuration, keys and records.
 *
 * Invariants
 *   - a file gets its name only when it is complete, so readers see the old contents or the new
 *   - when a call returns, the file and its name survive a power failure, unless `isVolatile`
 *   - a failed call leaves no temporary file
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';

const PRIVATE_MODE = 0o600;

interface FileOptions {
  /** The umask does not apply. By default, only the owner has access. */
  mode?: number;
  /** Creates missing directories. */
  withParents?: boolean;
  /** Nothing is flushed, because the file has no meaning after a reboot. */
  isVolatile?: boolean;
  /**
   * The temporary file, in the same directory. The default suits one writer at a time: its next
   * attempt replaces what a killed one has left.
   */
  partial?: string;
}

/** For the run directory and the metrics file, which all users read. */
export const PUBLIC_VOLATILE: FileOptions = { mode: 0o644, isVolatile: true };

/** Flushes a file or a directory. */
export function syncPath(path: string): void {
  const fd = fs.openSync(path, 'r');
  try {
    fs.fsyncSync(fd);
  } finally {
    fs.closeSync(fd);
  }
}

/** As `mkdir -p`, but durably. */
function makeDirectories(dir: string): void {
  if (fs.existsSync(dir)) return;

  makeDirectories(dirname(dir));
  fs.mkdirSync(dir, { recursive: true });
  syncPath(dirname(dir));
}

/** A temporary file. Its disposal removes it, unless it has been renamed. */
class PartialFile implements Disposable {
  readonly path: string;

  constructor(private readonly target: string, private readonly options: FileOptions) {
    this.path = options.partial ?? `${target}.scoutfs-partial`;

    if (options.withParents === true) makeDirectories(dirname(target));
    removeFile(this.path);
  }

  write(contents: string | Uint8Array): void {
    const { mode = PRIVATE_MODE } = this.options;

    // The directory's owner, such as a metrics collector, can replace the name with a symlink.
    const fd = fs.openSync(this.path, 'wx', mode);
    try {
      fs.writeFileSync(fd, contents);
      // FAT, which can hold a recovery kit, refuses to change a mode.
      if (mode !== PRIVATE_MODE) fs.fchmodSync(fd, mode);
    } finally {
      fs.closeSync(fd);
    }
  }

  /** @param name `linkSync` fails if the target exists, and `renameSync` replaces it */
  publish(name: (from: string, to: string) => void): void {
    const isDurable = this.options.isVolatile !== true;

    if (isDurable) syncPath(this.path);
    name(this.path, this.target);
    removeFile(this.path);
    if (isDurable) syncPath(dirname(this.target));
  }

  [Symbol.dispose](): void {
    removeFile(this.path);
  }
}

export function replaceFile(path: string, contents: string | Uint8Array,
  options: FileOptions = {}): void {
  using partial = new PartialFile(path, options);
  partial.write(contents);
  partial.publish(fs.renameSync);
}

/** Also creates missing directories. @throws EEXIST */
export function createFile(path: string, contents: string | Uint8Array,
  options: FileOptions = {}): void {
  using partial = new PartialFile(path, { withParents: true, ...options });
  partial.write(contents);
  partial.publish(fs.linkSync);
}

/** As `createFile`. @param fill gets the path of the empty file */
export async function createFileWith(path: string, fill: (partial: string) => Promise<void>,
  options: FileOptions = {}): Promise<void> {
  using partial = new PartialFile(path, { withParents: true, ...options });
  partial.write('');
  await fill(partial.path);
  partial.publish(fs.linkSync);
}

/** Does nothing if the file does not exist. Unlike `rmSync`, it reports EROFS with its code. */
export function removeFile(path: string): void {
  try {
    fs.unlinkSync(path);
  } catch (e) {
    if ((e as NodeJS.ErrnoException).code === 'ENOENT') return;
    // A read-only file system fails with EROFS before it looks for the name.
    if (fs.lstatSync(path, { throwIfNoEntry: false }) !== undefined) throw e;
  }
}
