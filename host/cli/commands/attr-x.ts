/**
 * `scoutfs get-attr-x`, `set-attr-x`, `setattr`: attributes that no other program shows or sets.
 *
 * An archive uses `setattr -o` to restore a file without its data. On a new, empty file it sets the
 * size and the data version of the archive copy, and marks all data offline.
 *
 * Spec: cli.md 1.4, attrx.md.
 */
import type { AttributeName, Attributes, NewAttributes, Timestamp } from '../../api/file.js';
import { explain, withFile } from '../mounted.js';
import type { Args, CommandSpec, OptionSpec } from '../command.js';
import { UsageError } from '../command.js';
import { parseInRange, parseSize64, parseTimespec, parseU64 } from '../values.js';

interface AttrRow {
  short: string;
  long: string;
  name: AttributeName;
  /** The argument of set-attr-x. */
  value: string;
  what: string;
}

/** In output order. */
const ATTRS: readonly AttrRow[] = [
  { short: 'm', long: 'meta_seq', name: 'metaSeq', value: 'SEQ',
    what: 'transaction of the last change' },
  { short: 'd', long: 'data_seq', name: 'dataSeq', value: 'SEQ',
    what: 'transaction of the last data change' },
  { short: 'v', long: 'data_version', name: 'dataVersion', value: 'VERSION',
    what: 'version of the contents' },
  { short: 'n', long: 'online_blocks', name: 'onlineBlocks', value: 'COUNT',
    what: '4 KiB blocks on disk' },
  { short: 'f', long: 'offline_blocks', name: 'offlineBlocks', value: 'COUNT',
    what: '4 KiB blocks that are only in the archive' },
  { short: 'c', long: 'ctime', name: 'ctime', value: 'SECS.NSECS', what: 'change time' },
  { short: 'r', long: 'crtime', name: 'crtime', value: 'SECS.NSECS', what: 'creation time' },
  { short: 's', long: 'size', name: 'size', value: 'SIZE', what: 'size in bytes' },
  { short: 't', long: 'retention', name: 'retention', value: '0|1',
    what: 'retention flag, which protects from changes' },
  { short: 'p', long: 'project_id', name: 'projectId', value: 'PROJECT',
    what: 'project id for quotas' },
];
/** Maintained by the file system. As in upstream, these options are accepted and ignored. */
const KEPT: ReadonlySet<AttributeName> =
  new Set(['metaSeq', 'dataSeq', 'onlineBlocks', 'offlineBlocks']);

function text(value: Attributes[AttributeName]): string {
  if (typeof value === 'object') return `${value.sec}.${value.nsec}`;
  return String(typeof value === 'boolean' ? Number(value) : value);
}

export const getAttrXCommand: CommandSpec = {
  name: 'get-attr-x',
  group: 'Archival Agent Support',
  args: ['FILE'],
  description: 'Print the selected attributes of a file (default: all)',
  options: ATTRS.map(({ short, long, what }): OptionSpec =>
    ({ short, long, description: `Print the ${what}` })),
  json: true,
  run: async (args, io) => {
    const chosen = ATTRS.filter(({ long }) => args.flag(long));
    const wanted = chosen.length === 0 ? ATTRS : chosen;
    const file = args.positional(0);
    const got = await withFile(file, 'r', (f) => explain(`attr_x ioctl failed on '${file}'`,
      () => f.attributes(...wanted.map(({ name }) => name))));
    for (const { long, name } of wanted) {
      io.out(wanted.length === 1 ? text(got[name]) : `${long}: ${text(got[name])}`);
    }
    io.result(Object.fromEntries(wanted.map(({ long, name }) => {
      const value = got[name];
      return [long, typeof value === 'boolean' ? value : text(value)];
    })));
    return 0;
  },
};

/** A data version of 0 means none. @throws UsageError */
export function parseVersion(value: string, long: string): bigint {
  const version = parseU64(value);
  if (version === 0n) throw new UsageError(`${long} must not be 0`);
  return version;
}

function newAttributes(args: Args): NewAttributes {
  const given = <T>(long: string, parse: (value: string) => T): T | undefined => {
    const value = args.value(long);
    return value === undefined ? undefined : parse(value);
  };
  for (const { long } of ATTRS.filter(({ name }) => KEPT.has(name))) given(long, parseU64);
  return defined({
    dataVersion: given('data_version', (v) => parseVersion(v, 'data_version')),
    ctime: given('ctime', parseTimespec),
    crtime: given('crtime', parseTimespec),
    size: given('size', parseSize64),
    retention: given('retention', (v) => parseInRange(v, 'retention', 0, 1) === 1),
    projectId: given('project_id', parseU64),
  });
}

/** Drops the properties that are undefined. */
function defined(o: { [K in keyof NewAttributes]: NewAttributes[K] | undefined }): NewAttributes {
  return Object.fromEntries(Object.entries(o).filter(([, value]) => value !== undefined));
}

export const setAttrXCommand: CommandSpec = {
  name: 'set-attr-x',
  group: 'Archival Agent Support',
  args: ['FILE'],
  description: 'Set attributes of a file; size and data_version only on a new, empty file',
  options: ATTRS.map(({ short, long, value, what, name }): OptionSpec => ({
    short, long, value,
    description: KEPT.has(name) ? 'Ignored: maintained by the filesystem' : `Set the ${what}`,
  })),
  json: true,
  run: async (args, io) => {
    const file = args.positional(0);
    const wanted = newAttributes(args);
    if (ATTRS.some(({ long }) => args.flag(long))) {
      await withFile(file, 'r', (f) => explain(`attr_x ioctl failed on '${file}'`,
        () => f.setAttributes(wanted)));
    }
    io.result({ set: ATTRS.filter(({ name }) => name in wanted).map(({ long }) => long) });
    return 0;
  },
};

const ZERO: Timestamp = { sec: 0n, nsec: 0 };

export const setattrCommand: CommandSpec = {
  name: 'setattr',
  group: 'Archival Agent Support',
  args: ['FILE'],
  description: 'Set the size, data version and offline state of a new, empty file',
  options: [
    { short: 't', long: 'ctime', value: 'TIMESPEC', description: 'Change time (default 0)' },
    { short: 'r', long: 'crtime', value: 'TIMESPEC', description: 'Creation time (default 0)' },
    { short: 'V', long: 'data-version', value: 'VERSION',
      description: 'Data version of the copy in the archive' },
    { short: 's', long: 'size', value: 'SIZE', description: 'Size; needs --data-version' },
    { short: 'o', long: 'offline', description: 'All data is offline; needs --size' },
  ],
  json: true,
  run: async (args, io) => {
    const file = args.positional(0);
    const [ctime, crtime, version] = [args.value('ctime'), args.value('crtime'),
      args.value('data-version')];
    const size = parseSize64(args.value('size') ?? '0');
    const offline = args.flag('offline');
    const dataVersion = version === undefined ? 0n : parseVersion(version, 'data-version');
    if (size !== 0n && dataVersion === 0n) {
      throw new UsageError('must provide --data-version with --size');
    }
    if (offline && size === 0n) throw new UsageError('must provide --size with --offline');
    const wanted = {
      ctime: ctime === undefined ? ZERO : parseTimespec(ctime),
      crtime: crtime === undefined ? ZERO : parseTimespec(crtime), dataVersion, size, offline,
    };
    await withFile(file, 'r+', (f) => explain(`setattr_more ioctl failed on '${file}'`,
      () => f.setAttributesMore(wanted)));
    io.result({ size, data_version: dataVersion, offline });
    return 0;
  },
};
