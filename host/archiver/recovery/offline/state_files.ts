/**
 * The manager's files that a volume has from its first mount, if it is written offline. They mark
 * it as an unfinished rebuild, which no agent serves and any release can complete.
 *
 * Invariant: like those of any rebuild they are new inodes, with numbers that were never issued.
 */
import { LOCK_INODE_GROUP_NR } from '../../../core/format.js';
import type { WallTime } from '../../../env/clock.js';
import { S_IFDIR, S_IFREG } from '../../../fs/inode_item.js';
import { ROOT_INO, decodeLine } from '../../catalogue/line.js';
import { rebuildingXattr } from '../../catalogue/state.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import { Encoder } from './encode.js';
import type { Residue } from './residue.js';
import { RESIDUE_NAME, residueXattrs } from './residue.js';

/** Mounts get whole lock groups of inode numbers. */
export const STATE_INOS = LOCK_INODE_GROUP_NR;

interface StateFacts {
  fmtVers: number;
  firstNewIno: number;
  now: WallTime;
  headId: string;
}

/** @param residue null if only the heads are needed */
export function encodeStateFiles({ fmtVers, firstNewIno, now, headId }: StateFacts,
  residue: Residue | null): Encoder {
  const encoder = new Encoder(fmtVers);
  const time = String(BigInt(now.sec) * 1_000_000_000n + BigInt(now.nsec));
  let ino = firstNewIno;
  const add = (mode: number, dir: number, name: string, xattrs = new Map<string, Buffer>()):
  void => {
    const fields = { ino: ino++, mode, uid: 0, gid: 0, links: [[dir, name]], atime: time,
      mtime: time, ctime: time, crtime: time };
    encoder.add(decodeLine(JSON.stringify(fields)), 0, 0, { contents: null, xattrs });
  };

  add(S_IFDIR | 0o700, ROOT_INO, STATE_DIR);
  add(S_IFREG | 0o600, firstNewIno, 'catalogue', new Map([rebuildingXattr(headId)]));
  add(S_IFREG | 0o600, firstNewIno, 'parts');
  add(S_IFREG | 0o600, firstNewIno, RESIDUE_NAME, residue === null ? undefined
    : residueXattrs(residue));
  return encoder;
}
