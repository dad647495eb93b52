/**
 * The control files of online dumps and checks, as the daemon and the commands both know them.
 *
 * A process opens `hold` for writing, and closing that file ends its hold. Each write is a
 * request, `begin`, `check` or `end`, and a read at offset 0 then returns its result:
 *
 *   ok [LATE-MOUNTS SUPER-BLOCK-IN-HEX]
 *   error MESSAGE
 *
 * `debug/holds` lists the leader's holds. Writing `dumped` to it records a good dump, and
 * `dump_period SECONDS` the period of the scheduled dumps.
 *
 *   hold rid 5a5b0c7e9d1f2a3b addr 10.0.0.2 secs_since 35 room 250000    room: 64 KiB blocks
 *   dump time 1700000000
 */
export const HOLD_FILE = 'hold';
export const HOLDS_FILE = 'debug/holds';
export const DUMPED = 'dumped';
export const DUMP_PERIOD = 'dump_period';

export interface ShownHold {
  /** The owner's mount, as 16 hex digits, and its address. */
  rid: string;
  addr: string;
  seconds: number;
  /** Metadata blocks that can still be allocated before the leader ends the hold. */
  roomBlocks: number;
}

export function holdLine({ rid, addr, seconds, roomBlocks }: ShownHold): string {
  return `hold rid ${rid} addr ${addr} secs_since ${seconds} room ${roomBlocks}\n`;
}

export function parseHolds(text: string): ShownHold[] {
  return [...text.matchAll(/^hold rid (\w+) addr (\S+) secs_since (\d+) room (\d+)/gm)]
    .map(([, rid = '', addr = '', seconds, room]) =>
      ({ rid, addr, seconds: Number(seconds), roomBlocks: Number(room) }));
}
