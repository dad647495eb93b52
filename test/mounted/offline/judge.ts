/**
 * Compares two recovered volumes by their items, so that no field escapes.
 *
 * The mounted rebuild is the oracle for all that it restores. It assigns inode numbers, data seqs,
 * and some versions and times anew; for those, the oracle is the catalogue line. Index items and
 * the three items of an entry must follow from the inodes and entries of their own volume.
 */
import assert from 'node:assert/strict';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { decodeLine } from '../../../host/archiver/catalogue/line.js';
import {
  DATA_EXTENT_TYPE, DIRENT_TYPE, Dirent, FS_ZONE, INODE_INDEX_DATA_SEQ_TYPE,
  INODE_INDEX_META_SEQ_TYPE, INODE_INDEX_ZONE, INODE_TYPE, Inode, Key, LINK_BACKREF_TYPE,
  READDIR_TYPE, SYMLINK_TYPE, XATTR_TOTL_ZONE, XATTR_TYPE,
} from '../../../host/core/format.js';
import { KEY_FOURTH, KEY_TYPE, KEY_ZONE, num } from '../../../host/tools/check/keys.js';
import { viewOf } from '../../../host/util/bytes.js';
import type { Facts } from './catalogue.js';

const DAY_MS = 86_400_000;
const STATE = '/.scoutfs-archive';

export interface StoredItem {
  key: Buffer;
  value: Buffer;
}

interface Node {
  inode: Inode;
  xattrs: Buffer[];
  xattrIds: Set<number>;
  entries: { name: string; ino: number; pos: number }[];
  /** Its other items, without inode numbers and positions. */
  rest: string[];
}

/** Format version 1 has shorter inodes. */
const inodeOf = (value: Buffer): Inode => Inode.read(viewOf(Buffer.concat([value], Inode.size)), 0);

const isEntry = (type: number | undefined): boolean =>
  type === DIRENT_TYPE || type === READDIR_TYPE || type === LINK_BACKREF_TYPE;

function nodesOf(items: readonly StoredItem[]): Map<number, Node> {
  const nodes = new Map<number, Node>();
  for (const { key, value } of items.filter((item) => item.key[KEY_ZONE] === FS_ZONE)) {
    const [ino, type] = [num(viewOf(key), 0), key[KEY_TYPE]];
    if (type === INODE_TYPE) {
      const inode = inodeOf(value);
      const rest = [`${value.length} bytes`];
      nodes.set(ino, { inode, xattrs: [], xattrIds: new Set(), entries: [], rest });
    }

    // The inode to which such an item belongs lacks it.
    const node = nodes.get(ino);
    if (node === undefined) continue;

    const { xattrs, xattrIds, entries, rest } = node;
    if (type === XATTR_TYPE) {
      xattrIds.add(num(viewOf(key), 16));
      rest.push(`xattr hash ${key.toString('hex', 8, 16)}, part ${key[KEY_FOURTH]}`);
      xattrs.push(Buffer.concat([...key[KEY_FOURTH] === 0 ? [] : xattrs.splice(-1), value]));
    } else if (type === SYMLINK_TYPE || type === DATA_EXTENT_TYPE) {
      rest.push(`${key.toString('hex', 8)} ${value.toString('hex')}`);
    } else if (isEntry(type)) {
      rest.push(`${type} ${value.toString('hex', 8, 16)} ${value.toString('hex', 24)}`);
    }
    if (type === READDIR_TYPE) {
      const view = viewOf(value);
      entries.push({ name: value.toString('latin1', 32), ino: num(view, 0), pos: num(view, 16) });
    }
  }
  return nodes;
}

const nsOf = ({ sec, nsec }: Inode['atime']): bigint => sec * 1_000_000_000n + BigInt(nsec);

function xattrsOf({ inode, xattrs, entries }: Node): Record<string, string> {
  const end = entries.reduce((max, { pos }) => Math.max(max, pos + 1), 0);
  return Object.fromEntries(xattrs.map((whole) => {
    const valueAt = 8 + (whole[2] ?? 0);
    let value = whole.toString('latin1', valueAt).replace(`"dataSeq":"${inode.dataSeq}"`, 'own');
    if (inode.mode >> 12 === 4) value = value.replace(`"next":"${end}"`, 'after all entries');
    const isWhole = whole.length >= valueAt && whole.readUInt16LE(0) === whole.length - valueAt;
    return [`xattr ${whole.toString('latin1', 3, valueAt)}`, isWhole ? value : 'wrong length'];
  }));
}

function fieldsOf(node: Node, generatedMs: number): Record<string, unknown> {
  const { inode, inode: { size, onlineBlocks, offlineBlocks, nlink, uid, gid, mode } } = node;
  const time = (field: 'atime' | 'mtime' | 'ctime' | 'crtime'): string => {
    const ageMs = Number(nsOf(inode[field]) / 1_000_000n) - generatedMs;
    return ageMs >= 0 && ageMs < DAY_MS ? 'now' : String(nsOf(inode[field]));
  };

  const hasTimes = [4, 8].includes(mode >> 12);
  return {
    size, onlineBlocks, offlineBlocks, nlink, uid, gid, mode, rdev: inode.rdev, flags: inode.flags,
    proj: inode.proj, atime: time('atime'), mtime: time('mtime'),
    ...hasTimes && { ctime: time('ctime'), crtime: time('crtime') },
    ...mode >> 12 === 8 && size > 0 && { dataVersion: inode.dataVersion },
    hasNextPos: node.entries.every(({ pos }) => pos >= 2 && pos < inode.nextReaddirPos),
    hasOwnIds: node.xattrIds.size === node.xattrs.length,
    hasNextId: [...node.xattrIds].every((id) => id < inode.nextXattrId),
    items: node.rest.toSorted().join(), ...xattrsOf(node),
  };
}

/**
 * By `PATH: FIELD`. Of the manager's state it has the ledgers, the users with pins, and the record
 * of an `adopt`, which a takeover runs if it mistakes the volume for a loaded dump.
 */
function describe(items: readonly StoredItem[], generatedMs: number, nodes = nodesOf(items)):
Map<string, string> {
  const fields = new Map<string, string>();
  const firstPaths = new Map<number, string>();
  const set = (path: string, values: object): void => {
    for (const [name, value] of Object.entries(values)) fields.set(`${path}: ${name}`, `${value}`);
  };

  const visit = (ino: number, path: string): void => {
    const node = nodes.get(ino);
    if (node === undefined) return;
    if (!path.startsWith(STATE)) {
      firstPaths.set(ino, firstPaths.get(ino) ?? path);
      set(path, { ...fieldsOf(node, generatedMs), sameAs: firstPaths.get(ino) });
    }
    for (const [name, value] of path.startsWith(STATE) ? Object.entries(xattrsOf(node)) : []) {
      if (!path.includes('/containers/') && !/\.arc\.(usage\.|recovery$)/.test(name)) continue;
      set(path, { [name]: value.replace(/"(since|verified)":\d+/g, '') });
    }
    if (path === `${STATE}/quarantine`) set(path, { files: node.entries.length });

    for (const entry of node.entries.toSorted((a, b) => (a.name < b.name ? -1 : 1))) {
      visit(entry.ino, `${path}/${entry.name}`);
    }
  };
  visit(1, '');

  for (const { key, value } of items.filter((item) => item.key[KEY_ZONE] === XATTR_TOTL_ZONE)) {
    set('totals', { [key.toString('hex')]: value.toString('hex') });
  }
  return fields;
}

function keyText(zone: number, first: number, type: number, second: number | bigint = 0,
  third = 0): string {
  const key = Buffer.alloc(Key.size);
  Key.write(viewOf(key), 0,
    { zone, first: BigInt(first), type, second: BigInt(second), third: BigInt(third), fourth: 0 });
  return key.toString('hex');
}

/** Those that an inode item or a readdir item implies, including itself. */
function impliedItems({ key, value }: StoredItem): string[] {
  const first = num(viewOf(key), 0);
  if (key[KEY_TYPE] === READDIR_TYPE) {
    const { ino, hash, pos } = Dirent.read(viewOf(value), 0);
    return [keyText(FS_ZONE, first, READDIR_TYPE, pos),
      keyText(FS_ZONE, first, DIRENT_TYPE, hash, pos),
      keyText(FS_ZONE, ino, LINK_BACKREF_TYPE, first, pos)]
      .map((text) => text + value.toString('hex'));
  }

  const { metaSeq, dataSeq, mode } = inodeOf(value);
  const indexed = (type: number, seq: number): string =>
    keyText(INODE_INDEX_ZONE, 0, type, seq, first);
  return [keyText(FS_ZONE, first, INODE_TYPE), indexed(INODE_INDEX_META_SEQ_TYPE, metaSeq),
    ...mode >> 12 === 8 ? [indexed(INODE_INDEX_DATA_SEQ_TYPE, dataSeq)] : []];
}

function inconsistencies(items: readonly StoredItem[]): string[] {
  const implied = new Set<string>();
  const stored = new Set<string>();
  for (const item of items) {
    const { key, value } = item;
    const type = key[KEY_ZONE] === FS_ZONE ? key[KEY_TYPE] : undefined;
    if (type === INODE_TYPE || type === READDIR_TYPE) {
      for (const text of impliedItems(item)) implied.add(text);
    }

    if (type === INODE_TYPE) stored.add(key.toString('hex'));
    else if (isEntry(type) || key[KEY_ZONE] === INODE_INDEX_ZONE) {
      stored.add(key.toString('hex') + value.toString('hex'));
    }
  }

  return [...[...implied].filter((text) => !stored.has(text)).map((text) => `${text} is missing`),
    ...[...stored].filter((text) => !implied.has(text)).map((text) => `${text} is unexpected`)];
}

function isOfLine(inode: Inode, line: InodeLine): boolean {
  const hasCrtime = [4, 8].includes(line.mode >> 12);
  const mayBeChanged = line.mode >> 12 === 4 || nsOf(inode.ctime) !== line.ctime;

  // No line has the change counter. It is 0 until the mount changes the inode.
  return nsOf(inode.crtime) === (hasCrtime ? line.crtime : line.ctime)
    && (hasCrtime || nsOf(inode.ctime) === line.ctime)
    && (mayBeChanged || inode.version === 0)
    && BigInt(inode.dataVersion) === line.version && BigInt(inode.dataSeq) === line.dataSeq;
}

/** @returns a function that lists what is wrong with the items of the offline route */
export function judgeOf(mounted: readonly StoredItem[], facts: Facts):
(offline: readonly StoredItem[]) => Generator<string> {
  assert.deepEqual(inconsistencies(mounted), [], 'the rules hold for the mounted rebuild');
  const theirs = describe(mounted, facts.generatedMs);
  const lines = facts.plain.map((text) => decodeLine(text) as InodeLine);
  const shown = (value: string | undefined): string => JSON.stringify(value?.slice(0, 200));

  return function* differences(offline) {
    const nodes = nodesOf(offline);
    for (const ino of facts.renumbered) if (nodes.has(ino)) yield `${ino} is in use`;
    for (const line of lines) {
      const inode = nodes.get(line.ino)?.inode;
      if (inode === undefined || !isOfLine(inode, line)) yield `${line.ino} differs from its line`;
    }

    const ours = describe(offline, facts.generatedMs, nodes);
    for (const field of new Set([...ours.keys(), ...theirs.keys()])) {
      const [own, other] = [ours.get(field), theirs.get(field)];
      if (own !== other) yield `${JSON.stringify(field)}: ${shown(own)}, not ${shown(other)}`;
    }

    yield* inconsistencies(offline);
  };
}

/** The lines about the files. The verification that follows them takes random samples. */
export function reportLines(report: string): string[] {
  const lines = report.split('\n').filter((line) => !line.startsWith('note: Route: '));
  const end = lines.findIndex((line) => line.includes('Compared '));
  return lines.slice(0, end).map((line) => line.replace(/quarantine\/\d+|begun at .*/, ''));
}
