/**
 * What the matrix observes of a tree of files: a value for each aspect of each path.
 *
 * Paths are relative, and in latin1, so that they keep their bytes. They have the form
 * TREE/KIND/..., or volume/KIND for state that belongs to no file. An error is a value like any
 * other, so that it hides no other fact.
 */
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { timeText } from '../../../host/api/file.js';
import { openFile } from '../../../host/api/open.js';
import { errnoName } from '../../../host/observe/errors.js';
import { uncheckedBytesOf } from '../../lib/image_faults.js';
import { SEEK, getxattr, listxattr, lseek } from '../../lib/syscalls.js';
import { HIDDEN_XATTRS } from './kinds.js';

export type Aspects = Record<string, string>;
export type Facts = Record<string, Aspects>;

const SHOWN_BYTES_MAX = 100;

export const bytesOf = (root: string, path: string): Buffer =>
  Buffer.from(`${root}/${path}`, 'latin1');

/** Node has no names for some errors. */
function codeOf(e: unknown): string {
  const { errno } = e as NodeJS.ErrnoException;
  return errno === undefined ? String(e) : errnoName(-errno);
}

const digest = (bytes: string | Buffer): string =>
  createHash('sha256').update(bytes).digest('hex').slice(0, 16);

function orCode(observe: () => string): string {
  try {
    return observe();
  } catch (e) {
    return codeOf(e);
  }
}

export function add(facts: Facts, path: string, aspects: Aspects): void {
  facts[path] = { ...facts[path], ...aspects };
}

/** @returns each path below `root` with its attributes, or an unreadable directory's error */
export function walk(root: string, dir = ''): [string, fs.BigIntStats | string][] {
  try {
    return fs.readdirSync(bytesOf(root, dir), 'latin1').sort().flatMap((name) => {
      const path = dir + name;
      const stat = fs.lstatSync(bytesOf(root, path), { bigint: true });
      return [[path, stat], ...stat.isDirectory() ? walk(root, `${path}/`) : []];
    });
  } catch (e) {
    return [[`${dir}.`, codeOf(e)]];
  }
}

function xattrsOf(path: Buffer): Aspects {
  const listed = listxattr(path);
  if (typeof listed === 'string') return { xattrs: listed };

  const aspects: Aspects = {};
  for (const name of [...listed, ...HIDDEN_XATTRS]) {
    const value = getxattr(path, name);
    // An agent that has served a stage request leaves the gateway's flags at 0.
    if (typeof value === 'string' || (name.endsWith('sam_flags') && value[0] === '0')) continue;

    const [text] = value;
    aspects[`xattr ${name}`] = text.length > SHOWN_BYTES_MAX ? digest(text) : JSON.stringify(text);
  }
  return aspects;
}

/** The offsets at which data and holes begin. */
function layoutOf(fd: number): string {
  const offsets: bigint[] = [];
  for (let at = lseek(fd, 0, SEEK.DATA); typeof at !== 'string';) {
    offsets.push(at);
    at = lseek(fd, at, offsets.length % 2 === 0 ? SEEK.DATA : SEEK.HOLE);
  }
  return offsets.join(' ');
}

function dataOf(path: Buffer, isScoutfs: boolean): Aspects {
  const holes = orCode(() => {
    const fd = fs.openSync(path, 'r');
    const layout = layoutOf(fd);
    fs.closeSync(fd);
    return layout;
  });
  const contents = orCode(() => digest(fs.readFileSync(path)));
  if (contents !== 'EIO') return { holes, contents };

  return { holes, read: 'refused',
    contents: isScoutfs ? orCode(() => digest(uncheckedBytesOf(path))) : contents };
}

function inodeOf(path: Buffer, stat: fs.BigIntStats): Aspects {
  const aspects: Aspects = {
    type: (stat.mode >> 12n).toString(8),
    mode: (stat.mode & 0o7777n).toString(8),
    owner: `${stat.uid}:${stat.gid}`,
    mtime: `${stat.mtimeNs}`,
    ...xattrsOf(path),
  };
  if (stat.isDirectory()) return aspects;

  aspects['links'] = `${stat.nlink}`;
  aspects['size'] = `${stat.size}`;
  if (stat.isSymbolicLink()) aspects['target'] = orCode(() => fs.readlinkSync(path, 'latin1'));
  if (stat.rdev !== 0n) aspects['device'] = `${stat.rdev}`;
  return aspects;
}

/** The attributes that only scoutfs has. */
async function attributesOf(path: Buffer): Promise<{ aspects: Aspects; isOffline: boolean }> {
  await using file = await openFile(path, 'scan');
  const { crtime, retention, projectId, offlineBlocks } = await file.attributes();

  const aspects: Aspects = { crtime: timeText(crtime) };
  if (retention === true) aspects['immutable'] = 'yes';
  if (projectId !== 0n) aspects['project'] = `${projectId}`;
  return { aspects, isOffline: offlineBlocks > 0n };
}

/** Reads no offline file, because that would block. Stage the files first. */
export async function observeFiles(root: string, isScoutfs: boolean): Promise<Facts> {
  const facts: Facts = {};
  for (const [path, stat] of walk(root)) {
    if (typeof stat === 'string') {
      add(facts, path, { type: stat });
      continue;
    }

    const bytes = bytesOf(root, path);
    const hasAttributes = isScoutfs && (stat.isFile() || stat.isDirectory());
    const own = hasAttributes ? await attributesOf(bytes) : null;
    add(facts, path, { ...inodeOf(bytes, stat), ...own?.aspects });

    if (!stat.isFile()) continue;
    add(facts, path, own?.isOffline === true ? { contents: 'offline' } : dataOf(bytes, isScoutfs));
  }
  return facts;
}

export async function observeResidency(root: string): Promise<Facts> {
  const facts: Facts = {};
  for (const [path, stat] of walk(root)) {
    if (typeof stat === 'string' || !stat.isFile()) continue;
    const { isOffline } = await attributesOf(bytesOf(root, path));
    add(facts, path, { residency: isOffline ? 'offline' : 'online' });
  }
  return facts;
}
