/**
 * The stored form of *calls*, with which a process has an agent on another host use a target for
 * it (`store/caller.ts`, `agent/call_server.ts`). The xattrs are on the file `agents`:
 *
 *   arc.caller.CALLER                 a lease, while the caller has calls
 *   arc.call.CALLER.NR.AGENT.PAGE     {kind,...}; removing it withdraws the call
 *   arc.reply.CALLER.NR.AGENT.PAGE    the result, or {error}
 *
 * Invariants
 *   - page 0 of a message is written last and removed first, and its last page is not full
 *   - every call can safely run twice
 */
import type { Fields } from '../../observe/archive/stored.js';
import { ARC, decodeJson, encodeJson } from '../../observe/archive/stored.js';
import type { Inode } from '../volume/volume.js';
import { ON_AGENTS } from './xattrs.js';

export const CALLER = ON_AGENTS.caller.xattr;
const PAGE = /^scoutfs\.hide\.arc\.(?:call|reply)\.((\w+)\.\d+\.(\w+\.\w+))\.\d+$/;
const PAGE_BYTES = 65_535;

type Direction = 'call' | 'reply';
export type CallKind = 'stage' | 'split' | 'catalogue' | 'copy' | 'release' | 'queue';

export interface Page {
  name: string;
  /** `CALLER.NR.AGENT` */
  id: string;
  caller: string;
  agent: string;
}

export const pageName = (direction: Direction, id: string, nr = 0): string =>
  `${ARC}${direction}.${id}.${nr}`;

/** In the order of their removal. */
export function pagesOf(names: Iterable<string>): Page[] {
  return [...names].sort().flatMap((name) => {
    const [, id, caller = '', agent = ''] = PAGE.exec(name) ?? [];
    return id === undefined ? [] : { name, id, caller, agent };
  });
}

export async function writeMessage(file: Inode, direction: Direction, id: string, message: object):
Promise<void> {
  const bytes = encodeJson(message);
  for (let nr = Math.floor(bytes.length / PAGE_BYTES); nr >= 0; nr--) {
    await file.setXattr(pageName(direction, id, nr),
      bytes.subarray(nr * PAGE_BYTES, (nr + 1) * PAGE_BYTES));
  }
}

/** @returns null if it has been removed */
export async function readMessage(file: Inode, direction: Direction, id: string):
Promise<Fields | null> {
  for (const pages: Buffer[] = []; ;) {
    const page = await file.getXattr(pageName(direction, id, pages.length));
    if (page === null) return null;
    pages.push(page);
    if (page.length < PAGE_BYTES) return decodeJson(Buffer.concat(pages), `${direction} ${id}`);
  }
}
