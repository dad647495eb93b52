/**
 * `scoutfs tape`, also `scoutfs-tape`: a command target for a tape drive and an optional changer.
 *
 * The agent acts on the exit status (host/tape/errors.ts), so every unexpected error gives 75,
 * "try later".
 */
import * as fs from 'node:fs';
import { hostname } from 'node:os';
import { parse as parsePath, resolve as resolvePath } from 'node:path';
import { isKey, quote } from '../../archiver.js';
import type { Clock } from '../../env/clock.js';
import { startDetachedSelf } from '../../env/os/detached_self.js';
import { mtxChanger } from '../../env/os/mtx_changer.js';
import { openStDrive, stSerialOf } from '../../env/os/st_drive.js';
import type { TapeDevices } from '../../env/tape.js';
import { asScoutfsError } from '../../observe/errors.js';
import { absentCartridges } from '../../tape/absence.js';
import { CONFIG_DIR, configPath, readConfig } from '../../tape/config.js';
import type { TapeContext } from '../../tape/context.js';
import { requireDrives } from '../../tape/drives.js';
import { Failure, STATUS } from '../../tape/errors.js';
import { Locks, ifPresent } from '../../tape/files.js';
import { ObjectIndex } from '../../tape/object_index.js';
import { runOwner } from '../../tape/owner.js';
import { health } from '../../tape/status.js';
import { checkIfUnknown, features, get, list, locate, locator, put, remove, verify }
  from '../../tape/store.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from '../command.js';
import { UsageError } from '../command.js';
import { snakeCase } from '../json_keys.js';
import { DEFAULT_TAPE_TARGET } from '../suggestion_context.js';
import type { PoolCall } from './tape_pool.js';
import { runExport, runForget, runImport, runLabel, runReclaim, runScan, runStatus }
  from './tape_pool.js';
import { checkNewIndex, otherHostsOf } from './tape_sharing.js';

const LIST_CHARS_MAX = 64 * 1024;
const OPTIONS: readonly OptionSpec[] = [
  { short: 't', long: 'target', value: 'NAME',
    description: 'The name of the target (default: $SCOUTFS_TARGET, else tape)' },
  { short: 'c', long: 'config', value: 'PATH', description: 'The configuration file, or a ' +
    `directory with NAME.yaml (default: $SCOUTFS_TAPE_CONFIG, else ${CONFIG_DIR})` },
];

/** The devices, and the standard streams for object data. */
export interface TapeHost {
  devices: TapeDevices;
  input(): AsyncIterable<Uint8Array>;
  /** Resolves when more may be written. */
  output(chunk: Uint8Array | string): Promise<void>;
  /** Returns a test of whether the process that feeds the input has died. */
  watchCaller(): () => boolean;
  /** Runs `scoutfs tape ARGS` as a daemon; see `TapeContext.startOwner`. */
  startDaemon?: (args: readonly string[], logPath: string) => Promise<string | null>;
  keepAlive?: () => void;
  /** The other hosts whose agents use a target. */
  otherHostsOf?: (target: string, clock: Clock) => Promise<string[]>;
  /** For simulated hosts and processes. */
  hostname?: string;
  locks?: Locks;
}

/** A killed agent closes the input like a finished one, but it also closes the output. */
function watchCaller(): () => boolean {
  const parent = process.ppid;
  if (fs.fstatSync(0).isFile()) return () => false;
  return () => {
    try {
      fs.writeSync(1, Buffer.alloc(0));
    } catch (e) {
      if (asScoutfsError(e).errno === 'EPIPE') return true;
    }
    return process.ppid !== parent;
  };
}

/** Only to a program: empty lines would litter a terminal or a log file. */
function keepAlive(): void {
  const stat = fs.fstatSync(2);
  try {
    if (stat.isFIFO() || stat.isSocket()) fs.writeSync(2, '\n');
  } catch (e) {
    if (asScoutfsError(e).errno === 'EPIPE') throw new Failure('down', 'the caller has exited');
  }
}

export function processHost(devices: TapeDevices): TapeHost {
  return {
    devices, watchCaller, keepAlive, otherHostsOf,
    startDaemon: (args, logPath) =>
      startDetachedSelf(process.argv[2] === 'tape' ? ['tape', ...args] : args, logPath),
    input: () => process.stdin,
    output: (chunk) => new Promise((resolve, reject) => {
      process.stdout.write(chunk, (e) => { if (e instanceof Error) reject(e); else resolve(); });
    }),
  };
}

interface Call extends PoolCall {
  host: TapeHost;
  configFile: string;
}

interface Verb extends Pick<CommandSpec, 'name' | 'args' | 'description' | 'json'> {
  options?: readonly OptionSpec[];
  /** @returns the exit status, if not 0 */
  run(call: Call): Promise<unknown>;
}

function keyOf(args: Args): string {
  const key = args.positional(0);
  if (!isKey(key)) throw new UsageError(`invalid key ${quote(key)}`);
  return key;
}

async function runPut({ ctx, args, host }: Call): Promise<void> {
  const key = keyOf(args);
  const isGone = host.watchCaller();
  await put(ctx, key, host.input(), () => {
    if (isGone()) throw new Failure('down', `the caller has exited; ${key} was not stored`);
  });
}

async function runGet({ ctx, args, host }: Call): Promise<void> {
  const numbers = args.rest().slice(1);
  if (numbers.length === 1 || !numbers.every((n) => /^\d{1,15}$/.test(n))) {
    throw new UsageError('a range is OFFSET and LENGTH, both in bytes');
  }
  const range = numbers.length === 0 ? null
    : { offset: Number(numbers[0]), length: Number(numbers[1]) };
  for await (const chunk of get(ctx, keyOf(args), range)) await host.output(chunk);
}

async function runList({ ctx, args, host }: Call): Promise<void> {
  const prefix = args.optional(0) ?? '';
  if (!isKey(prefix) && !isKey(`${prefix}x`)) {
    throw new UsageError(`invalid prefix ${quote(prefix)}`);
  }
  await checkIfUnknown(ctx, prefix);
  let text = '';
  try {
    for (const { key, size } of list(ctx, prefix)) {
      text += `${key} ${size}\n`;
      if (text.length < LIST_CHARS_MAX) continue;
      await host.output(text);
      text = '';
    }
  } finally {
    if (text !== '') await host.output(text);
  }
}

async function runLocateAll({ ctx, host }: Call): Promise<void> {
  const positionOf = locator(ctx);
  const answer = (line: string): string => {
    const key = line.trim();
    const position = isKey(key) ? positionOf(key) : null;
    return position === null ? '' : `${key} ${position}\n`;
  };
  let rest = '';
  for await (const chunk of host.input()) {
    const lines = (rest + Buffer.from(chunk).toString('latin1')).split('\n');
    rest = lines.pop()?.slice(0, LIST_CHARS_MAX) ?? '';
    await host.output(lines.map(answer).join(''));
  }
  await host.output(answer(rest));
}

async function runAbsent({ ctx, host }: Call): Promise<void> {
  const names = await absentCartridges(ctx);
  await host.output(names.map((name) => `${name}\n`).join(''));
}

async function runVerify({ ctx, args, host }: Call): Promise<void> {
  const whyUnread = await verify(ctx, keyOf(args));
  if (whyUnread !== null) await host.output(`${whyUnread}\n`);
}

async function runServe({ ctx, args, configFile }: Call): Promise<void> {
  const drives = requireDrives(ctx);
  const drive = drives.find(({ index }) => String(index) === args.positional(0));
  if (drive === undefined) {
    throw new UsageError(`invalid drive_index ${quote(args.positional(0))}: this host has ${
      drives.map(({ index }) => index).join(', ')}`);
  }
  ctx.index.load();
  // After a change, the clients start an owner with the new configuration.
  const changedMs = (): number | null => ifPresent(() => fs.statSync(configFile).mtimeMs);
  const startMs = changedMs();
  await runOwner(ctx, drive, true, () => changedMs() !== startMs);
}

/** For the verbs that create a missing index. */
function withIndexCheck(run: (call: Call) => Promise<unknown>): Verb['run'] {
  return async (call) => {
    const { ctx, host, configFile } = call;
    if (host.otherHostsOf !== undefined && !ctx.index.wasCompleted()) {
      const target = parsePath(configFile).name;
      await checkNewIndex(call, target, await host.otherHostsOf(target, ctx.clock));
    }
    return run(call);
  };
}

const VERBS: readonly Verb[] = [
  { name: 'label', args: ['CARTRIDGE...'], json: true, run: withIndexCheck(runLabel),
    description: 'Label blank cartridges, named by barcode, so that they receive data',
    options: [{ long: 'force', description: 'Erase a cartridge that is not blank' }] },
  { name: 'status', args: [], json: true, run: runStatus,
    description: 'Show the cartridges, the drives and the queue, and what readers wait for' },
  { name: 'scan', args: ['[CARTRIDGE...]'], json: true, run: withIndexCheck(runScan),
    description: 'Rebuild or update the index from the cartridges; exit 1 if one was not read' },
  { name: 'forget', args: ['CARTRIDGE'], json: true, run: runForget,
    description: 'Remove a lost or retired cartridge from the index',
    options: [{ long: 'force', description: 'Give up the live objects on it' }] },
  { name: 'export', args: ['CARTRIDGE...'], json: true, run: runExport,
    description: 'Move cartridges to the mail slots; exit 1 if one was not moved' },
  { name: 'import', args: ['[CARTRIDGE...]'], json: true, run: runImport,
    description: 'Move cartridges from the mail slots to storage; exit 1 if one was not moved' },
  { name: 'reclaim', args: ['[CARTRIDGE...]'], json: true, run: runReclaim,
    description: 'Move the live objects off cartridges and erase those; exit 1 if one was kept',
    options: [{ long: 'threshold', value: 'PERCENT', description:
      'The highest share of live data (default: 50%, or 100% for named cartridges)' },
    { short: 'n', long: 'dry-run', description: 'Only show what would be reclaimed' }] },
  { name: 'put', args: ['KEY'], run: runPut, description: 'Store standard input as an object' },
  { name: 'get', args: ['KEY', '[OFFSET]', '[LENGTH]'], run: runGet,
    description: 'Write an object, or a range of it, to standard output' },
  { name: 'list', args: ['[PREFIX]'], run: runList,
    description: 'Print the key and size of each object' },
  { name: 'delete', args: ['KEY'], run: ({ ctx, args }) => remove(ctx, keyOf(args)),
    description: 'Delete an object from the index; its data stays on the cartridge' },
  { name: 'locate', args: ['KEY'],
    run: ({ ctx, args, host }) => host.output(`${locate(ctx, keyOf(args))}\n`),
    description: 'Print the cartridge and file number of an object' },
  { name: 'locate-all', args: [], run: runLocateAll,
    description: 'Print the key and position of each known key on standard input' },
  { name: 'features', args: [],
    run: ({ ctx, host }) => host.output(`${features(ctx).join('\n')}\n`),
    description: 'Print the queue depth and the number of drives of this host, for the agent' },
  { name: 'health', args: [],
    run: async ({ ctx, host }) => host.output(`${JSON.stringify(snakeCase(await health(ctx)))}\n`),
    description: 'Print counts of drives, faults, requests and cartridges as JSON, for the agent' },
  { name: 'absent', args: [], run: runAbsent,
    description: 'Print the cartridges that have left the library without an export' },
  { name: 'verify', args: ['KEY'], run: runVerify,
    description: 'Read an object from its cartridge, even if it is cached; exit 66 if corrupt' },
  { name: 'serve', args: ['DRIVE_INDEX'], run: runServe,
    description: 'Serve the queued requests with one drive; put and get start this themselves' },
];

function environment(name: string): string | undefined {
  return process.env[name] === '' ? undefined : process.env[name];
}

async function runVerb(verb: Verb, args: Args, io: CommandIo, host: TapeHost): Promise<number> {
  const { devices, startDaemon, locks = new Locks() } = host;
  const notify = (message: string): void => {
    io.err(`scoutfs: tape ${verb.name}: ${message.replace(/[\p{Cc}\p{Cf}]+/gu, ' ').trim()}`);
  };
  try {
    const configFile = configPath(
      args.value('config') ?? environment('SCOUTFS_TAPE_CONFIG') ?? CONFIG_DIR,
      args.value('target') ?? environment('SCOUTFS_TARGET') ?? DEFAULT_TAPE_TARGET);
    const config = readConfig(configFile);
    const { clock, random } = io.env;
    const ctx: TapeContext = { config, clock, random, devices, locks, notify,
      index: new ObjectIndex(config, clock), hostname: host.hostname ?? hostname(),
      keepAlive: () => host.keepAlive?.(),
      startOwner: startDaemon === undefined ? null : (drive, logPath) =>
        startDaemon(['serve', String(drive), '--config', resolvePath(configFile)], logPath) };
    const result = await verb.run({ ctx, args, io, host, configFile });
    return typeof result === 'number' ? result : 0;
  } catch (e) {
    if (e instanceof UsageError) throw e;
    const { code, errno, message } = asScoutfsError(e);
    notify(message);
    io.result({ error: { code, errno, message } });
    if (errno === 'EACCES' || errno === 'EPERM') return STATUS.refused;
    return STATUS[e instanceof Failure ? e.kind : 'down'];
  } finally {
    locks.releaseAll();
  }
}

export function tapeCommandOn(host: TapeHost): CommandSpec {
  const common = { group: 'Archive and quotas', usageStatus: STATUS.usage } as const;
  return {
    ...common,
    name: 'tape',
    args: ['COMMAND'],
    description: 'Store archive objects on tape; as scoutfs-tape, the program of a command target',
    options: OPTIONS,
    subcommands: VERBS.map((verb) => ({
      ...common,
      name: `tape ${verb.name}`,
      args: verb.args,
      description: verb.description,
      options: [...OPTIONS, ...verb.options ?? []],
      json: verb.json ?? false,
      printsAdvice: true,
      failureStatus: STATUS.down,
      run: (args, io) => runVerb(verb, args, io, host),
    })),
    run: (args) => Promise.reject(new UsageError(`unrecognized command '${args.positional(0)}'`)),
  };
}

export const tapeCommand = tapeCommandOn(processHost(
  { hasDrive: fs.existsSync, serialOf: stSerialOf, openDrive: openStDrive, changer: mtxChanger }));
