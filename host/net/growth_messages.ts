/**
 * The payloads of our commands GROW_VOLUME and GET_DEVICE_SIZES.
 *
 *   GET_DEVICE_SIZES response   ╒═════════════╤═════════════╕
 *                               │meta_blocks 8│data_blocks 8│
 *                               ╘═════════════╧═════════════╛
 *   GROW_VOLUME request         that of RESIZE_DEVICES
 *   GROW_VOLUME response        ╒═════════╤═════════╤═════════╕
 *                               │refused 4│omitted 4│mounts...│
 *                               ╘═════════╧═════════╧═════════╛
 *   mount                       ╒═════╤══════╤═══════╤═════════════╤═════════════╕
 *                               │rid 8│addr 4│state 4│meta_blocks 8│data_blocks 8│
 *                               ╘═════╧══════╧═══════╧═════════════╧═════════════╛
 *
 * Neither command is sent unless both greetings have `GREETING_FLAG_GROWTH`. Spec: net.md 2.2.
 */
import { setU64, u64 } from '../core/u64.js';
import { errnoError } from '../observe/errors.js';
import type { Codec } from './messages.js';
import { PAYLOAD_BYTES_MAX } from './messages.js';

/** In blocks of 64 KiB and 4 KiB. */
export interface DeviceSizes {
  metaBlocks: number;
  dataBlocks: number;
}

export const NO_SIZES: DeviceSizes = { metaBlocks: 0, dataBlocks: 0 };

/** An `unsupported` mount runs upstream's module or an earlier release. */
const STATES = ['tooSmall', 'silent', 'unsupported'] as const;

/** A mount that has not confirmed the new sizes. */
export interface UnconfirmedMount {
  rid: bigint;
  addr: number;
  state: (typeof STATES)[number];
  /** Zero unless the state is `tooSmall`. */
  sizes: DeviceSizes;
}

export interface GrowthReport {
  isRefused: boolean;
  /** The causes of a refusal; otherwise the mounts that have not confirmed the sizes. */
  mounts: readonly UnconfirmedMount[];
  /** The number of further such mounts, which do not fit in the response. */
  omittedNr: number;
}

const HEAD_BYTES = 8;
const ENTRY_BYTES = 32;
const ADDR_AT = 8;
const STATE_AT = 12;
const SIZES_AT = 16;
const MOUNTS_MAX = Math.floor((PAYLOAD_BYTES_MAX - HEAD_BYTES) / ENTRY_BYTES);

export function growthReport(isRefused: boolean, all: readonly UnconfirmedMount[]): GrowthReport {
  const mounts = all.slice(0, MOUNTS_MAX);
  return { isRefused, mounts, omittedNr: all.length - mounts.length };
}

export const DeviceSizesCodec: Codec<DeviceSizes> = {
  size: 16,
  read: (v, o) => ({ metaBlocks: u64(v, o), dataBlocks: u64(v, o + 8) }),
  write(v, o, { metaBlocks, dataBlocks }) {
    setU64(v, o, metaBlocks);
    setU64(v, o + 8, dataBlocks);
  },
};

function readMount(v: DataView, at: number): UnconfirmedMount {
  const state = STATES[v.getUint32(at + STATE_AT, true)];
  if (state === undefined) throw errnoError('EINVAL', 'GROW_VOLUME: unknown state of a mount');

  return {
    rid: v.getBigUint64(at, true), addr: v.getUint32(at + ADDR_AT, true), state,
    sizes: DeviceSizesCodec.read(v, at + SIZES_AT),
  };
}

export const GrowthReportCodec = {
  size: -1,
  sizeOf: ({ mounts }: GrowthReport): number => HEAD_BYTES + mounts.length * ENTRY_BYTES,
  /** @throws EMSGSIZE, EINVAL */
  read(v: DataView, o: number): GrowthReport {
    const nr = (v.byteLength - o - HEAD_BYTES) / ENTRY_BYTES;
    if (!Number.isInteger(nr)) throw errnoError('EMSGSIZE', 'GROW_VOLUME: partial response');

    return {
      isRefused: v.getUint32(o, true) !== 0, omittedNr: v.getUint32(o + 4, true),
      mounts: Array.from({ length: nr }, (_, i) => readMount(v, o + HEAD_BYTES + i * ENTRY_BYTES)),
    };
  },
  write(v: DataView, o: number, { isRefused, mounts, omittedNr }: GrowthReport): void {
    v.setUint32(o, Number(isRefused), true);
    v.setUint32(o + 4, omittedNr, true);
    mounts.forEach(({ rid, addr, state, sizes }, i) => {
      const at = o + HEAD_BYTES + i * ENTRY_BYTES;
      v.setBigUint64(at, rid, true);
      v.setUint32(at + ADDR_AT, addr, true);
      v.setUint32(at + STATE_AT, STATES.indexOf(state), true);
      DeviceSizesCodec.write(v, at + SIZES_AT, sizes);
    });
  },
};
