/**
 * What a recovered pin needs besides its xattr: a position in its new directory, and an entry for
 * its user (`quota/user_usage.ts`). The keeper and `archive pins` search only for such users.
 *
 * Invariants
 *   - a user is entered before the first pin is set, so a kill leaves no pin without an entry
 *   - an entry exceeds every limit, so the user's next request counts the files again
 */
import type { InodeLine, Xattr } from '../catalogue/line.js';
import { PIN_REVOKED, decodePin, endOfEntries, isPinName, unexpired, withNext }
  from '../state/file_pins.js';
import { STATE } from '../state/keys.js';
import { State } from '../state/state.js';
import { ON_FILE } from '../state/xattrs.js';
import { typeOf } from '../volume/file_type.js';
import { SAM_FLAGS, STAGE_FAILED, STAGE_REQUESTED, decodeFlags } from '../volume/gateway.js';
import { withOpen } from '../volume/row_pages.js';
import type { Volume } from '../volume/volume.js';
import type { TreeFile } from './tree.js';

const PREFIXES = [ON_FILE.pin.xattr, ON_FILE.request.xattr];
const UNCOUNTED = 2 ** 40;

const isPin = ({ name }: Xattr): boolean => isPinName(name.toString('latin1'));

/** The entries have the pins of their own lines, so only later ones inherit the directory's. */
export async function withOwnPosition(volume: Volume, file: TreeFile, inode: InodeLine):
Promise<InodeLine> {
  if (typeOf(inode) !== 'directory' || !inode.xattrs.some(isPin)) return inode;

  const next = await withOpen(volume, (await file.inode()).ino, endOfEntries) ?? 0n;
  return { ...inode, xattrs: inode.xattrs.map((xattr) =>
    (isPin(xattr) ? { name: xattr.name, value: withNext(xattr.value, next) } : xattr)) };
}

/** Leaves out the xattrs that an agent changes by itself when it stages or reviews pins. */
export function withoutAgentChanges(inode: InodeLine, nowMs: number): InodeLine {
  const xattrs = inode.xattrs.flatMap(({ name, value }) => {
    const text = name.toString('latin1');
    if (text === SAM_FLAGS) {
      const flags = decodeFlags(value) & ~(STAGE_REQUESTED | STAGE_FAILED);
      return flags === 0n ? [] : { name, value: Buffer.from(String(flags)) };
    }

    const isExpired = isPinName(text) && unexpired([decodePin(0, value)], nowMs).length === 0;
    const isTransient = text === PIN_REVOKED || text.startsWith(ON_FILE.request.xattr);
    return isExpired || isTransient ? [] : { name, value };
  });
  return { ...inode, xattrs };
}

/** @returns null unless that is the xattr of a user's pin or stage request */
export function pinOwnerOf(name: string): number | null {
  const prefix = PREFIXES.find((each) => name.startsWith(each));
  const uid = prefix === undefined ? NaN : Number(name.slice(prefix.length));
  return Number.isSafeInteger(uid) ? uid : null;
}

export class PinOwners {
  private readonly uids = new Set<number>();

  constructor(private readonly volume: Volume) {}

  /** @param names of the xattrs of one inode */
  async note(names: Iterable<string>): Promise<void> {
    for (const name of names) {
      const uid = pinOwnerOf(name);
      if (uid === null || this.uids.has(uid)) continue;

      this.uids.add(uid);
      await this.enter(uid);
    }
  }

  noteLines(...lines: (InodeLine | undefined)[]): Promise<void> {
    const xattrs = [...new Set(lines)].flatMap((line) => line?.xattrs ?? []);
    return this.note(xattrs.map(({ name }) => name.toString('latin1')));
  }

  /** Call it after a commit: a running keeper removes an entry while it finds no pin for it. */
  async enterAgain(): Promise<void> {
    for (const uid of this.uids) await this.enter(uid);
  }

  private async enter(uid: number): Promise<void> {
    await using state = await State.open(this.volume);
    await state.set(STATE.usage.of(uid),
      { files: UNCOUNTED, bytes: 0, requests: UNCOUNTED, serial: undefined });
  }
}
