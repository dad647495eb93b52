/**
 * The leader's holds on commits, as `scoutfs cluster` and `scoutfs doctor` show them.
 */
import { BLOCK_LG_SIZE } from '../core/format.js';
import type { ShownHold } from '../observe/hold_lines.js';
import { HOLDS_FILE, parseHolds } from '../observe/hold_lines.js';
import { bytesText, hex16 } from '../util/text.js';
import type { MountReply } from './cluster_view.js';

/** Every mount lists the holds of the whole volume, unless it has no leader. */
export function holdsOf(replies: readonly MountReply[], fsid: string): ShownHold[] {
  return replies.filter((r) => hex16(r.mount.fsid) === fsid)
    .map((r) => parseHolds(r.files?.get(HOLDS_FILE) ?? '')).find((all) => all.length > 0) ?? [];
}

export function holdText({ rid, addr, seconds, roomBlocks }: ShownHold): string {
  return `an online dump or check on ${addr} (mount ${rid}) has held a commit for ${seconds} s; ` +
    `it fails if ${bytesText(roomBlocks * BLOCK_LG_SIZE)} more metadata space is used`;
}

export function holdSection(holds: readonly ShownHold[]): string[] {
  return holds.length === 0 ? [] : ['', 'Holds:', ...holds.map((h) => `  ${holdText(h)}`)];
}
