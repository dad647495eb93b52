/**
 * `scoutfs archive cancel`: withdraws requests of `stage --no-wait`. Root changes the files itself,
 * and the agent does it for any other user.
 */
import type { MountedVolume } from '../../archiver.js';
import { MESSAGE_INODES_MAX, cancelRequests, openVolumeAsUser } from '../../archiver.js';
import { errnoError } from '../../observe/errors.js';
import { counted } from '../../util/text.js';
import type { CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { callAgent } from './agent_call.js';
import { FileArguments } from './files.js';
import { userOption } from './queue.js';
import { archiveCommand, isRoot, withArchive } from './session.js';

async function* batchesOf(named: FileArguments, { root }: MountedVolume): AsyncGenerator<bigint[]> {
  for await (const files of named.batches(root.dev, MESSAGE_INODES_MAX)) {
    yield files.map(({ ino }) => ino);
  }
}

async function cancelAsUser(io: CommandIo, named: FileArguments, all: boolean): Promise<number> {
  await using volume = await openVolumeAsUser(named.volumePath);
  await using call = await callAgent(io, volume, { kind: 'cancel', all });
  if (!all) {
    for await (const inos of batchesOf(named, volume)) await call.send({ inos });
    await call.send({ inos: [] });
  }
  return Number((await call.json())['files']);
}

export const cancelCommand = archiveCommand({
  name: 'cancel',
  args: ['[PATH...]'],
  description: 'Withdraw your queued stage requests',
  options: [
    { long: 'all', description: 'Cancel the requests for all files of the volume' },
    { long: 'user', value: 'USER', description: 'Cancel the requests of this user (root)' },
    { long: 'all-users', description: 'Cancel the requests of every user (root)' },
  ],
  examples: [
    ['Cancel the stage of a directory', 'scoutfs archive cancel /mnt/archive/project'],
    ['Cancel all your requests', 'scoutfs archive cancel --all -p /mnt/archive'],
  ],
  run: async (args, io) => {
    const [all, isEveryone, user] = [args.flag('all'), args.flag('all-users'), userOption(args)];
    if (all === args.rest().length > 0) throw new UsageError('give either a PATH or --all');
    if (isEveryone && user !== undefined) throw new UsageError('give either --user or --all-users');
    if (!isRoot() && (isEveryone || (user !== undefined && user !== process.geteuid?.()))) {
      throw errnoError('EPERM', 'only root can cancel the requests of other users');
    }
    const named = new FileArguments(args, io, 'cancel');
    const files = !isRoot() ? await cancelAsUser(io, named, all)
      : await withArchive(args, io, (ctx, volume) => cancelRequests(ctx,
        isEveryone ? null : user ?? 0, all ? null : batchesOf(named, volume)),
      { path: named.volumePath });
    const hint = isRoot() && !isEveryone && user === undefined
      ? "; for other users' requests add --user or --all-users"
      : '; to end the wait of a process, kill it';
    io.out(`cancelled the requests for ${counted(files, 'file')}${files === 0 ? hint : ''}`);
    io.result({ files, ...named.result });
    return named.status;
  },
});
