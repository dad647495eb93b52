/**
 * A tree with every kind of inode and attribute, and a description of a tree for comparisons.
 */
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import type { ArchiveFile, NewAttributes } from '../../../host/api/file.js';
import { openFile } from '../../../host/api/open.js';
import { isManagerXattr } from '../../../host/archiver/state/record.js';

/** A path below a directory; the name has one character per byte. */
export const below = (dir: string, name: string): Buffer =>
  Buffer.concat([Buffer.from(`${dir}/`), Buffer.from(name, 'latin1')]);

/** Reproducible bytes that do not compress. */
export function bytesOf(seed: string, length: number): Buffer {
  return createHash('shake256', { outputLength: length }).update(seed).digest();
}

export const ODD_NAMES = ['\xff\xfe not utf-8', 'new\nline', '\x1b[2J', '$(touch x); `y`', '-rf',
  'back\\slash', '%2e%2e', '...', ' ', '\xc3\xa9'.repeat(127), '"quoted"'];

const SCRIPT = `
  mkdir -p docs/deep/er empty shared project/sub
  echo hello >docs/a.txt; : >docs/empty; echo deep >docs/deep/er/file
  ln docs/a.txt shared/hard; ln docs/a.txt docs/deep/hard
  ln -s ../docs/a.txt shared/relative; ln -s /nowhere dangling; ln -P dangling shared/dangling
  mkfifo fifo; mknod null c 1 3; mknod disk b 259 70000
  truncate -s 5M all-hole
  echo '#!/bin/sh' >setuid; chown 1000:2000 setuid; chmod 6751 setuid
  chown -h 4000000000:7 shared/relative; chown 12:34 docs fifo; chmod 3775 shared; chmod 0 empty
  echo before >shared/no-acl
  setfacl -m u:1001:r,g:1002:rw docs/a.txt fifo; setfacl -d -m u:1001:rwx shared
  echo after >shared/inherited-acl
  setfattr -n user.text -v value docs/a.txt docs .; setfattr -n user.empty docs/empty
  setfattr -n user.binary -v 0x00ff0a80 docs/deep/er/file
  setfattr -h -n trusted.link -v 1 dangling
  setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 setuid
  setfattr -n scoutfs.hide.sam_flags -v 8 docs/deep/er/file
  setfattr -n scoutfs.srch.tag -v 1 docs/deep
  echo kept >retained; ln retained docs/retained
  touch -h -d '1969-07-20 20:17:40.123456789 UTC' dangling docs/empty
  touch -d '2400-01-01 00:00:00.000000001 UTC' docs/deep/er/file`;

/** Fills a directory of a mounted scoutfs. */
export async function makeTree(dir: string, largeBytes: number): Promise<void> {
  execFileSync('sh', ['-e', '-c', SCRIPT], { cwd: dir });
  for (const name of ODD_NAMES) fs.writeFileSync(below(`${dir}/docs`, name), name, 'latin1');
  fs.symlinkSync(Buffer.from('\xff\n', 'latin1'), `${dir}/odd-target`);
  fs.writeFileSync(`${dir}/large`, bytesOf('large', largeBytes));
  const sparse = fs.openSync(`${dir}/sparse`, 'w');
  for (const offset of [8192, 65536]) fs.writeSync(sparse, bytesOf('s', 5000), 0, 5000, offset);
  fs.ftruncateSync(sparse, 100_001);
  fs.closeSync(sparse);
  const set = async (name: string, a: NewAttributes): Promise<void> => {
    await using file = await openFile(`${dir}/${name}`);
    await file.setAttributes(a);
  };
  await set('project', { projectId: 2n ** 63n + 5n });
  fs.writeFileSync(`${dir}/project/inherited`, 'p');
  await set('large', { projectId: 7n });
  await set('retained', { retention: true });
}

export interface Detail {
  /** Replaces the plain read of a file's data. */
  read?: (path: Buffer) => Buffer;
  /** Include the contents; offline files then need an agent. */
  data?: boolean;
  /** Include what only scoutfs has: hidden xattrs, project id, retention, holes. */
  scoutfs?: boolean;
  /** Include ctime and crtime, which only `rebuild` sets. */
  allTimes?: boolean;
}

async function scoutfsFacts(file: ArchiveFile, detail: Detail): Promise<Record<string, unknown>> {
  const { projectId, retention, ctime, crtime } = await file.attributes();
  const blocks: bigint[] = [];
  const stat = await file.inode();
  const end = (stat.size + 4095n) / 4096n * 4096n;
  if (stat.isFile()) {
    for await (const { offset, length } of file.extents()) {
      // Blocks that are preallocated past EOF are not archived.
      if (offset >= end) break;
      if (blocks.at(-1) === offset) blocks.pop();
      else blocks.push(offset);
      blocks.push(offset + length < end ? offset + length : end);
    }
  }
  return { projectId, retention, blocks, ...detail.allTimes === true ? { ctime, crtime } : {} };
}

async function factsOf(path: Buffer, stat: fs.BigIntStats, detail: Detail): Promise<object> {
  const isPlain = stat.isFile() || stat.isDirectory();
  await using file = await openFile(path, isPlain ? 'r' : 'path');
  const names = await file.listXattrs();
  const onScoutfs = detail.scoutfs === true && isPlain;
  if (onScoutfs) for await (const name of file.hiddenXattrs()) names.push(name);
  const xattrs: string[] = [];
  for (const name of names.map((each) => each.toString('latin1')).sort()) {
    if (isManagerXattr(name) || (!onScoutfs && name.startsWith('scoutfs.'))) continue;
    xattrs.push(`${name}=${(await file.getXattr(Buffer.from(name, 'latin1')))?.toString('hex')}`);
  }
  const { mode, uid, gid, rdev, mtimeNs, atimeNs } = stat;
  return {
    mode, uid, gid, rdev, mtimeNs, xattrs, ...detail.allTimes === true ? { atimeNs } : {},
    ...stat.isDirectory() ? {} : { nlink: stat.nlink },
    ...stat.isSymbolicLink() ? { target: (await file.readLink()).toString('hex') } : {},
    ...stat.isFile() ? { size: stat.size } : {},
    ...stat.isFile() && detail.data === true
      ? { sha256: createHash('sha256').update((detail.read ?? fs.readFileSync)(path)).digest('hex') } : {},
    ...onScoutfs ? await scoutfsFacts(file, detail) : {},
  };
}

/** One line of JSON for each path. A further name of an inode refers to its first. */
export async function describeTree(dir: string, detail: Detail): Promise<Record<string, string>> {
  const tree: Record<string, string> = {};
  const firstNames = new Map<bigint, string>();
  const visit = async (name: string): Promise<void> => {
    const stat = fs.lstatSync(below(dir, name), { bigint: true });
    tree[name] = firstNames.get(stat.ino) ?? JSON.stringify(
      await factsOf(below(dir, name), stat, detail),
      (_, value: unknown) => typeof value === 'bigint' ? String(value) : value);
    if (!firstNames.has(stat.ino)) firstNames.set(stat.ino, `link to ${name}`);
    if (!stat.isDirectory()) return;
    for (const child of fs.readdirSync(below(dir, name), 'latin1').sort()) {
      if (child !== '.scoutfs-archive') await visit(`${name}/${child}`);
    }
  };
  await visit('.');
  return tree;
}
