/**
 * Runs `restore`, `versions`, `diff` or a history listing for a user other than root. A worker of
 * the agent runs the command (`history_worker.ts`); this process prints its output and makes its
 * system calls.
 *
 * Invariant: paths and times are resolved here, with the user's permissions and time zone.
 */
import { stat } from 'node:fs/promises';
import type { Source } from '../../archiver.js';
import {
  Directory, ServedTree, openVolumeAsUser, realFileSystem, serveCalls,
} from '../../archiver.js';
import { mountEntryOf } from '../../env/os/mount_root.js';
import { encodePath } from '../../env/os/path_bytes.js';
import { nowMs } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import type { Args, CommandIo } from '../command.js';
import { startProgress } from '../progress.js';
import { callAgent } from './agent_call.js';
import { parseAt } from './recovery.js';
import { isRoot } from './session.js';
import { resolverFor, volumePathOf } from './sources.js';

/** The worker refuses all other options. */
export const USER_OPTIONS =
  ['to', 'overwrite', 'consistent', 'files-from', 'deleted', 'depth', 'print0'];
const ROOT_OPTIONS = ['released', 'from-report', 'allow-gaps'];
export const USER_PATHS_MAX = 100_000;
/** With paths of PATH_MAX, a reply still fits into a frame. */
const PATHS_PER_CALL = 12;

export type HistoryCommand = 'restore' | 'versions' | 'ls' | 'diff';

export interface HistoryRequest {
  options: { name: string; value: string }[];
  /** The positional arguments, where they are more than paths. */
  words: readonly string[];
  atMs: number | null;
  json: boolean;
  /** In the user's mount namespace. The names of the sources start there. */
  mountPath: string;
  /** The `root` of that mount in mountinfo. It is stale after a rename on another host. */
  mountRoot: string;
  /** Of the directory at `mountPath`. */
  mountIno: bigint;
}

export interface Terminal extends Pick<CommandIo, 'out' | 'err' | 'results'> {
  print: CommandIo['write'];
  request(): HistoryRequest;
  sources(first: number): Source[];
  progress(names: number): void;
  progressBytes(done: number, total: number): void;
  stopProgress(): void;
  exit(status: number): void;
}

/** With `--policy`, a user reads the targets directly. @throws for an option that needs root */
export function needsAgent(args: Args): boolean {
  if (isRoot() || args.flag('policy')) return false;
  const option = ROOT_OPTIONS.find((each) => args.flag(each));
  if (option !== undefined) throw errnoError('EPERM', `--${option} needs root; omit it`);
  return true;
}

/** All of them are read first, so that a slow producer occupies no worker. */
async function collected(paths: AsyncIterable<string> | Iterable<string>): Promise<string[]> {
  const all: string[] = [];
  for await (const path of paths) {
    if (all.push(path) <= USER_PATHS_MAX) continue;
    throw errnoError('E2BIG',
      `users can give at most ${USER_PATHS_MAX} paths; name their directory, or split the list`);
  }
  return all;
}

/** @returns the exit status */
export async function runThroughAgent(command: HistoryCommand, args: Args,
  io: CommandIo, paths: AsyncIterable<string> | Iterable<string>, words: readonly string[] = []):
Promise<number> {
  const at = args.value('at');
  const atMs = at === undefined ? null : parseAt(at, nowMs(io.env.clock));
  const options = USER_OPTIONS.filter((name) => args.flag(name))
    .map((name) => ({ name, value: args.value(name) ?? '' }));
  const all = await collected(paths);
  const volumePath = await volumePathOf(args, all[0]);
  await using volume = await openVolumeAsUser(volumePath);
  const { dir: mountPath, root } = mountEntryOf(volumePath);
  // The kernel also adds this suffix while a dentry is only invalidated.
  const mountRoot = root.replace(/\/\/deleted$/, '');
  const { ino: mountIno } = await stat(encodePath(mountPath), { bigint: true });
  const resolve = await resolverFor(args, { path: mountPath, dev: volume.root.dev });
  const sources: Source[] = [];
  for (const path of all) sources.push(await resolve(path));
  await using readable = await Directory.open(volume.root.self);
  await using call = await callAgent(io, volume, { kind: 'history', command });
  async function* received(): AsyncGenerator<Buffer> {
    for await (const reply of call) {
      if (Buffer.isBuffer(reply)) yield reply;
      else io.err('Waiting for other restores and listings to finish.');
    }
  }
  const progress = startProgress(process.stderr.isTTY);
  progress.print('reading the catalogue');
  let status = 1;
  // A failure prints a JSON object too, so a command's only result waits for its exit status.
  const hasOneResult = command === 'restore' || command === 'versions';
  const withheld: object[] = [];
  const terminal: Terminal = {
    request: () => ({ options, words, atMs, json: io.json, mountPath, mountRoot, mountIno }),
    sources: (first) => sources.slice(first, first + PATHS_PER_CALL),
    out: (line) => { io.out(line); },
    err: (line) => { io.err(line); },
    print: (text) => { io.write(text); },
    results: (values) => {
      if (hasOneResult) withheld.push(...values);
      else io.results(values);
    },
    progress: (names) => { progress.count('names restored', names); },
    progressBytes: (done, total) => { progress.update('restoring', done, total, 'bytes'); },
    stopProgress: () => { progress.stop(); },
    exit: (value) => { status = value; },
  };
  const tree = new ServedTree(
    { ...realFileSystem, open: (path) => Directory.open(encodePath(path), readable) },
    (message) => { io.err(`warning: ${message}`); });
  await serveCalls({ send: (frame) => call.send(frame), received: received() }, io.env.clock,
    Object.assign(tree, terminal), 'exit').finally(() => { progress.stop(); });
  for (const result of withheld) io.result(result);
  return status;
}
