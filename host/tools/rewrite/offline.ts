/**
 * Marks all file data offline, as if every file had been released, for a data device without the
 * data. Files keep their sizes, times and versions, so an archive agent can stage them as usual.
 *
 * Unwritten extents become holes. Adjacent extents that are now alike are merged. Spec: data.md 3,
 * format.md 14.4.
 */
import {
  DATA_EXTENT_TYPE, DataExtentVal, FS_ZONE, INODE_TYPE, SEF_OFFLINE, SEF_UNWRITTEN,
} from '../../core/format.js';
import { viewOf } from '../../util/bytes.js';
import { num, setNum, typeOf, zoneOf } from '../check/keys.js';
import type { MakeStage } from './rewrite.js';
import type { Item } from './tree.js';

/** Offsets of the block counts in an inode. */
const ONLINE_OFFSET = 32;
const OFFLINE_OFFSET = 40;

function released(inode: Item): Item {
  const value = inode.value.slice();
  const v = viewOf(value);
  setNum(v, OFFLINE_OFFSET, num(v, OFFLINE_OFFSET) + num(v, ONLINE_OFFSET));
  setNum(v, ONLINE_OFFSET, 0);
  return { ...inode, value };
}

export const offlineStage: MakeStage = (next) => {
  /** The offline extent that the next one may continue. */
  let held: Item | null = null;
  const end = (): void => {
    if (held !== null) next(held);
    held = null;
  };
  const extent = (item: Item): void => {
    const { blkno, flags } = DataExtentVal.read(viewOf(item.value), 0);
    if (flags === SEF_UNWRITTEN || (blkno === 0 && flags === 0)) return;
    const key = item.key.slice();
    const k = viewOf(key);
    const before = held === null ? null : viewOf(held.key);
    if (before !== null && num(before, 0) === num(k, 0)
      && num(before, 8) + 1 === num(k, 8) - num(k, 16) + 1) {
      setNum(k, 16, num(k, 16) + num(before, 16));
    } else {
      end();
    }
    const value = new Uint8Array(DataExtentVal.size);
    DataExtentVal.write(viewOf(value), 0, { blkno: 0, flags: SEF_OFFLINE });
    held = { key, seq: item.seq, value };
  };
  return {
    end,
    put: (item) => {
      const k = viewOf(item.key);
      const type = zoneOf(k, 0) === FS_ZONE ? typeOf(k, 0) : -1;
      if (type === DATA_EXTENT_TYPE) {
        extent(item);
        return;
      }
      end();
      next(type === INODE_TYPE ? released(item) : item);
    },
  };
};
