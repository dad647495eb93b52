/**
 * `scoutfs tape`, also `scoutfs-tape`: a command target for a tape drive and an optional changer.
 *
 * The agent acts on the exit status (host/tape/errors.ts), so every unexpected error gives 75,
 * "try later".
 */
import * as fs from 'node:fs';
import { hostname } from 'node:os';
import { resolve as resolvePath } from 'node:path';
import { isKey, quote } from '../../archiver.js';
import { timeText } from '../../env/clock.js';
import { startDetachedSelf } from '../../env/os/detached_self.js';
import { mtxChanger } from '../../env/os/mtx_changer.js';
import { openStDrive } from '../../env/os/st_drive.js';
import type { TapeDevices } from '../../env/tape.js';
import { asScoutfsError } from '../../observe/errors.js';
import { forget, label, status } from '../../tape/cartridges.js';
import { CONFIG_DIR, checkName, configPath, readConfig } from '../../tape/config.js';
import type { TapeContext } from '../../tape/context.js';
import { requireDrives } from '../../tape/drives.js';
import { Failure, STATUS } from '../../tape/errors.js';
import { Locks, ifPresent } from '../../tape/files.js';
import { ObjectIndex } from '../../tape/object_index.js';
import { runOwner } from '../../tape/owner.js';
import { scan } from '../../tape/scan.js';
import { features, get, list, locate, locator, put, remove } from '../../tape/store.js';
import { bytesText, counted, tableLines } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from '../command.js';
import { UsageError } from '../command.js';
import { snakeCase } from '../json_keys.js';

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
    devices, watchCaller, keepAlive,
    startDaemon: (args, logPath) =>
      startDetachedSelf(process.argv[2] === 'tape' ? ['tape', ...args] : args, logPath),
    input: () => process.stdin,
    output: (chunk) => new Promise((resolve, reject) => {
      process.stdout.write(chunk, (e) => { if (e instanceof Error) reject(e); else resolve(); });
    }),
  };
}

interface Call {
  ctx: TapeContext;
  args: Args;
  io: CommandIo;
  host: TapeHost;
  configFile: string;
}

interface Verb extends Pick<CommandSpec, 'name' | 'args' | 'description' | 'json'> {
  force?: string;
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

async function runLabel({ ctx, args, io }: Call): Promise<void> {
  const labelled = [];
  for (const name of args.rest().map((n) => checkName('cartridge name', n))) {
    const lostObjects = await label(ctx, name, args.flag('force'));
    labelled.push({ name, lost_objects: lostObjects });
    io.out(`labelled ${name} for pool ${ctx.config.pool}${
      lostObjects === 0 ? '' : `; erased ${counted(lostObjects, 'live object')}`}`);
  }
  io.result({ labelled });
}

async function runForget({ ctx, args, io }: Call): Promise<void> {
  const name = checkName('cartridge name', args.positional(0));
  const lostObjects = await forget(ctx, name, args.flag('force'));
  io.out(`removed ${name} and ${counted(lostObjects, 'live object')} from the index`);
  io.result({ name, lost_objects: lostObjects });
}

async function runScan({ ctx, args, io }: Call): Promise<number> {
  const result = await scan(ctx, args.rest().map((n) => checkName('cartridge name', n)));
  for (const name of result.scanned) io.out(`scanned ${name}`);
  for (const { cartridge, reason } of result.ignored) io.out(`ignored ${cartridge}: it ${reason}`);
  for (const { cartridge, reason } of result.problems) {
    io.err(`scoutfs: tape scan: cartridge ${cartridge} ${reason}`);
  }
  io.result(result);
  return result.problems.length === 0 ? 0 : 1;
}

async function runStatus({ ctx, io }: Call): Promise<void> {
  const report = await status(ctx);
  const rows = report.cartridges.map((c) => [c.name, c.state, c.location ?? '-',
    bytesText(c.usedBytes), bytesText(c.liveBytes), String(c.liveObjects), c.problem ?? '']);
  const head = ['CARTRIDGE', 'STATE', 'LOCATION', 'USED', 'LIVE', 'OBJECTS', ''];
  for (const line of tableLines([head, ...rows])) io.out(line);
  for (const { cartridge, lastRequestSec: sec } of report.waiting) {
    io.out(`Readers are waiting for cartridge ${cartridge}; insert it (last request ${
      timeText({ sec, nsec: 0 })} UTC).`);
  }
  if (report.pendingDeletions > 0) {
    io.out(`The next write records ${counted(report.pendingDeletions, 'deletion')} on tape.`);
  }
  if (report.changerError !== null) io.out(`Changer error: ${report.changerError}`);
  io.result(snakeCase(report) as object);
}

const VERBS: readonly Verb[] = [
  { name: 'label', args: ['CARTRIDGE...'], json: true, run: runLabel,
    description: 'Label blank cartridges, named by barcode, so that they receive data',
    force: 'Erase a cartridge that is not blank' },
  { name: 'status', args: [], json: true, run: runStatus,
    description: 'List the cartridges with their used and live bytes, and those readers need' },
  { name: 'scan', args: ['[CARTRIDGE...]'], json: true, run: runScan,
    description: 'Rebuild or update the index from the cartridges; exit 1 if one was not read' },
  { name: 'forget', args: ['CARTRIDGE'], json: true, run: runForget,
    description: 'Remove a lost or retired cartridge from the index',
    force: 'Give up the live objects on it' },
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
      args.value('target') ?? environment('SCOUTFS_TARGET') ?? 'tape');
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
      options: [...OPTIONS,
        ...verb.force === undefined ? [] : [{ long: 'force', description: verb.force }]],
      json: verb.json ?? false,
      failureStatus: STATUS.down,
      run: (args, io) => runVerb(verb, args, io, host),
    })),
    run: (args) => Promise.reject(new UsageError(`unrecognized command '${args.positional(0)}'`)),
  };
}

export const tapeCommand = tapeCommandOn(
  processHost({ hasDrive: fs.existsSync, openDrive: openStDrive, changer: mtxChanger }));
