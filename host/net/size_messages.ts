/**
 * The payload of our command PUSH_SIZE, with which a mount tells the others that a file has grown.
 *
 *   request   ╒═════╤══════╤══════╤═════╤═════╤═════╕     response: empty
 *             │ino 8│size 8│mode 4│uid 4│gid 4│pad 4│
 *             ╘═════╧══════╧══════╧═════╧═════╧═════╛
 *
 * It is sent only if both greetings have `GREETING_FLAG_SIZES`. Spec: net.md 2.2.
 */
import type { BytePos } from '../core/bytepos.js';
import { readPos, setPos } from '../core/bytepos.js';
import { setU64, u64 } from '../core/u64.js';
import type { Codec } from './messages.js';

export interface PushedSize {
  ino: number;
  size: BytePos;
  mode: number;
  uid: number;
  gid: number;
}

export const PushedSizeCodec: Codec<PushedSize> = {
  size: 32,
  read: (v, o) => ({
    ino: u64(v, o), size: readPos(v, o + 8), mode: v.getUint32(o + 16, true),
    uid: v.getUint32(o + 20, true), gid: v.getUint32(o + 24, true),
  }),
  write(v, o, { ino, size, mode, uid, gid }) {
    setU64(v, o, ino);
    setPos(v, o + 8, size);
    v.setUint32(o + 16, mode, true);
    v.setUint32(o + 20, uid, true);
    v.setUint32(o + 24, gid, true);
  },
};
