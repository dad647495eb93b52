/**
 * The process in which an agent runs a user's `restore`, `versions`, `diff` or history listing
 * (`archiver/commands/user_history.ts`). It runs root's code for these commands, with the user's
 * access filter, and with `history_client.ts` as its terminal and its destination.
 *
 * Invariants
 *   - it only reads the volume and the targets; everything that the client sends is untrusted
 *   - the user sees no error that is not marked as public, and no count that includes hidden files
 */
import { dirname } from 'node:path';
import { storedPolicy } from '../../admin/operations/restore.js';
import type { Call, RecoveryEffects, ServedTree, Source } from '../../archiver.js';
import {
  CurrentPermissions, Directory, Frames, REQUEST_BYTES_MAX, Recovery, State, UserAccess,
  UserRedaction, caller, expect, maySearch, openMountedVolume, readKnownParts, remoteFileSystem,
} from '../../archiver.js';
import type { Env } from '../../env/env.js';
import type { Peer } from '../../env/os/agent_socket.js';
import { nameThisProcessAgent } from '../../env/os/archive_agents.js';
import { pipesToAgent, preferForOomKill } from '../../env/os/history_worker.js';
import { mountEntryOf } from '../../env/os/mount_root.js';
import { decodePath, encodePath, escapePath } from '../../env/os/path_bytes.js';
import { Submounts } from '../../env/os/submounts.js';
import { freeScratchBytes, limitedScratch, realScratch } from '../../env/scratch.js';
import { encodeJson } from '../../observe/archive/stored.js';
import { asScoutfsError, assert, publicError } from '../../observe/errors.js';
import { counted } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { printDiff, printHistory } from './browse.js';
import type { HistoryCommand, HistoryRequest, Terminal } from './history_client.js';
import { USER_OPTIONS, USER_PATHS_MAX } from './history_client.js';
import { recoveryEffects } from './recovery.js';
import { restoreAndPrint } from './restore.js';
import { namesIn } from './sources.js';
import { printVersions } from './versions.js';

type Command = (...args: [...Parameters<typeof printVersions>,
  onRestored: Parameters<typeof restoreAndPrint>[5]]) => Promise<number>;

const COMMANDS = new Map<HistoryCommand, Command>([
  ['restore', restoreAndPrint], ['versions', printVersions], ['ls', printHistory],
  ['diff', printDiff],
]);
const PROGRESS_MS = 200;
const LOGGED_LINES_MAX = 10;
const LOGGED_PATHS_MAX = 10;
const LOGGED_CHARS_MAX = 500;
const PATH_BYTES_MAX = 64 << 20;
/** A name that is too long for a file still gets its own message. */
const NAME_BYTES_MAX = 4096;
/** Of the space that is free at that moment, so that all workers together cannot fill it. */
const SCRATCH_FRACTION = 1 / 16;

const REQUEST = expect.object<HistoryRequest>({
  options: expect.list(
    expect.object({ name: expect.oneOf(...USER_OPTIONS), value: expect.string })),
  words: expect.list(expect.string), atMs: expect.orNull(expect.number), json: expect.boolean,
  mountPath: expect.string, mountRoot: expect.string, mountIno: expect.bigint,
});
const NAMES = expect.list(expect.bytes(NAME_BYTES_MAX));
const SOURCES = expect.list(expect.object<Required<Source>>({ shown: expect.string,
  existing: expect.number, names: NAMES,
  literal: (value) => (value == null ? null : NAMES(value)),
  symlinkDepth: (value) => (value == null ? null : expect.number(value)) }));

interface Job {
  peer: Peer;
  /** The one that the agent has admitted; it can be invalid. */
  command: HistoryCommand;
  /** Of the agent's mount. */
  path: string;
  ident: string;
}

type Client = Call<Terminal & ServedTree>;

const ignore = (): void => undefined;

function argsOf({ options, words }: HistoryRequest): Args {
  const given = new Map(options.map(({ name, value }) => [name, value]));
  return {
    positional: (i) => words[i] ?? '', optional: (i) => words[i], rest: () => words,
    flag: (name) => given.has(name), value: (name) => given.get(name),
    values: (name) => [given.get(name) ?? []].flat(),
  };
}

function ioOf(env: Env, client: Client, json: boolean): CommandIo {
  return {
    env, json, columns: 0, style: (_, text) => text,
    out: (line) => { client('out', line).catch(ignore); },
    err: (line) => { client('err', line).catch(ignore); },
    write: (text) => { client('print', text).catch(ignore); },
    result: (value) => { if (json) client('results', [value]).catch(ignore); },
    results: (values) => { client('results', values).catch(ignore); },
  };
}

/**
 * The directory of the volume that the user's mount shows. It only prefixes the user's paths, so
 * access is still checked from the volume's root.
 */
function subtreeOf({ mountRoot }: HistoryRequest, job: Job): Buffer[] {
  return namesIn(mountRoot).slice(namesIn(mountEntryOf(job.path).root).length)
    .map(expect.bytes(NAME_BYTES_MAX));
}

async function sourcesOf(client: Client, subtree: readonly Buffer[]): Promise<Source[]> {
  const sources: Source[] = [];
  let bytes = 0;
  for (let some; (some = SOURCES(await client('sources', sources.length))).length > 0;) {
    for (const { shown, names, existing, literal, symlinkDepth } of some) {
      const source = { shown, names: [...subtree, ...names], existing: subtree.length + existing,
        literal: literal && [...subtree, ...literal],
        symlinkDepth: symlinkDepth && subtree.length + symlinkDepth };
      bytes += [...source.names, ...source.literal ?? []]
        .reduce((sum, name) => sum + name.length + 1, shown.length);
      if (sources.length >= USER_PATHS_MAX || bytes > PATH_BYTES_MAX) {
        throw publicError('E2BIG', 'the list of paths is too large; split it');
      }
      sources.push(source);
    }
  }
  return sources;
}

/** The agent's socket is open to users who cannot reach its mount. */
async function checkMountPoint({ peer, path }: Job): Promise<void> {
  for (let at = path; at !== dirname(at); at = dirname(at)) {
    await using above = await Directory.open(encodePath(dirname(at)));
    if (await maySearch(peer, above.file)) continue;
    throw publicError('EACCES', "you have no access to the archive agent's mount point; ask root");
  }
}

function effectsFor(io: CommandIo, client: Client): RecoveryEffects {
  const { clock } = io.env;
  const scratch = limitedScratch(realScratch,
    async () => await freeScratchBytes() * SCRATCH_FRACTION,
    publicError('ENOSPC', 'the request needs too much temporary space; name a smaller directory, '
      + 'or ask root'));
  const shownMs = { names: -Infinity, bytes: -Infinity };
  const isDue = (unit: keyof typeof shownMs): boolean => {
    if (clock.monotonicMs() < shownMs[unit] + PROGRESS_MS) return false;
    shownMs[unit] = clock.monotonicMs();
    return true;
  };
  // Only these two steps come after the access filter.
  return { ...recoveryEffects(io), scratch, progress: {
    print: ignore, stop: () => { client('stopProgress').catch(ignore); },
    count(what, done) {
      if (what === 'names restored' && isDue('names')) client('progress', done).catch(ignore);
    },
    update(what, done, total) {
      if (what !== 'restoring' || !isDue('bytes')) return;
      client('progressBytes', done, total).catch(ignore);
    },
  } };
}

/** For the agent's log. Each costs the start of a worker, which limits their rate. */
function requestText(job: Job, args: Args, sources: readonly Source[], atMs?: number): string {
  const quoted = (text: string): string =>
    `"${escapePath(text).replaceAll('"', '\\x22').slice(0, LOGGED_CHARS_MAX)}"`;

  const words: string[] = [job.command];
  if (atMs !== undefined) words.push(`--at @${atMs / 1000}`);
  for (const option of USER_OPTIONS.filter((each) => args.flag(each))) {
    const value = args.value(option) ?? '';
    words.push(value === '' ? `--${option}` : `--${option} ${quoted(value)}`);
  }

  for (const { names } of sources.slice(0, LOGGED_PATHS_MAX)) {
    words.push(quoted(`/${names.map(decodePath).join('/')}`));
  }
  const omitted = sources.length - LOGGED_PATHS_MAX;
  if (omitted > 0) words.push(`and ${omitted} more`);
  return words.join(' ');
}

async function run(env: Env, job: Job, client: Client, log: (line: string) => void,
  logRequest: (text: string) => Promise<void>): Promise<{ status: number; totals: string }> {
  await checkMountPoint(job);
  const request = REQUEST(await client('request'));
  const subtree = subtreeOf(request, job);
  const sources = await sourcesOf(client, subtree);
  const [command, atMs, { peer }] = [COMMANDS.get(job.command), request.atMs ?? undefined, job];
  assert(command !== undefined, 'the command is known');
  const [args, io] = [argsOf(request), ioOf(env, client, request.json)];
  await logRequest(requestText(job, args, sources, atMs));

  await using volume = await openMountedVolume(job.path);
  assert(volume.ident === job.ident, "the mount is still the agent's");
  await using state = await State.open(volume);
  await using root = await Directory.open(volume.root.self);
  const submounts = Submounts.below(volume.root.path);
  const current = new CurrentPermissions(peer, volume, root, submounts);
  if (subtree.length > 0 && !await current.leadsTo(subtree, request.mountIno)) {
    throw publicError('ESTALE', `the source of the bind mount ${escapePath(request.mountPath)} was `
      + 'renamed or deleted, or you may not read it; use a mount of the whole volume, or ask root');
  }
  const known = await readKnownParts(volume);
  const access = new UserAccess(peer, current, known);
  const mount = { volume, path: volume.root.path, written: known.written, submounts,
    remote: { fileSystem: remoteFileSystem(client, peer.uid), path: request.mountPath, subtree } };
  await using recovery = await Recovery.open(effectsFor(io, client),
    await storedPolicy(state), (await state.archiveId()).id,
    { atMs, onlyConsistent: args.flag('consistent'), known, forUser: { access, log } });

  let totals = '';
  const status = await command(args, io, recovery, sources, mount, ({ report: { counts } }) => {
    totals = `, ${counted(counts.files, 'file')}, ${counts.bytes} bytes`;
  });
  return { status, totals };
}

export async function runHistoryWorker(env: Env): Promise<never> {
  // It keeps the mount busy, so an unmount must stop it like its agent.
  nameThisProcessAgent();
  preferForOomKill();
  const frames = new Frames(pipesToAgent(), REQUEST_BYTES_MAX, () => process.exit(1));
  const job = JSON.parse(String((await frames.read())?.payload)) as Job;
  const fail = ({ errno, message }: { errno: string; message: string }): Promise<void> =>
    frames.write('error', encodeJson({ errno, message })).catch(ignore);
  async function* received(): AsyncGenerator<Buffer> {
    for (let frame; (frame = await frames.read()) !== null;) yield frame.payload;
  }
  const client: Client = caller({ send: (bytes) => frames.write('bytes', bytes),
    received: received() }, env.clock, (error) => { void fail(error); });
  const logged = new Set<string>();
  const log = (line: string): void => {
    if (logged.size >= LOGGED_LINES_MAX || logged.has(line)) return;
    logged.add(line);
    frames.write('json', encodeJson({ log: line.slice(0, LOGGED_CHARS_MAX) })).catch(ignore);
  };
  const logRequest = (request: string): Promise<void> =>
    frames.write('json', encodeJson({ request }));
  const name = COMMANDS.has(job.command) ? job.command : 'history';
  try {
    const { status, totals } = await run(env, job, client, log, logRequest);
    await logRequest(`${name} ended with status ${status}${totals}`);
    await client('exit', status);
    await frames.write('end');
  } catch (e) {
    const error = asScoutfsError(e);
    logged.clear();
    const shown = new UserRedaction(log).failure(error);
    await logRequest(`${name} failed with ${error.errno}`).catch(ignore);
    await fail(shown);
  }
  return process.exit(0);
}
