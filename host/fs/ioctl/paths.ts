/**
 * Ioctls that find the names of an inode through its back references.
 *
 *   2 INO_PATH               a path, from one of its links up to the root
 *  17 GET_REFERRING_ENTRIES  the links themselves, as records
 *
 * A path is assembled one inode at a time, and no lock is held between steps. With concurrent
 * renames, the whole path may never have existed at any one time.
 *
 * Spec: ioctl.md 3.
 */
import { ROOT_INO } from '../../core/constants.js';
import type { Items } from '../../core/items.js';
import { errnoError } from '../../observe/errors.js';
import type { Link } from '../backrefs.js';
import { linkOf, refsOf } from '../backrefs.js';
import type { Handlers, Step } from './frame.js';
import { InoPathResult } from './table.js';
import type { ArgOf } from './table.js';

/** Maximum consecutive attempts that end at a directory without links. */
const LOST_MAX = 10;
/** Size of the result's header. The padding after it is left untouched. */
const HEADER_BYTES = 18;
const SLASH = Uint8Array.of(0x2f);
const NUL = Uint8Array.of(0);

export interface PathDeps {
  items: Items;
}

export function pathIoctls(d: PathDeps): Handlers {
  return {
    INO_PATH: ({ arg }) => pathStep(d.items, arg),

    GET_REFERRING_ENTRIES: ({ arg }) => {
      let from: { dirIno: bigint; dirPos: bigint } = arg;
      let room = arg.entriesBytes;
      let addr = arg.entriesPtr;
      let result = 0;
      return (op) => {
        const roomBytes = room > BigInt(2 ** 31 - 1) ? 2 ** 31 - 1 : Number(room);
        const refs = refsOf(d.items, op, arg.ino, from.dirIno, from.dirPos, roomBytes);
        if (refs === null) {
          if (result === 0) throw errnoError('EINVAL');
          return { result };
        }
        const { next, bytes } = refs;
        const stores = [{ addr, bytes }];
        result += refs.nr;
        addr += BigInt(bytes.length);
        room -= BigInt(bytes.length);
        if (next !== null) from = { dirIno: next.second, dirPos: next.third };
        return { result, stores, more: next !== null };
      };
    },
  };
}

function pathStep(items: Items, arg: ArgOf<'INO_PATH'>): Step {
  /** From the inode upwards. */
  let links: Link[] = [];
  let pathBytes = 0;
  let lost = 0;
  return (op) => {
    for (;;) {
      const child = links.at(-1);
      const link = child === undefined ? linkOf(items, op, arg.ino, arg.dirIno, arg.dirPos)
        : linkOf(items, op, child.at.dirIno, 0n, 0n);
      if (link === null) {
        if (child === undefined) throw errnoError('ENOENT');
        lost += 1;
        if (lost === LOST_MAX) throw errnoError('ELOOP');
        links = [];
        pathBytes = 0;
        continue;
      }
      links.push(link);
      // with a slash or the NUL
      pathBytes += link.name.length + 1;
      if (InoPathResult.size + pathBytes > arg.resultBytes) throw errnoError('ENAMETOOLONG');
      if (link.at.dirIno === BigInt(ROOT_INO)) return { result: 0, stores: stored(arg, links) };
    }
  };
}

function stored(arg: ArgOf<'INO_PATH'>, links: readonly Link[]):
{ addr: bigint; bytes: Uint8Array }[] {
  const path = Buffer.concat(links.flatMap((l, i) => [i === 0 ? NUL : SLASH, l.name]).reverse());
  const { dirIno = 0n, dirPos = 0n } = links[0]?.at ?? {};
  const header = InoPathResult.encode({ dirIno, dirPos, pathBytes: path.length });
  return [
    { addr: arg.resultPtr, bytes: header.subarray(0, HEADER_BYTES) },
    { addr: arg.resultPtr + BigInt(InoPathResult.size), bytes: path },
  ];
}
