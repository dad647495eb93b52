/** The table of ioctls against the ABI vectors: numbers, layouts, flow, capabilities. */
import t from 'tap';
import { CAP_DAC_READ_SEARCH, CAP_SYS_ADMIN } from '../../host/env/os/caps.js';
import type { Struct } from '../../host/fs/ioctl/struct.js';
import { KIND_BYTES } from '../../host/fs/ioctl/struct.js';
import type { Ioctl } from '../../host/fs/ioctl/table.js';
import * as table from '../../host/fs/ioctl/table.js';
import { vectors } from '../lib/shared.js';

interface VectorField { name: string; offset: number | null; size: number | null; type: string }
interface VectorIoctl {
  name: string; nr: number; value: number; size: number; struct: string;
  struct_read_by_fs: boolean; struct_written_by_fs: string | null; caller_caps: string[];
  fuse_in_size: number; fuse_out_size: number; needs_caller_memory: boolean;
  pointers: { dir: string }[];
}
interface Vectors {
  ioctls: VectorIoctl[];
  structs: Record<string, { size: number; fields: VectorField[] }>;
  constants: Record<string, string>;
}

const V = vectors('ioctl-vectors.json') as Vectors;
const CAPS: Record<string, number> = { CAP_DAC_READ_SEARCH, CAP_SYS_ADMIN };

/** Fields of a struct as [name, offset, bytes], structs inside it taken apart. */
function flat(name: string, at = 0, prefix = ''): [string, number, number][] {
  return (V.structs[name]?.fields ?? []).flatMap((f): [string, number, number][] => {
    const inner = /^struct (\w+)$/.exec(f.type)?.[1];
    const offset = at + (f.offset ?? NaN);
    if (f.name.startsWith('_')) return [];
    if (inner !== undefined) return flat(inner, offset, `${prefix}${f.name}_`);
    const camel = `${prefix}${f.name}`.replace(/_(\w)/g, (_, c: string) => c.toUpperCase());
    return [[camel, offset, f.size ?? 0]];
  });
}

function ours(s: Struct<Record<string, never>>): [string, number, number][] {
  return Object.entries(s.fields as Record<string, readonly [number, keyof typeof KIND_BYTES,
    number?]>).map(([name, [offset, kind, nr]]) => [name, offset, KIND_BYTES[kind] * (nr ?? 1)]);
}

t.test('every ioctl of the vectors', async (t) => {
  t.equal(Object.keys(table.IOCTLS).length, V.ioctls.length + 18, 'and 5 generic, 13 of our own');
  for (const v of V.ioctls) {
    const name = v.name.replace('SCOUTFS_IOC_', '');
    const io = (table.IOCTLS as Record<string, Ioctl>)[name];
    if (io === undefined) throw new Error(`${name} is not in the table`);
    t.equal(io.cmd, v.value, name);
    t.equal(io.nr, v.nr, name);
    t.equal(io.arg.size, v.size, `${name}: size`);
    const inPadding = name === 'STAGE' ? [['verified', 28, 4]] : [];
    t.strictSame(ours(io.arg as never), [...flat(v.struct), ...inPadding], `${name}: fields`);
    const input = !v.struct_read_by_fs ? 'none' : v.fuse_in_size > 0 ? 'request' : 'memory';
    t.equal(io.input, input, `${name}: what is read`);
    const output = v.struct_written_by_fs === null ? 'none'
      : v.fuse_out_size > 0 ? 'reply' : 'memory';
    t.equal(io.output, output, `${name}: what is written`);
    t.equal(io.buffers, v.pointers.length > 0, `${name}: pointers`);
    t.equal(io.buffers || io.input === 'memory' || io.output === 'memory', v.needs_caller_memory,
      `${name}: memory`);
    t.equal(io.capability, CAPS[v.caller_caps[0] ?? ''], `${name}: capability`);
  }
});

t.test('elements of arrays, and flags', async (t) => {
  const elements: [unknown, string][] = [
    [table.WalkInodesEntry, 'walk_inodes_entry'], [table.DataWaitingEntry, 'data_waiting_entry'],
    [table.XattrTotal, 'xattr_total'], [table.Dirent, 'dirent'],
    [table.XattrIndexEntry, 'xattr_index_entry'], [table.QuotaRule, 'quota_rule'],
  ];
  for (const [struct, name] of elements) {
    t.strictSame(ours(struct as never), flat(`scoutfs_ioctl_${name}`), name);
    t.equal((struct as Struct<never>).size, V.structs[`scoutfs_ioctl_${name}`]?.size, name);
  }
  // the path has no size of its own, and bit fields have no offsets
  t.strictSame(ours(table.InoPathResult as never),
    flat('scoutfs_ioctl_ino_path_result').filter(([name]) => name !== 'path'));
  t.equal(table.AllocDetailEntry.size, V.structs['scoutfs_ioctl_alloc_detail_entry']?.size);
  const constant = (name: string): bigint => BigInt(V.constants[`SCOUTFS_${name}`] ?? '-1');
  t.equal(BigInt(table.WALK_META_SEQ), constant('IOC_WALK_INODES_META_SEQ'));
  t.equal(BigInt(table.WALK_DATA_SEQ), constant('IOC_WALK_INODES_DATA_SEQ'));
  t.equal(table.SEARCH_END, constant('SEARCH_XATTRS_OFLAG_END'));
  t.equal(BigInt(table.DIRENT_LAST), constant('IOCTL_DIRENT_FLAG_LAST'));
});

t.test('values survive encoding and decoding', async (t) => {
  const all = { ino: 2n ** 64n - 1n, iblock: 2n ** 53n + 1n, op: 255 };
  const bytes = table.DataWaitingEntry.encodeAll([{}, all]);
  t.strictSame(table.DataWaitingEntry.decodeAll(bytes, 2), [{ ino: 0n, iblock: 0n, op: 0 }, all]);
  const { arg } = table.IOCTLS.DATA_WAIT_ERR;
  t.equal(arg.decode(arg.encode({ err: -5n })).err, -5n, 'signed');
  const rule = { nameVal: [1n, 2n ** 64n - 1n, 3n], nameSource: [1, 2, 3] };
  const back = table.QuotaRule.decode(table.QuotaRule.encode(rule));
  t.strictSame([back.nameVal, back.nameSource, back.limit], [rule.nameVal, rule.nameSource, 0n]);
});
