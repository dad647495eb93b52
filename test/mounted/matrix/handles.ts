/**
 * The file handles that NFS clients hold: those of every file that the site has ever had.
 *
 * A file keeps its identity by its inode number while the volume lives, and by its path through a
 * recovery. A replaced file can come back at its successor's path, and is known by its mtime.
 * A handle must open the file for which it was made, or be stale.
 */
import * as fs from 'node:fs';
import { errnoName } from '../../../host/observe/errors.js';
import { handleOf, openHandle } from '../../lib/handles.js';
import { AT_SYMLINK_FOLLOW, O } from '../../lib/syscalls.js';
import type { Facts } from './facts.js';
import { bytesOf, walk } from './facts.js';
import { DIR } from './shell.js';

interface File {
  /** Its path when it was first seen, and a number that makes that unique. */
  id: string;
  ino: string;
  path: string;
  mtime: string;
  handle: string;
}

/** Plain data, so that it can be saved with the site. */
export interface Clients {
  /** The files that the volume had when it was last seen. */
  files: File[];
  /** The file for which each handle was made, as it was then. */
  handles: Record<string, File>;
}

function currentFiles(): Omit<File, 'id'>[] {
  return walk(DIR).flatMap(([path, stat]) => {
    if (typeof stat === 'string') return [];

    // The name need not be UTF-8.
    const fd = fs.openSync(bytesOf(DIR, path), O.PATH | O.NOFOLLOW);
    const { type, bytes } = handleOf(`/proc/self/fd/${fd}`, undefined, AT_SYMLINK_FOLLOW);
    fs.closeSync(fd);
    return { path, ino: `${stat.ino}`, mtime: `${stat.mtimeNs}`,
      handle: `${type}:${bytes.toString('hex')}` };
  });
}

function identify(clients: Clients, by: 'ino' | 'path'): File[] {
  const ids = new Map(clients.files.map((file) => [file[by], file.id]));
  const serial = Object.keys(clients.handles).length;
  const idsByInode = new Map<string, string>();

  return currentFiles().map((file) => {
    const id = idsByInode.get(file.ino) ?? ids.get(file[by]) ?? `${file.path} (${serial})`;
    idsByInode.set(file.ino, id);
    return { id, ...file };
  });
}

/** Follows the changes of the living volume, and takes the handles of its new files. */
export function takeHandles(clients: Clients): void {
  clients.files = identify(clients, 'ino');
  for (const file of clients.files) clients.handles[file.handle] ??= file;
}

/** @returns the inode number, or the name of the error */
function open(mountFd: number, handle: string): string {
  const [type = '', hex = ''] = handle.split(':');
  const fd = openHandle(mountFd, { type: Number(type), bytes: Buffer.from(hex, 'hex') }, O.PATH);
  if (fd < 0) return errnoName(-fd);

  const { ino } = fs.fstatSync(fd, { bigint: true });
  fs.closeSync(fd);
  return `${ino}`;
}

function withMount<T>(use: (mountFd: number) => T): T {
  const mountFd = fs.openSync(DIR, 'r');
  try {
    return use(mountFd);
  } finally {
    fs.closeSync(mountFd);
  }
}

/** Follows a recovery. @returns for each path, whether its last handle is still valid */
export function followRecovery(clients: Clients): Facts {
  const facts = withMount((mountFd) => Object.fromEntries(clients.files.map(({ path, handle }) => {
    const opened = open(mountFd, handle);
    return [path, { handle: opened.startsWith('E') ? opened : 'valid' }];
  })));

  clients.files = identify(clients, 'path');
  return facts;
}

/** @returns a line for each handle that opens another file */
export function misdirectedHandles(clients: Clients): string[] {
  const files = new Map(identify(clients, 'ino').map((file) => [file.ino, file]));

  return withMount((mountFd) => Object.entries(clients.handles).flatMap(([handle, was]) => {
    const opened = open(mountFd, handle);
    const file = files.get(opened);
    const hasComeBack = file?.path === was.path && file.mtime === was.mtime;
    if (opened === 'ESTALE' || file?.id === was.id || hasComeBack) return [];
    return `the handle of ${was.id} opens ${file?.path ?? opened}`;
  }));
}
