/**
 * `scoutfs archive resolve PATH... --keep disk|copy`: ends conflicts between the bytes on disk and
 * an archived copy of the same version. `--to FILE` saves the kept copy for a comparison instead,
 * or after the resolution, to undo it.
 */
import * as fs from 'node:fs/promises';
import {
  FileCommands, UNVERIFIED, currentMismatches, formerKeptRecord, isFatal, keptRecord, readConflict,
  recheckMismatch, restoreAccess,
} from '../../archiver.js';
import type { Context, NamedFile, Side } from '../../archiver.js';
import { encodePath, pathText } from '../../env/os/path_bytes.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { counted, printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { FileArguments } from './files.js';
import { hostOf } from './host.js';
import { archiveCommand, messageOf, withArchive } from './session.js';

/** The new file is private, and is removed unless all of it was checked. */
async function saveKept(ctx: Context, commands: FileCommands, { ino }: NamedFile, to: string):
Promise<void> {
  await using file = await ctx.volume.open(ino);
  if (file === null) throw errnoError('ENOENT', 'it was deleted');
  const isOpen = await hasConflict(ctx, ino);
  const record = await (isOpen ? keptRecord : formerKeptRecord)(ctx, file);
  const out = await fs.open(encodePath(to), 'wx', 0o600).catch((e: unknown) => {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `cannot create '${printable(to)}': ${strerrorNr(errno)}`);
  });
  try {
    await commands.readArchived(record, async (bytes, offset) => {
      for (let at = 0; at < bytes.length;) {
        at += (await out.write(bytes, at, bytes.length - at, offset + at)).bytesWritten;
      }
    });
    await out.truncate(record.size);
    await out.sync();
  } catch (e) {
    await fs.unlink(encodePath(to));
    throw e;
  } finally {
    await out.close();
  }
}

const EARLIER_TEXT =
  "; an earlier conflict remains: save that copy with '--to FILE', then use '--keep disk'";

const REFUSED_TEXT = 'it matches its copy again, but the mount has yet to confirm that; '
  + 'stage it if it is partly offline, and run the command again in a minute';

function sideOf(args: Args): Side | null {
  const [keep, to] = [args.value('keep'), args.value('to')];
  if (to !== undefined && keep === undefined && args.rest().length === 1) return null;
  if (to === undefined && (keep === 'disk' || keep === 'copy')) return keep;
  throw new UsageError("give '--keep disk', '--keep copy', or one file and '--to FILE'");
}

async function hasConflict(ctx: Context, ino: bigint): Promise<boolean> {
  await using file = await ctx.volume.open(ino);
  return file !== null &&
    (await readConflict(file) !== null || await file.getXattr(UNVERIFIED) !== null);
}

function run(args: Args, io: CommandIo): Promise<number> {
  const [side, to = ''] = [sideOf(args), args.value('to')];
  const named = new FileArguments(args, io, 'resolve');
  return withArchive(args, io, async (ctx, volume) => {
    let [files, found] = [0, 0];
    await using root = await hostOf(volume, io).openRoot();
    // Corruption that no reader has met is left to `verify`, so that a wildcard cannot accept it.
    const unmarked = new Map((await currentMismatches(volume))
      .filter(({ isMarked }) => !isMarked).map((entry) => [BigInt(entry.ino), entry]));
    await FileCommands.run(ctx, async (commands) => {
      for await (const file of named.files(volume.root.dev)) {
        try {
          const entry = unmarked.get(file.ino);
          const verdict = unmarked.delete(file.ino) ? await commands.verifyOnline(file.ino) : null;
          if (verdict?.outcome === 'failed') throw errnoError('EIO', verdict.reason);
          if (side !== null && entry !== undefined && verdict?.outcome === 'good') {
            found++;
            if (!await recheckMismatch(volume, entry)) throw errnoError('EAGAIN', REFUSED_TEXT);
            files++;
            io.out(`${pathText(file.path)}: matches its copy again; check the data device`);
            continue;
          }

          // A resolved conflict takes a search of the catalogue, so its file has to be named.
          const isNamedToSave = side === null && file.path.equals(encodePath(named.paths[0] ?? ''));
          if (!isNamedToSave && !await hasConflict(ctx, file.ino)) continue;
          found++;
          if (side === null) await saveKept(ctx, commands, file, to);
          if (side === 'disk') await restoreAccess(root, ctx.volume, file.ino);
          const isEnded = side === null || await commands.resolve(file.ino, side);
          files++;
          io.out(`${pathText(file.path)}: ${side === null ? `saved its copy as ${printable(to)}`
            : side === 'disk' ? 'kept the contents on disk' : 'has the contents of its copy'}${
            isEnded ? '' : EARLIER_TEXT}`);
        } catch (e) {
          if (isFatal(e)) throw e;
          named.fail(file.path, messageOf(e));
        }
      }
    });
    if (found + named.failed === 0) {
      throw errnoError('ENOENT', "none of these files has a conflict; 'scoutfs archive status' "
        + "lists those that have, and 'scoutfs archive verify --online PATH' finds new ones");
    }
    if (side !== null) io.out(`resolved ${counted(files, 'conflict')}`);
    io.result({ files, kept: side, ...named.result });
    return named.status;
  }, { path: named.volumePath });
}

export const resolveCommand = archiveCommand({
  name: 'resolve',
  args: ['PATH...'],
  description: 'Decide between the contents on disk and an archived copy that differs from them',
  options: [
    { long: 'keep', value: 'SIDE',
      description: 'disk: accept the contents on disk; copy: replace them with the earlier copy' },
    { long: 'to', value: 'FILE',
      description: 'Decide nothing: write the earlier copy to a new file, also after --keep' },
  ],
  examples: [
    ['Save the archived copy, to compare it',
      'scoutfs archive resolve --to /root/report.copy /mnt/archive/project/report.txt'],
    ['Keep the contents on disk',
      'scoutfs archive resolve --keep disk /mnt/archive/project/report.txt'],
  ],
  run,
});
