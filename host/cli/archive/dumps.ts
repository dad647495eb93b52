/**
 * `scoutfs archive dumps`: lists or verifies the metadata dumps on the targets, or downloads one.
 */
import * as fs from 'node:fs';
import { storedPolicy } from '../../admin/operations/restore.js';
import type { ListedDump } from '../../archiver.js';
import { Recovery, State, fetchDump, listDumps, utcText, verifyDumps } from '../../archiver.js';
import { nowMs } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import { withDumpOutput } from '../../tools/dump/file.js';
import { bytesText, counted, printable, tableLines } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { openRecoveryFrom, recoveryEffects, recoveryOptions } from './recovery.js';
import { archiveCommand, openVolume } from './session.js';

const LATEST = 'latest';
const CLOCK_SKEW_MS = 3_600_000;

async function open(args: Args, io: CommandIo): Promise<Recovery> {
  const path = args.value('policy');
  if (path !== undefined) return openRecoveryFrom(args, io, path);
  await using volume = await openVolume(args);
  await using state = await State.open(volume);
  return await Recovery.open(recoveryEffects(io), await storedPolicy(state),
    (await state.archiveId()).id, recoveryOptions(args, io));
}

const targetsOf = ({ copies }: ListedDump): string[] => copies.map(({ target }) => target.name);

function jsonOf(dump: ListedDump): object {
  const { name, timeMs, bytes, checked } = dump;
  return { name, time_ms: timeMs, bytes, checked, targets: targetsOf(dump) };
}

async function save(io: CommandIo, recovery: Recovery, dump: ListedDump, to: string):
Promise<object> {
  const stats = to === '-' ? null : fs.statSync(to, { throwIfNoEntry: false });
  const path = stats?.isDirectory() === true ? `${to.replace(/\/$/, '')}/${dump.name}` : to;
  const old = to === '-' ? undefined : fs.statSync(path, { throwIfNoEntry: false });
  // A local dump can be newer than any on the targets.
  if (old?.isFile() === true && old.size > 0) {
    throw errnoError('EEXIST', `${printable(path)} already exists; give --to another name`);
  }
  let doneBytes = 0;
  const target = await fetchDump(recovery, dump, async (chunks) => {
    if (doneBytes > 0 && (stats === null || stats?.isFIFO() === true)) {
      throw errnoError('EIO', 'the output is incomplete; to try other targets, write to a file');
    }
    doneBytes = 0;
    await withDumpOutput(io.env, path, null, null, async (sink) => {
      for await (const chunk of chunks) {
        recovery.progress.update('fetching', doneBytes += chunk.length, dump.bytes, 'bytes');
        await sink.write(chunk);
      }
    });
  });
  recovery.progress.stop();
  const text = `Fetched the dump of ${utcText(dump.timeMs)} from target ${target}`;
  if (to === '-') io.err(`${text}.`);
  else io.out(`${text} to ${printable(path)}, ${bytesText(doneBytes)}.`);
  return { ...jsonOf(dump), file: path, target };
}

function printList(io: CommandIo, dumps: readonly ListedDump[]): void {
  const rows = dumps.map((dump) =>
    [utcText(dump.timeMs), bytesText(dump.bytes), dump.name, targetsOf(dump).join(', ')]);
  if (rows.length === 0) io.out('No metadata dump was found on the targets.');
  else for (const line of tableLines([['TIME', 'SIZE', 'NAME', 'TARGETS'], ...rows])) io.out(line);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const [name, to] = [args.value('fetch'), args.value('to')];
  if (to !== undefined && name === undefined) throw new UsageError('--to needs --fetch');
  if (name !== undefined && args.flag('verify')) {
    throw new UsageError('--fetch always verifies its download; omit --verify');
  }
  if (to === '') throw new UsageError('--to must not be empty');
  if (to === '-' && (io.json || process.stdout.isTTY)) {
    throw new UsageError('--to - cannot be used with --json or on a terminal');
  }
  await using recovery = await open(args, io);
  const { dumps, unreachable } = await listDumps(recovery);
  if (name === undefined) {
    const verified = args.flag('verify') ? await verifyDumps(recovery, dumps) : null;
    recovery.progress.stop();
    printList(io, dumps);
    io.result({ dumps: dumps.map(jsonOf), unreachable, ...verified });
    if (verified !== null) {
      const { good, unreadable } = verified;
      for (const each of unreadable) io.out(`unreadable  ${each.target} ${each.name}`);
      io.out(`${counted(good, 'good copy', 'good copies')}, ${unreadable.length} unreadable`);
      if (good === 0 || unreadable.length > 0) return 1;
    }
    return unreachable.length === 0 ? 0 : 1;
  }
  const dump = dumps.findLast((each) => name === LATEST || name === each.name);
  if (dump === undefined) {
    throw errnoError('ENOENT', name === LATEST ? 'no reachable target has a metadata dump'
      : `no reachable target has the dump '${printable(name)}'; omit --fetch to list the names`);
  }
  // Such a dump does not expire, so it can be much older than the others.
  if (name === LATEST && dump.timeMs > nowMs(io.env.clock) + CLOCK_SKEW_MS) {
    throw errnoError('EINVAL', `${dump.name} is dated in the future, so the latest dump is `
      + "unknown; correct this host's clock, or fetch a dump by its name");
  }
  io.result({ ...await save(io, recovery, dump, to ?? '.'), unreachable });
  if (name !== LATEST || unreachable.length === 0) return 0;
  recovery.warn('an unreachable target may have a later dump');
  return 1;
}

export const dumpsCommand = archiveCommand({
  name: 'dumps',
  args: [],
  description: 'List or verify the metadata dumps on the targets, or download one',
  options: [
    { long: 'policy', value: 'FILE',
      description: 'Use no volume, but this policy or recovery kit' },
    { long: 'verify', description: 'Read every copy, and compare it with its SHA-256' },
    { long: 'fetch', value: 'NAME', description: `Download and verify this dump, or '${LATEST}'` },
    { long: 'to', value: 'FILE',
      description: 'A new file, a directory, or - for stdout; default: the working directory' },
  ],
  examples: [
    ['List the dumps', 'scoutfs archive dumps -p /mnt/archive'],
    ['Download the latest one on a blank host',
      'scoutfs archive dumps --policy archive.kit --fetch latest'],
  ],
  run,
});
