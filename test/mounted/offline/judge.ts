/**
 * Compares two recovered volumes by their items, so that no field escapes.
 *
 * The mounted rebuild is the oracle for all that it restores. It assigns inode numbers, data seqs,
 * and some versions and times anew; for those, the oracle is the catalogue line.
 */
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { decodeLine } from '../../../host/archiver/catalogue/line.js';
import {
  DATA_EXTENT_TYPE, DIRENT_TYPE, FS_ZONE, INODE_TYPE, Inode, LINK_BACKREF_TYPE, READDIR_TYPE,
  SYMLINK_TYPE, XATTR_TOTL_ZONE, XATTR_TYPE,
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
  entries: { name: string; ino: number; pos: number }[];
  /** Its other items, without inode numbers and positions. */
  rest: string[];
}

function nodesOf(items: readonly StoredItem[]): Map<number, Node> {
  const nodes = new Map<number, Node>();
  for (const { key, value } of items.filter((item) => item.key[KEY_ZONE] === FS_ZONE)) {
    const [ino, type] = [num(viewOf(key), 0), key[KEY_TYPE]];
    if (type === INODE_TYPE) {
      const inode = Inode.read(viewOf(Buffer.concat([value], Inode.size)), 0);
      nodes.set(ino, { inode, xattrs: [], entries: [], rest: [`${value.length} bytes`] });
    }

    const { xattrs, entries, rest } = nodes.get(ino) as Node;
    if (type === XATTR_TYPE) {
      xattrs.push(Buffer.concat([...key[KEY_FOURTH] === 0 ? [] : xattrs.splice(-1), value]));
    } else if (type === SYMLINK_TYPE || type === DATA_EXTENT_TYPE) {
      rest.push(`${key.toString('hex', 8)} ${value.toString('hex')}`);
    } else if (type === DIRENT_TYPE || type === READDIR_TYPE || type === LINK_BACKREF_TYPE) {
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
    const isWhole = whole.readUInt16LE(0) === whole.length - valueAt;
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
    hasNextId: node.xattrs.length <= inode.nextXattrId,
    items: node.rest.toSorted().join(), ...xattrsOf(node),
  };
}

/**
 * By `PATH: FIELD`. Of the manager's state it has the ledgers, the users with pins, and the record
 * of an `adopt`, which a takeover runs if it mistakes the volume for a loaded dump.
 */
function describe(items: readonly StoredItem[], generatedMs: number): Map<string, string> {
  const [nodes, fields] = [nodesOf(items), new Map<string, string>()];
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

function differencesFromLines(items: readonly StoredItem[], facts: Facts): string[] {
  const nodes = nodesOf(items);
  const found = facts.renumbered.filter((ino) => nodes.has(ino)).map((ino) => `${ino} is in use`);

  for (const line of facts.plain.map((text) => decodeLine(text) as InodeLine)) {
    const inode = nodes.get(line.ino)?.inode;
    const hasCrtime = [4, 8].includes(line.mode >> 12);
    const crtime = hasCrtime ? line.crtime : line.ctime;
    const isRight = inode !== undefined && nsOf(inode.crtime) === crtime
      && (hasCrtime || nsOf(inode.ctime) === line.ctime)
      && (line.mode >> 12 !== 8 ||
        (BigInt(inode.dataVersion) === line.version && BigInt(inode.dataSeq) === line.dataSeq));
    if (!isRight) found.push(`inode ${line.ino} is not that of its line`);
  }
  return found;
}

export function differences(offline: readonly StoredItem[], mounted: readonly StoredItem[],
  facts: Facts): string[] {
  const ours = describe(offline, facts.generatedMs);
  const theirs = describe(mounted, facts.generatedMs);
  const shown = (value: string | undefined): string => JSON.stringify(value?.slice(0, 200));

  const fields = [...new Set([...ours.keys(), ...theirs.keys()])]
    .filter((field) => ours.get(field) !== theirs.get(field));
  return [...differencesFromLines(offline, facts), ...fields.map((field) =>
    `${JSON.stringify(field)}: ${shown(ours.get(field))}, not ${shown(theirs.get(field))}`)];
}

/** The lines about the files. The verification that follows them takes random samples. */
export function reportLines(report: string): string[] {
  const lines = report.split('\n').filter((line) => !line.startsWith('note: Route: '));
  const end = lines.findIndex((line) => line.includes('Compared '));
  return lines.slice(0, end).map((line) => line.replace(/quarantine\/\d+|begun at .*/, ''));
}
