/**
 * Walks a command's files with the caller's own privileges, and passes them on in batches of inode
 * numbers. For a user, each batch is one request to the agent.
 */
import type { BatchReply, MountedVolume, NamedFile, PendingBytes, UserRequest }
  from '../../archiver.js';
import { MESSAGE_INODES_MAX, NOT_OWNED, openVolumeAsUser } from '../../archiver.js';
import { forEachLimit } from '../../util/async.js';
import type { CommandIo } from '../command.js';
import { callAgent } from './agent_call.js';
import type { FileArguments } from './files.js';
import { amountText, withProgress } from './session.js';

/** Bounds memory. A further hard link only counts twice in the summary. */
const LINKED_FILES_MAX = 1_000_000;

export type SendBatch = (inos: bigint[]) => Promise<BatchReply>;

/** Has one name of each file. */
export async function* batchesOf(files: AsyncIterable<NamedFile>): AsyncGenerator<NamedFile[]> {
  const [linked, batch] = [new Set<bigint>(), new Map<bigint, NamedFile>()];
  for await (const file of files) {
    if (linked.has(file.ino)) continue;
    if (file.nlink > 1 && linked.size < LINKED_FILES_MAX) linked.add(file.ino);
    if (batch.set(file.ino, file).size < MESSAGE_INODES_MAX) continue;
    yield [...batch.values()];
    batch.clear();
  }
  if (batch.size > 0) yield [...batch.values()];
}

/** Walks the files once more, for the total of a progress line. @returns 0 without a terminal */
export async function progressTotal(io: CommandIo, named: FileArguments, volume: MountedVolume,
  pending: PendingBytes): Promise<number> {
  if (!process.stderr.isTTY) return 0;
  let [files, totalBytes] = [0, 0];
  await withProgress(io, (progress) => { progress.count('files found', files); }, async () => {
    for await (const batch of batchesOf(named.silently().files(volume.root.dev))) {
      await forEachLimit(batch, pending.parallel, async (file) => {
        // The command's own walk reports the error.
        const bytes = await pending.of(file).catch(() => 0);
        totalBytes += bytes;
        files++;
      });
    }
  });
  return totalBytes;
}

export function toAgent(io: CommandIo, volume: MountedVolume, request: UserRequest): SendBatch {
  return async (inos) => {
    await using call = await callAgent(io, volume, { ...request, inos });
    return await call.json() as unknown as BatchReply;
  };
}

/** Reports the files that fail, and ends at a refusal. @param done such as "pinned" */
export async function applyToFiles(io: CommandIo, named: FileArguments, volume: MountedVolume,
  done: string, send: SendBatch): Promise<{ files: number; bytes: number }> {
  const total = { files: 0, bytes: 0 };
  await withProgress(io, (progress) => { progress.print(`${done} ${amountText(total)}`); },
    async () => {
      for await (const batch of batchesOf(named.files(volume.root.dev))) {
        const { results, refusal } = await send(batch.map(({ ino }) => ino));
        for (const [i, { path, isDirectory }] of batch.entries()) {
          const { bytes, reason } = results[i] ?? {};
          // The user cannot create files there.
          if (isDirectory === true && reason === NOT_OWNED) continue;
          if (reason !== undefined) named.fail(path, `not ${done}: ${reason}`);
          if (bytes === undefined) continue;
          total.files++;
          total.bytes += bytes;
        }
        if (refusal === undefined) continue;
        const argument = named.paths[batch.at(-1)?.argument ?? 0] ?? '';
        named.fail(Buffer.from(argument), `not all files were ${done}: ${refusal}`);
        return;
      }
    });
  return total;
}

/** `applyToFiles` with a summary. @returns the exit status */
export async function runOnFiles(io: CommandIo, named: FileArguments, volume: MountedVolume,
  done: string, send: SendBatch): Promise<number> {
  const total = await applyToFiles(io, named, volume, done, send);
  io.out(`${done} ${amountText(total)}`);
  io.result({ ...total, ...named.result });
  return named.status;
}

export async function runInAgent(io: CommandIo, named: FileArguments, kind: string, done: string):
Promise<number> {
  await using volume = await openVolumeAsUser(named.volumePath);
  return await runOnFiles(io, named, volume, done, toAgent(io, volume, { kind }));
}
