/**
 * `scoutfs quota set`, `remove` and `report`: limits for users, groups and projects.
 *
 * A limit is an ordinary quota rule on a total that the archive agent maintains
 * (archiver/state/quota_accounts.ts). Other rules are never changed. Each command warns if nothing
 * maintains the totals, because a limit then has no effect.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { openFilesystem } from '../../api/filesystem.js';
import type {
  Account, AccountKind, Accounting, Maxima, MountedVolume, QuotaFigures, Resource, SortKey,
} from '../../archiver.js';
import {
  ACCOUNT_KINDS, BACKLOG_INODES, RESOURCES, SORT_KEYS, accountKey, accountingState, changeLimits,
  limitOf, openMountedVolume, readLimits, readUsage, rowsOf,
} from '../../archiver.js';
import { WARNING } from '../../disk/advice.js';
import { lookUpIds } from '../../env/os/id_names.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { bytesText, counted, printable, shellWord, tableLines } from '../../util/text.js';
import { isRoot } from '../archive/session.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from '../command.js';
import { UsageError } from '../command.js';
import { PATH_OPTION, pathOf } from '../mounted.js';
import { parseSize } from '../values.js';

const NO_LIMIT = 'none';
const ID_BITS: Readonly<Record<AccountKind, bigint>> = { user: 32n, group: 32n, project: 64n };
const START_AGENT = "run 'scoutfs archive run', or enable scoutfs-archive@.service";
const STALE = 'nothing maintains the usage totals, so limits are not enforced correctly';

const WARNINGS: Readonly<Record<Exclude<Accounting, 'current'>, string>> = {
  no_policy: `${STALE}: run "echo 'quotas: on' | scoutfs archive init -", then ${START_AGENT}`,
  off: `${STALE}: add 'quotas: on' to the policy with 'scoutfs archive policy FILE'`,
  no_agent: `${STALE}: ${START_AGENT}`,
  behind: `the agents have not counted at least ${BACKLOG_INODES} changed inodes yet`,
};

const ACCOUNT_OPTIONS: readonly OptionSpec[] = [
  { short: 'u', long: 'user', value: 'NAME', description: 'A user name or uid' },
  { short: 'g', long: 'group', value: 'NAME', description: 'A group name or gid' },
  { long: 'project', value: 'NAME', description: 'A project id, or a name from /etc/projid' },
];

function quotaSubcommand(spec: Pick<CommandSpec, 'name' | 'description' | 'options' | 'run'>):
CommandSpec {
  return {
    ...spec, name: `quota ${spec.name}`, group: 'Archive and quotas', args: [], json: true,
    usageStatus: 2,
    options: [PATH_OPTION, ...ACCOUNT_OPTIONS, ...spec.options],
  };
}

function idOf(kind: AccountKind, name: string): bigint {
  const id = /^\d+$/.test(name) ? BigInt(name) : lookUpIds(kind, [name])[0]?.id;
  if (id === undefined) {
    throw errnoError('ENOENT', `unknown ${kind} '${printable(name)}': ${
      kind === 'project' ? 'add it to /etc/projid' : 'check the name'}, or give its numeric id`);
  }
  if (id >> ID_BITS[kind] !== 0n) throw new UsageError(`${kind} id ${id} is too large`);
  if (id === 0n) {
    throw new UsageError(`${kind} 0 ${kind === 'project' ? 'means no project' : 'is root'
    } and has no quota`);
  }
  return id;
}

/** @returns null if no account is named */
function accountIn(args: Args): Account | null {
  const [given, ...more] = ACCOUNT_KINDS.flatMap((kind) =>
    args.values(kind).map((name) => ({ kind, name })));
  if (more.length > 0) throw new UsageError('give only one --user, --group or --project');
  return given === undefined ? null : { kind: given.kind, id: idOf(given.kind, given.name) };
}

/** @returns null for `none` */
function parseMax(resource: Resource, text: string): bigint | null {
  if (text.toLowerCase() === NO_LIMIT) return null;
  // Decimal only: 0100 must not become 64.
  const plain = text.replace(/^0+(?=\d)/, '');
  if (resource === 'files' && !/^\d{1,15}$/.test(plain)) {
    throw new UsageError(`--files '${printable(text)}' must be a whole number, or ${NO_LIMIT}`);
  }
  let max: number;
  try {
    max = parseSize(printable(plain));
  } catch (e) {
    throw new UsageError(`--${resource}: ${asScoutfsError(e).message}; give a size such as 500M ` +
      `or 1.5T, or ${NO_LIMIT}`);
  }
  // Other quota tools read 0 as no limit, but such a rule would deny everything.
  if (max === 0) throw new UsageError(`--${resource} 0 is ambiguous: use ${NO_LIMIT}, or 1`);
  return BigInt(max);
}

function openVolume(args: Args): Promise<MountedVolume> {
  if (!isRoot()) throw errnoError('EPERM', 'this needs root: run it with sudo');
  return openMountedVolume(pathOf(args));
}

async function warnOfAccounting(volume: MountedVolume, io: CommandIo): Promise<Accounting> {
  const state = await accountingState(effectsOf(volume, io));
  if (state !== 'current') io.err(WARNING + WARNINGS[state]);
  return state;
}

async function change(args: Args, io: CommandIo, changes: Partial<Maxima>): Promise<number> {
  const account = accountIn(args);
  if (account === null) throw new UsageError('give --user, --group or --project');
  await using volume = await openVolume(args);
  const { files, bytes } = await changeLimits(volume, account, changes);
  io.out(`${accountKey(account)}: ${
    files === null ? 'no limit on files' : counted(Number(files), 'file')}, ${
    bytes === null ? 'no limit on bytes' : bytesText(Number(bytes))}`);
  const accounting = files === null && bytes === null
    ? await accountingState(effectsOf(volume, io)) : await warnOfAccounting(volume, io);
  io.result({ ...account, files_limit: files, bytes_limit: bytes, accounting });
  return 0;
}

const setCommand = quotaSubcommand({
  name: 'set',
  description: 'Limit the files and bytes of a user, group or project',
  options: [
    { long: 'files', value: 'N',
      description: 'The most inodes of any type, or none; unchanged if omitted' },
    { long: 'bytes', value: 'SIZE',
      description: 'The most data, online and offline, or none; unchanged if omitted' },
  ],
  run: (args, io) => {
    const changes = RESOURCES.flatMap((resource) => {
      const text = args.value(resource);
      return text === undefined ? [] : [[resource, parseMax(resource, text)] as const];
    });
    if (changes.length === 0) throw new UsageError('give --files, --bytes or both');
    return change(args, io, Object.fromEntries(changes));
  },
});

const removeCommand = quotaSubcommand({
  name: 'remove',
  description: 'Remove both limits of a user, group or project',
  options: [],
  run: (args, io) => change(args, io, { files: null, bytes: null }),
});

async function readAll(args: Args, io: CommandIo): Promise<QuotaFigures> {
  await using volume = await openVolume(args);
  return { ...await readLimits(volume), usage: await readUsage(volume),
    accounting: await warnOfAccounting(volume, io) };
}

/** The accounts of the caller that have a limit. */
async function readOwn(args: Args, only: Account | null): Promise<QuotaFigures> {
  const own: QuotaFigures = { limits: [], otherRules: 0, usage: new Map(), accounting: null };
  await using fs = await openFilesystem(pathOf(args));
  try {
    for await (const { rule, total, count } of fs.ownQuota()) {
      const limit = limitOf(rule);
      if (limit === null) {
        own.otherRules++;
        continue;
      }
      own.limits.push(limit);
      own.usage.set(accountKey(limit), { ...limit, files: count, bytes: total });
    }
  } catch (e) {
    if (asScoutfsError(e).errno !== 'ENOTTY') throw e;
    throw errnoError('EPERM', 'this mount shows quotas only to root: run it with sudo');
  }
  if (only !== null && !own.usage.has(accountKey(only))) {
    throw errnoError('EPERM', `no limit of ${accountKey(only)} applies to you here; only root can `
      + 'see other accounts');
  }
  return own;
}

function sortKeyIn(args: Args): SortKey {
  const given = args.value('sort') ?? 'bytes';
  const key = SORT_KEYS.find((k) => k === given);
  if (key !== undefined) return key;
  throw new UsageError(`--sort '${printable(given)}' must be one of ${SORT_KEYS.join(', ')}`);
}

const reportCommand = quotaSubcommand({
  name: 'report',
  description: 'Show the usage and limits of users, groups and projects; without root, your own',
  options: [{ long: 'sort', value: 'KEY',
    description: 'bytes (default) or files: the largest usage first; id: the lowest id first' }],
  run: async (args, io) => {
    const [only, sort] = [accountIn(args), sortKeyIn(args)];
    const figures = isRoot() ? await readAll(args, io) : await readOwn(args, only);
    const { otherRules, accounting } = figures;
    const rows = rowsOf(figures, only, sort);
    const size = (bytes: bigint | null): string => bytes === null ? '-' : bytesText(Number(bytes));
    for (const line of tableLines([
      ['TYPE', 'ID', 'NAME', 'FILES', 'LIMIT', 'BYTES', 'LIMIT', 'EXCEEDED'],
      ...rows.map(({ kind, id, name, used, max, exceeded }) => [
        kind, String(id), printable(name ?? '-'), String(used.files), String(max.files ?? '-'),
        size(used.bytes), size(max.bytes), exceeded.join(', ')]),
    ])) io.out(line);
    if (accounting === null && rows.length + otherRules === 0) {
      io.out('No limit applies to you here.');
    }
    if (otherRules > 0) {
      io.out(`Not shown: ${counted(otherRules, 'other rule')}; see ` +
        `'scoutfs quota-list -p ${shellWord(pathOf(args))}'.`);
    }
    io.result({
      accounting, other_rules: otherRules,
      accounts: rows.map(({ kind, id, name, used, max, exceeded }) => ({
        kind, id, name, files: used.files, files_limit: max.files, bytes: used.bytes,
        bytes_limit: max.bytes, exceeded })),
    });
    return 0;
  },
});

export const quotaCommand: CommandSpec = {
  name: 'quota',
  group: 'Archive and quotas',
  args: ['COMMAND'],
  description: 'Set and report limits on the files and bytes of users, groups and projects',
  options: [PATH_OPTION],
  json: true,
  usageStatus: 2,
  subcommands: [setCommand, removeCommand, reportCommand],
  run: (args) => Promise.reject(new UsageError(`unrecognized command '${args.positional(0)}'`)),
};
