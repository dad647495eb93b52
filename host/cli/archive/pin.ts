/**
 * `scoutfs archive pin`, `unpin` and `pins`. Root changes the files itself, and the agent does that
 * for any other user.
 */
import type { MountedVolume, PinOptions, PinUsage } from '../../archiver.js';
import {
  MESSAGE_INODES_MAX, PIN_MS_MAX, UserFiles, allPinUsage, allPinnedFiles, openVolumeAsUser,
  parseDuration,
} from '../../archiver.js';
import { timeText } from '../../env/clock.js';
import { lookUpIds } from '../../env/os/id_names.js';
import { encodePath, pathText } from '../../env/os/path_bytes.js';
import { errnoError } from '../../observe/errors.js';
import { inBatches } from '../../util/async.js';
import { bytesText, counted, printable, tableLines } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { snakeCase } from '../json_keys.js';
import { bytesJson, pathOf, printAll } from '../mounted.js';
import { callAgent } from './agent_call.js';
import type { SendBatch } from './file_batches.js';
import { applyToFiles, batchesOf, runInAgent, runOnFiles, toAgent } from './file_batches.js';
import { FileArguments } from './files.js';
import { amountText, archiveCommand, isRoot, withArchive, withProgress } from './session.js';

const ROOT = { uid: 0, gid: 0, groups: [0] };

export function untilText(untilMs: number | null): string {
  return untilMs === null ? '' : ` until ${timeText({ sec: untilMs / 1000, nsec: 0 })} UTC`;
}

function durationOf(args: Args): number | null {
  const text = args.value('for');
  if (text === undefined) return null;
  const ms = parseDuration(text) ?? 0;
  if (ms > 0 && ms <= PIN_MS_MAX) return ms;
  throw new UsageError(
    `--for needs a duration of up to 100 years, such as 12h or 30d, not '${printable(text)}'`);
}

/** With `planned`, a batch is only checked against the limits. */
type PinSender = (planned?: PinOptions['planned']) => SendBatch;

/** The first walk checks the limits, so that a tree that is too large is not pinned in part. */
async function checkAndPinDirectories(io: CommandIo, named: FileArguments, volume: MountedVolume,
  sender: PinSender): Promise<void> {
  let planned = { files: 0, bytes: 0, requests: 0 };
  const directories: bigint[] = [];
  await withProgress(io, (progress) => { progress.print(`checked ${amountText(planned)}`); },
    async () => {
      for await (const batch of batchesOf(named.silently().files(volume.root.dev))) {
        const reply = await sender(planned)(batch.map(({ ino }) => ino));
        if (reply.planned === undefined) {
          throw errnoError('EDQUOT', `nothing was pinned: ${reply.refusal ?? ''}`);
        }
        ({ planned } = reply);
        for (const { ino, isDirectory } of batch) if (isDirectory === true) directories.push(ino);
      }
      // A file that the second walk misses then inherits its pin. That walk reports the failures.
      for await (const inos of inBatches(directories, MESSAGE_INODES_MAX)) await sender()(inos);
    });
}

async function pinAll(io: CommandIo, named: FileArguments, volume: MountedVolume,
  sender: PinSender): Promise<number> {
  await checkAndPinDirectories(io, named, volume, sender);

  const offline = { files: 0, bytes: 0 };
  let untilMs = null as number | null;
  let accepted = 0;
  const total = await applyToFiles(io, named, volume, 'pinned', async (inos) => {
    const reply = await sender()(inos);
    untilMs ??= reply.until ?? null;
    for (const { offlineBytes = 0, reason } of reply.results) {
      if (reason === undefined) accepted++;
      if (offlineBytes > 0) offline.files++;
      offline.bytes += offlineBytes;
    }
    return reply;
  });

  // Other users' directories are skipped without a message, so nothing may have happened.
  if (accepted === 0 && named.failed === 0) {
    for (const path of named.paths) {
      named.fail(encodePath(path), 'not pinned: you have no files there, and cannot create any');
    }
  }

  let line = `pinned ${amountText(total)}`;
  if (accepted > 0) line += untilText(untilMs);
  if (accepted > 0 && total.files === 0) line += '; new files will inherit the pin';
  if (offline.files > 0) line += `; queued for staging: ${amountText(offline)}`;
  io.out(line);
  io.result({ ...total, until_ms: untilMs, offline_files: offline.files,
    offline_bytes: offline.bytes, ...named.result });
  return named.status;
}

export const pinCommand = archiveCommand({
  name: 'pin',
  args: ['PATH...'],
  description: 'Keep files online, including new ones in a directory, and stage the released ones',
  options: [{ long: 'for', value: 'DURATION', description: 'Let the pins expire, as with 30d' }],
  examples: [['Keep a project online for a month',
    'scoutfs archive pin --for 30d /mnt/archive/project']],
  run: async (args, io) => {
    const [named, forMs] = [new FileArguments(args, io, 'pin', true), durationOf(args)];
    if (isRoot()) {
      return withArchive(args, io, (ctx, volume) => pinAll(io, named, volume, (planned) => (inos) =>
        new UserFiles(ctx, ROOT, ctx.stop, inos).pin({ forMs, planned })),
      { path: named.volumePath });
    }
    await using volume = await openVolumeAsUser(named.volumePath);
    return await pinAll(io, named, volume,
      (planned) => toAgent(io, volume, { kind: 'pin', forMs, planned }));
  },
});

export const unpinCommand = archiveCommand({
  name: 'unpin',
  args: ['PATH...'],
  description: "Remove your pins, or as root everyone's, so that files can be released",
  examples: [['Unpin a finished project', 'scoutfs archive unpin /mnt/archive/project']],
  run: (args, io) => {
    const named = new FileArguments(args, io, 'unpin', true);
    if (!isRoot()) return runInAgent(io, named, 'unpin', 'unpinned');
    return withArchive(args, io, (ctx, volume) => runOnFiles(io, named, volume, 'unpinned',
      (inos) => new UserFiles(ctx, ROOT, ctx.stop, inos).unpin()), { path: named.volumePath });
  },
});

function listPinned(args: Args, io: CommandIo): Promise<void> {
  if (!isRoot()) {
    throw errnoError('EPERM', "--files needs root: run 'scoutfs archive ls --pinned PATH'");
  }
  return withArchive(args, io, (ctx, { root }) => {
    const absolute = (path: Buffer): Buffer => Buffer.concat([encodePath(`${root.path}/`), path]);
    return printAll(io, allPinnedFiles(ctx),
      ({ bytes, path, pin }) => `${bytesText(bytes).padStart(10)}  ${pathText(absolute(path))
      }  (uid ${pin.uid}${untilText(pin.until)})`,
      ({ bytes, ino, path, pin }) =>
        ({ ...bytesJson('path', absolute(path)), ino, bytes, uid: pin.uid, until_ms: pin.until }));
  });
}

async function ownUsage(args: Args, io: CommandIo): Promise<PinUsage> {
  await using volume = await openVolumeAsUser(pathOf(args));
  await using call = await callAgent(io, volume, { kind: 'pins' });
  return await call.json() as unknown as PinUsage;
}

export const pinsCommand = archiveCommand({
  name: 'pins',
  args: [],
  description: 'Show how much you have pinned and your limits, or as root those of all users',
  options: [{ long: 'files', description: 'List every pinned file of the volume (root)' }],
  examples: [['Compare your pins with your limit', 'scoutfs archive pins -p /mnt/archive']],
  json: 'lines',
  run: async (args, io) => {
    if (args.flag('files')) return listPinned(args, io).then(() => 0);
    const users = isRoot() ? await withArchive(args, io, allPinUsage) : [await ownUsage(args, io)];
    const names = new Map(lookUpIds('user', users.map(({ uid }) => String(uid)))
      .map(({ id, name }) => [Number(id), printable(name)]));
    const rows = users.map(({ uid, bytes, bytesLimit, files, filesLimit }) => [
      names.get(uid) ?? String(uid), `${bytesText(bytes)} of ${bytesText(bytesLimit)}`,
      filesLimit === null ? counted(files, 'file') : `${files} of ${counted(filesLimit, 'file')}`]);
    io.out(rows.length === 0 ? 'no file is pinned' : tableLines(rows).join('\n'));
    if (users.length > 0) io.results(users.map((user) => snakeCase(user) as object));
    return 0;
  },
});
