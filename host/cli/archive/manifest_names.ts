/**
 * Finds the inodes of a manifest's names as open(2) would, but follows no final symlink.
 *
 * Invariants
 *   - a name counts only if its real path is in the volume, and below DIR if there is one. Absolute
 *     names and `..` would otherwise let another tree pass for DIR.
 *   - the time is linear in the number of names, whatever their order
 */
import * as fs from 'node:fs';
import { isAbsolute } from 'node:path';
import type { ManifestStep, MountedVolume, SourceResult } from '../../archiver.js';
import { MISSING, unreadable } from '../../archiver.js';
import { isBelow } from '../../env/os/mount_table.js';
import { decodePath, encodePath } from '../../env/os/path_bytes.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { forEachLimit } from '../../util/async.js';
import type { ManifestEntry } from './manifest_input.js';

const DIRECTORIES_PARALLEL = 8;
/** A lookup costs more than listing this many entries. */
const ENTRIES_PER_LOOKUP = 32;

const OUTSIDE_DIR: SourceResult =
  { outcome: 'missing', reason: 'it is outside the directory that is checked' };
const OUTSIDE_VOLUME: SourceResult = { outcome: 'missing', reason: 'it is not in the volume' };

type Found = bigint | SourceResult;

const nameAt = (path: Buffer): number => path.lastIndexOf('/') + 1;
const parentOf = ({ path }: ManifestEntry): string => decodePath(path.subarray(0, nameAt(path)));
const nameOf = ({ path }: ManifestEntry): string => decodePath(path.subarray(nameAt(path)));

function failureOf(e: unknown): SourceResult {
  const { errno } = asScoutfsError(e);
  if (errno === 'ENOENT' || errno === 'ENOTDIR') return MISSING;
  return unreadable(errnoError('EIO', `cannot look it up: ${strerror(errno)}`));
}

export class ManifestNames {
  /** @param realDir null stands for the working directory, which names may leave */
  constructor(private readonly volume: MountedVolume, private readonly realDir: string | null) {}

  /** In the order of the entries. */
  async find(entries: readonly ManifestEntry[]): Promise<ManifestStep[]> {
    const all = new Map<ManifestEntry, Found>();
    const directories = [...Map.groupBy(entries, parentOf)];
    await forEachLimit(directories, DIRECTORIES_PARALLEL, async ([parent, own]) => {
      const found = await this.findIn(parent, new Set(own.map(nameOf))).catch(failureOf);
      for (const entry of own) {
        all.set(entry, found instanceof Map ? found.get(nameOf(entry)) ?? MISSING : found);
      }
    });

    return entries.map((entry) => {
      const found = all.get(entry) as Found;
      if (typeof found === 'bigint') return { ...entry, ino: found };
      return { path: entry.path, ino: 0n, ...found };
    });
  }

  /** @returns the names that exist, or the result of all of them */
  private async findIn(parent: string, names: ReadonlySet<string>):
  Promise<Map<string, Found> | SourceResult> {
    const { realDir, volume } = this;
    const path = isAbsolute(parent) ? parent : `${realDir ?? '.'}/${parent}`;
    const real = await fs.promises.realpath(encodePath(path), 'buffer');
    if (realDir !== null && !isBelow(decodePath(real), realDir)) return OUTSIDE_DIR;
    const { dev, ino, size } = await fs.promises.stat(real, { bigint: true });
    if (dev !== volume.root.dev) return OUTSIDE_VOLUME;

    // The size of a directory is the sum of the lengths of its names.
    const found = new Map<string, Found>();
    if (names.size > 1 && size <= ENTRIES_PER_LOOKUP * [...names].join('').length) {
      await using dir = await volume.open(ino);
      for await (const entry of dir?.entries() ?? []) {
        const name = decodePath(entry.name);
        if (names.has(name)) found.set(name, entry.ino);
      }
    } else {
      for (const name of names) {
        found.set(name, await this.lookUp(ino, path, name).catch(failureOf));
      }
    }
    return found;
  }

  private async lookUp(dirIno: bigint, dirPath: string, name: string): Promise<Found> {
    const found = await this.volume.lookUp(dirIno, encodePath(name));
    if (found !== undefined) return found ?? MISSING;

    const { dev, ino } = await fs.promises.lstat(encodePath(dirPath + name), { bigint: true });
    return dev === this.volume.root.dev ? ino : OUTSIDE_VOLUME;
  }
}
