/**
 * The bodies of the history view's FUSE replies. The encoders of `fuse/protocol.ts` take numbers
 * of up to 53 bits, so the node ids are filled in here.
 */
import type { Attr } from '../../fs/vfs.js';
import * as P from '../../fuse/protocol.js';

/** A body, or an ordinary result of the system call. */
export type Reply = Uint8Array | 'ENOENT' | 'ENODATA' | 'ENXIO' | 'ERANGE' | 'EACCES';

export const EMPTY = new Uint8Array(0);

const U64_BYTES = 8;
const NO_SPACE = { blocks: 0, bfree: 0, bavail: 0, files: 0, ffree: 0, bsize: 4096, nameMax: 255 };

function encoded(lenBytes: number, fill: (view: DataView) => void): Uint8Array {
  const bytes = Buffer.alloc(lenBytes);
  fill(new DataView(bytes.buffer, bytes.byteOffset, lenBytes));
  return bytes;
}

export function entryReply(id: bigint, generation: number, attr: Attr, entrySec: number,
  attrSec: number): Uint8Array {
  return encoded(P.ENTRY_OUT_BYTES, (view) => {
    P.putEntryOut(view, 0, 0, attr, entrySec, attrSec);
    view.setBigUint64(P.ENTRY_OUT.NODE_ID, id, true);
    view.setUint32(P.ENTRY_OUT.GENERATION, generation, true);
    view.setBigUint64(P.ENTRY_OUT.INO, id, true);
  });
}

export function attrReply(id: bigint, attr: Attr, attrSec: number): Uint8Array {
  return encoded(P.ATTR_OUT_BYTES, (view) => {
    P.putAttrOut(view, 0, attr, attrSec);
    view.setBigUint64(P.ATTR_OUT.INO, id, true);
  });
}

export function statxReply(id: bigint, attr: Attr, attrSec: number): Uint8Array {
  return encoded(P.STATX_OUT_BYTES, (view) => {
    P.putStatxOut(view, 0, attr, attrSec);
    view.setBigUint64(P.STATX_OUT.INO, id, true);
  });
}

export function openReply(handle: number, flags: number): Uint8Array {
  return encoded(P.OPEN_OUT_BYTES, (view) => { P.putOpenOut(view, 0, handle, flags); });
}

/** Without blocks, `df` leaves the view out. */
export function statfsReply(): Uint8Array {
  return encoded(P.STATFS_OUT_BYTES, (view) => { P.putStatfsOut(view, 0, NO_SPACE); });
}

export function offsetReply(offset: bigint): Uint8Array {
  return encoded(U64_BYTES, (view) => { view.setBigUint64(0, offset, true); });
}

/** An xattr or a list of them. A caller without a buffer gets the length. */
export function sizedReply(value: Uint8Array, bufferBytes: number): Reply {
  if (bufferBytes > 0) return value.length > bufferBytes ? 'ERANGE' : value;
  return encoded(U64_BYTES, (view) => { view.setUint32(0, value.length, true); });
}
