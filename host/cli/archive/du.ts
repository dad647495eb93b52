/**
 * `scoutfs archive du [PATH...]`: the online, offline and uncopied bytes below each path. It needs
 * no privileges and no archive, and never stages anything.
 *
 * Sizes are allocated blocks, as in du(1), which cannot tell online blocks from offline ones. Each
 * line counts a file with several names once, and so does the total.
 */
import { realpathSync } from 'node:fs';
import {
  BLOCK_BYTES, DEFAULT_TUNING, isFatal, mapRows, openVolumeAsUser,
} from '../../archiver.js';
import type { NamedFile, Read } from '../../archiver.js';
import { encodePath, pathText } from '../../env/os/path_bytes.js';
import { asScoutfsError } from '../../observe/errors.js';
import { bytesText, tableLines } from '../../util/text.js';
import { bytesJson } from '../mounted.js';
import { FileArguments } from './files.js';
import { readAsUser, userViewIn } from './ls.js';
import { archiveCommand, isRoot, messageOf } from './session.js';

interface Usage {
  onlineBytes: number;
  offlineBytes: number;
  /** The online bytes of files whose current contents have no copy. */
  uncopiedBytes: number;
}

class Sum {
  private files = 0;
  private readonly usage: Usage = { onlineBytes: 0, offlineBytes: 0, uncopiedBytes: 0 };
  private readonly seen = new Set<bigint>();

  /** @param mayRepeat whether the file can be found again; only those are remembered */
  add(ino: bigint, usage: Usage, mayRepeat: boolean): void {
    if (this.seen.has(ino)) return;
    if (mayRepeat) this.seen.add(ino);
    this.files++;
    this.usage.onlineBytes += usage.onlineBytes;
    this.usage.offlineBytes += usage.offlineBytes;
    this.usage.uncopiedBytes += usage.uncopiedBytes;
  }

  get cells(): string[] {
    const { onlineBytes, offlineBytes, uncopiedBytes } = this.usage;
    return [...[onlineBytes, offlineBytes, uncopiedBytes].map((bytes) => bytesText(bytes)),
      String(this.files)];
  }

  get json(): object {
    const { files, usage } = this;
    return { files, online_bytes: usage.onlineBytes, offline_bytes: usage.offlineBytes,
      uncopied_bytes: usage.uncopiedBytes };
  }
}

async function usageOf(read: Read<NamedFile>): Promise<Usage> {
  // Batch calls need root. Other users open the path, which checks their permissions.
  const row = isRoot() && !read.needsOpen ? read.row : null;
  const { stat, record } = row === null ? await readAsUser(read.item.path) : userViewIn(row);
  const onlineBytes = stat.onlineBlocks * BLOCK_BYTES;
  return { onlineBytes, offlineBytes: stat.offlineBlocks * BLOCK_BYTES,
    uncopiedBytes: record === null ? onlineBytes : 0 };
}

/** For each path, whether it is, contains or lies below another one. */
function overlapping(paths: readonly Buffer[]): boolean[] {
  const real = paths.map((path) => {
    try {
      return `${realpathSync.native(path, 'latin1').replace(/\/$/, '')}/`;
    } catch {
      // The walk reports it.
      return null;
    }
  });
  return real.map((a, i) => real.some((b, j) =>
    i !== j && a !== null && b !== null && (a.startsWith(b) || b.startsWith(a))));
}

export const duCommand = archiveCommand({
  name: 'du',
  args: ['[PATH...]'],
  description: 'Sum the online, offline and uncopied bytes of the files below each path',
  examples: [
    ['See how much of a project is online', 'scoutfs archive du /mnt/archive/project'],
  ],
  run: async (args, io) => {
    const named = new FileArguments(args, io, 'du');
    await using volume = await openVolumeAsUser(named.volumePath);
    const rows = named.paths.map((path) => ({ path: encodePath(path), sum: new Sum() }));
    const overlaps = overlapping(rows.map(({ path }) => path));
    const total = new Sum();
    const d = { volume, tuning: DEFAULT_TUNING };
    const found = mapRows(d, named.pages(volume.root.dev), { batchOnly: true }, async (read) => ({
      file: read.item, usage: await usageOf(read).catch((e: unknown) => {
        if (isFatal(e)) throw e;
        if (asScoutfsError(e).errno !== 'ENOENT') named.fail(read.item.path, messageOf(e));
        return null;
      }),
    }));
    for await (const { file: { ino, nlink, argument }, usage } of found) {
      if (usage === null) continue;
      rows[argument]?.sum.add(ino, usage, nlink > 1);
      total.add(ino, usage, nlink > 1 || overlaps[argument] === true);
    }
    for (const line of tableLines([
      ['ONLINE', 'OFFLINE', 'UNCOPIED', 'FILES', 'PATH'],
      ...rows.map(({ path, sum }) => [...sum.cells, pathText(path)]),
      ...rows.length > 1 ? [[...total.cells, 'total']] : [],
    ])) io.out(line);
    io.result({ ...total.json, ...named.result,
      paths: rows.map(({ path, sum }) => ({ ...bytesJson('path', path), ...sum.json })) });
    return named.status;
  },
});
