/**
 * `scoutfs archive queue`: the processes and requests that wait for the archive, on all hosts. The
 * agent of this mount collects them. Without one, root's command does that itself.
 */
import { warningLog } from '../../admin/archive/effects.js';
import type { MountedVolume } from '../../archiver.js';
import { NO_AGENT, listQueue, openVolumeAsUser } from '../../archiver.js';
import { lookUpIds } from '../../env/os/id_names.js';
import { encodePath } from '../../env/os/path_bytes.js';
import type { QueueEntry, QueueListing, QueueQuery } from '../../observe/archive/queue.js';
import {
  QUEUE_LIMIT_MAX, processText, queuedPath, reasonText,
} from '../../observe/archive/queue.js';
import { asScoutfsError } from '../../observe/errors.js';
import { ageText, printable, tableLines } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { bytesJson, pathOf } from '../mounted.js';
import { parseInRange } from '../values.js';
import { callAgent } from './agent_call.js';
import { archiveCommand, isRoot, withArchive } from './session.js';

const LIMIT_DEFAULT = 100;
const UID_MAX = 2 ** 32 - 2;
const DETAILS_MAX = 5;

/** The uid of `--user`. @throws UsageError */
export function userOption(args: Args): number | undefined {
  const name = args.value('user');
  if (name === undefined) return undefined;
  if (/^\d+$/.test(name)) return parseInRange(name, 'uid', 0, UID_MAX);
  const [user] = lookUpIds('user', [name]);
  if (user !== undefined) return Number(user.id);
  throw new UsageError(`unknown user '${printable(name)}': give a user name or a uid`);
}

/** @throws NO_AGENT */
export async function askQueue(io: CommandIo, mount: Pick<MountedVolume, 'ident'>,
  query: QueueQuery): Promise<QueueListing> {
  await using call = await callAgent(io, mount, { ...query, kind: 'queue' });
  return await call.json() as unknown as QueueListing;
}

function entryJson(entry: QueueEntry, root: Buffer): object {
  const path = queuedPath(entry, root);
  const { kind, ino, reason, uid = null, pid = null, command = null, host = null, target = null,
    position = null, detail = null } = entry;
  return { kind, ino, ...path === null ? { path } : bytesJson('path', path), uid, host, pid,
    command, waited_ms: entry.waitedMs ?? null, reason, target, position,
    remaining_ms: entry.remainingMs ?? null, text: reasonText(entry), detail };
}

function tableOf(entries: readonly QueueEntry[], root: Buffer): string[] {
  const uids = [...new Set(entries.flatMap(({ uid }) => uid ?? []))].map(String);
  const names = new Map(lookUpIds('user', uids).map(({ id, name }) => [Number(id), name]));
  return tableLines([['WAITED', 'USER', 'HOST', 'PROCESS', 'KIND', 'STATE', 'PATH'],
    ...entries.map((e) => [e.waitedMs === undefined ? '?' : ageText(e.waitedMs),
      names.get(e.uid ?? -1) ?? String(e.uid ?? '?'), e.host ?? '-', processText(e), e.kind,
      reasonText(e), queuedPath(e, root)?.toString() ?? `(inode ${e.ino})`].map(printable))]);
}

export const queueCommand = archiveCommand({
  name: 'queue',
  args: [],
  description: 'List the processes and stage requests that wait for the archive, and why',
  options: [
    { long: 'user', value: 'USER', description: 'List only the entries of this user (root)' },
    { long: 'limit', value: 'COUNT',
      description: `Entries to list (default ${LIMIT_DEFAULT}, at most ${QUEUE_LIMIT_MAX})` },
  ],
  examples: [['See why a job is waiting', 'scoutfs archive queue -p /mnt/archive']],
  run: async (args, io) => {
    const query = { uid: userOption(args),
      limit: parseInRange(args.value('limit') ?? `${LIMIT_DEFAULT}`, 'limit', 1, QUEUE_LIMIT_MAX) };
    await using volume = await openVolumeAsUser(pathOf(args));
    const { entries, omitted, warnings } = await askQueue(io, volume, query).catch((e: unknown) => {
      if (!isRoot() || asScoutfsError(e).code !== NO_AGENT) throw e;
      return withArchive(args, io, (ctx) => listQueue(ctx, null, query));
    });
    const root = encodePath(volume.root.path);
    if (entries.length > 0) for (const line of tableOf(entries, root)) io.out(line);
    else if (warnings.length + omitted === 0) {
      io.out(`nothing${isRoot() ? '' : ' of yours'} is waiting on a mount with a running agent`);
    }
    if (omitted > 0) io.out(`and ${omitted} more; --limit lists up to ${QUEUE_LIMIT_MAX}`);
    const details = new Set(entries.flatMap(({ detail }) => detail ?? []));
    for (const detail of [...details].slice(0, DETAILS_MAX)) io.out(printable(detail));
    for (const warning of warnings) warningLog(io).warn(warning);
    io.result({ entries: entries.map((entry) => entryJson(entry, root)), omitted, warnings });
    return warnings.length === 0 ? 0 : 1;
  },
});
