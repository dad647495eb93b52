/**
 * Omits the archive manager's state directory from listings of the root, so that programs that walk
 * the tree neither change nor delete it. Lookups and the READ_DIRECTORY ioctl still find it, and
 * the root's size and link count include it. Decision: docs/decisions/0051-tree-walkers.md.
 */
import { ROOT_INO } from '../core/constants.js';
import { STATE_DIR } from '../observe/archive/state_dir.js';
import type { DirSink } from './vfs.js';

const NAME = Buffer.from(STATE_DIR);
const DT_DIR = 4;
/**
 * To open an uncached directory by handle, the kernel searches its parent for the name. It opens
 * the parent without any flag; processes and nfsd's clients have O_LARGEFILE or O_DIRECTORY.
 * Source: Linux, fs/exportfs/expfs.c.
 */
const GET_NAME_FLAGS = 0;

/** The sink for a READDIR of `dir` through a handle with these flags. */
export function withoutStateDir(sink: DirSink, dir: number, openFlags: number): DirSink {
  if (dir !== ROOT_INO || openFlags === GET_NAME_FLAGS) return sink;

  return {
    get end() { return sink.end ?? null; },
    set end(end) { sink.end = end; },
    add(ino, pos, type, bytes, off, len) {
      const isState = type === DT_DIR && NAME.equals(bytes.subarray(off, off + len));
      return isState || sink.add(ino, pos, type, bytes, off, len);
    },
  };
}
