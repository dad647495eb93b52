/**
 * The payloads of our HOLD command, with which a mount has the leader hold a commit.
 *
 *   request    ╒════╤════╕     response   ╒════════╤═══════╤══════╕
 *              │op 4│id 4│                │status 4│count 4│ body │
 *              ╘════╧════╛                ╘════════╧═══════╧══════╛
 *
 *   begin       count: mounts that did not commit in time; body: the held super block without its
 *               quorum configuration, which would not fit and never changes while mounted
 *   list        count: blocks left until the holds end; body: rid 8, addr 4, age_secs 4 per hold
 *   check, end  neither
 *
 * A mount sends the request only if the greeting response has `GREETING_FLAG_HOLDS`.
 * Spec: net.md 2.2.
 */
import { SuperBlock } from '../core/format.js';
import { errnoError } from '../observe/errors.js';
import { viewOf } from '../util/bytes.js';
import type { Codec } from './messages.js';
import { encode } from './messages.js';

const OPS = ['begin', 'check', 'end', 'list'] as const;
const STATUSES = ['ok', 'unknown', 'noSpace', 'tooMany'] as const;
export type HoldStatus = (typeof STATUSES)[number];

export interface HoldRequest {
  op: (typeof OPS)[number];
  /** Chosen by the mount, so that it can end a hold whose beginning is still outstanding. */
  id: number;
}

export interface HoldResponse {
  status: HoldStatus;
  count: number;
  body: Uint8Array;
}

export interface HoldEntry {
  rid: bigint;
  addr: number;
  ageSec: number;
}

const HEAD_BYTES = 8;
const ENTRY_BYTES = 16;
const [QCONF_START, QCONF_END] = [112, 600];
const U32_MAX = 0xffffffff;

function named<T>(names: readonly T[], nr: number): T {
  const name = names[nr];
  if (name === undefined) throw errnoError('EINVAL', `HOLD: unknown code ${nr}`);
  return name;
}

export const HoldRequestCodec: Codec<HoldRequest> = {
  size: HEAD_BYTES,
  read: (v, o) => ({ op: named(OPS, v.getUint32(o, true)), id: v.getUint32(o + 4, true) }),
  write(v, o, { op, id }) {
    v.setUint32(o, OPS.indexOf(op), true);
    v.setUint32(o + 4, id, true);
  },
};

export const HoldResponseCodec = {
  size: -1,
  sizeOf: ({ body }: HoldResponse): number => HEAD_BYTES + body.length,
  /** @throws EMSGSIZE, EINVAL */
  read(v: DataView, o: number): HoldResponse {
    if (v.byteLength - o < HEAD_BYTES) throw errnoError('EMSGSIZE', 'HOLD: short response');
    return {
      status: named(STATUSES, v.getUint32(o, true)), count: v.getUint32(o + 4, true),
      body: new Uint8Array(v.buffer, v.byteOffset, v.byteLength).slice(o + HEAD_BYTES),
    };
  },
  write(v: DataView, o: number, { status, count, body }: HoldResponse): void {
    v.setUint32(o, STATUSES.indexOf(status), true);
    v.setUint32(o + 4, Math.min(count, U32_MAX), true);
    new Uint8Array(v.buffer, v.byteOffset, v.byteLength).set(body, o + HEAD_BYTES);
  },
};

export function packSuper(sb: SuperBlock): Uint8Array {
  const bytes = encode(SuperBlock, sb);
  return Buffer.concat([bytes.subarray(0, QCONF_START), bytes.subarray(QCONF_END)]);
}

/** @param known any super block of the volume @throws EMSGSIZE */
export function unpackSuper(body: Uint8Array, known: SuperBlock): SuperBlock {
  if (body.length !== SuperBlock.size - (QCONF_END - QCONF_START)) {
    throw errnoError('EMSGSIZE', `HOLD: super block of ${body.length} bytes`);
  }
  const bytes = encode(SuperBlock, known);
  bytes.set(body.subarray(0, QCONF_START));
  bytes.set(body.subarray(QCONF_START), QCONF_END);
  return SuperBlock.read(viewOf(bytes), 0);
}

export function packEntries(entries: readonly HoldEntry[]): Uint8Array {
  const body = new Uint8Array(entries.length * ENTRY_BYTES);
  const v = viewOf(body);
  entries.forEach(({ rid, addr, ageSec }, i) => {
    v.setBigUint64(i * ENTRY_BYTES, rid, true);
    v.setUint32(i * ENTRY_BYTES + 8, addr, true);
    v.setUint32(i * ENTRY_BYTES + 12, ageSec, true);
  });
  return body;
}

export function unpackEntries(body: Uint8Array): HoldEntry[] {
  const v = viewOf(body);
  return Array.from({ length: Math.floor(body.length / ENTRY_BYTES) }, (_, i) => ({
    rid: v.getBigUint64(i * ENTRY_BYTES, true), addr: v.getUint32(i * ENTRY_BYTES + 8, true),
    ageSec: v.getUint32(i * ENTRY_BYTES + 12, true),
  }));
}
