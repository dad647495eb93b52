/**
 * The quorum slots of `scoutfs setup`: those that `--members` asks for, and the one of this host.
 *
 * Invariants
 *   - the super block is the only list of members, and a host finds its slot there by its address
 *   - a host that stays a member keeps its slot number, so its line in fstab stays valid
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { QUORUM_MAX_SLOTS } from '../../core/format.js';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { isLocalAddr } from '../../env/host_addr.js';
import { ipv4String, parseIpv4, sourceAddrFor } from '../../env/net.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, optionOf } from '../../mount/fstab.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Args } from '../args.js';
import { UsageError } from '../args.js';
import type { Setup } from './plan.js';
import { refuse } from './plan.js';

const MULTICAST_FIRST_OCTET = 224;

export const joinPathOf = (s: Pick<Setup, 'configDir'>): string =>
  join(s.configDir, 'cluster.join');
export const isLoopback = (addr: number): boolean => addr >>> 24 === 127;
export const addrsOf = (slots: readonly SlotConfig[]): number[] => slots.map(({ addr }) => addr);
export const addrsText = (addrs: readonly number[]): string => addrs.map(ipv4String).join(', ');

function parseMember(text: string): number {
  let addr: number;
  try {
    addr = parseIpv4(text);
  } catch (e) {
    throw new UsageError(`--members: ${asScoutfsError(e).message}; list the static IPv4 addresses `
      + 'of the hosts, such as 10.0.0.1,10.0.0.2,10.0.0.3');
  }

  if (addr >>> 24 !== 0 && addr >>> 24 < MULTICAST_FIRST_OCTET) return addr;
  throw new UsageError(`--members: ${text} is not the address of a host`);
}

/** @returns null without `--members` */
export function givenMembers(args: Pick<Args, 'values'>): number[] | null {
  const lists = args.values('members');
  if (lists.length === 0) return null;

  const members = lists.join().trim().split(/\s*,\s*|\s+/).map(parseMember);
  const twice = members.find((addr, i) => members.indexOf(addr) !== i);
  if (twice !== undefined) throw new UsageError(`--members lists ${ipv4String(twice)} twice`);
  if (members.length > QUORUM_MAX_SLOTS) {
    throw new UsageError(`--members takes at most ${QUORUM_MAX_SLOTS} addresses: list three or `
      + 'five; other hosts can join without being members');
  }
  if (members.length > 1 && members.some(isLoopback)) {
    throw new UsageError('--members: other hosts cannot reach a loopback address');
  }
  if (members.length === 2) {
    throw new UsageError('two members can power each other off when the network fails (split '
      + 'brain): list three, or only this host and let the other join without failover');
  }
  return members;
}

export function checkIsMember(members: readonly number[]): void {
  const own = members.filter(isLocalAddr);
  if (own.length === 0) {
    refuse(`this host has none of the addresses ${addrsText(members)}: add its own to --members`);
  }
  if (own.length > 1) {
    refuse(`${addrsText(own)} are all addresses of this host: list each host once in --members`);
  }
}

/** A leader fences this host by the address from which it has connected. */
export async function sourceAddrs(members: readonly number[]): Promise<number[]> {
  const sources = await Promise.all(members.filter((a) => !isLocalAddr(a)).map(sourceAddrFor));
  return [...new Set(sources.filter((addr) => addr !== null))];
}

/** @param ownNr the present slot of this host, whose address can change */
export function slotsFor(members: readonly number[], present: readonly SlotConfig[],
  ownNr: number | null): SlotConfig[] {
  const kept = present.filter(({ addr }) => members.includes(addr));
  const slots = kept.filter(({ addr }, i) => addrsOf(kept).indexOf(addr) === i);
  const port = present[0]?.port ?? 0;
  const isFree = (nr: number): boolean => slots.every((slot) => slot.nr !== nr);

  for (const addr of [...members.filter(isLocalAddr), ...members]) {
    if (addrsOf(slots).includes(addr)) continue;
    let nr = isLocalAddr(addr) && ownNr !== null && isFree(ownNr) ? ownNr : 0;
    while (!isFree(nr)) nr++;
    slots.push({ nr, addr, port });
  }
  return slots.sort((a, b) => a.nr - b.nr);
}

/** The only member of a cluster differs from a single host in having a join file. */
export function isClusterVolume(s: Setup, [slot, ...more]: readonly SlotConfig[]): boolean {
  if (slot === undefined || more.length > 0 || !isLocalAddr(slot.addr)) return true;
  return !isLoopback(slot.addr) && (s.args.flag('join') || fs.existsSync(joinPathOf(s)));
}

/** @returns null if this host is not a member */
export function ownSlotNr(s: Setup, slots: readonly SlotConfig[], entry: FstabEntry | undefined):
number | null {
  const listed = slots.find(({ nr }) => String(nr) === optionOf(entry, 'quorum_slot_nr'));
  const own = [listed, ...slots].find((slot) => slot !== undefined && isLocalAddr(slot.addr));
  if (own !== undefined || listed === undefined) return own?.nr ?? null;
  if (s.args.flag('members')) return listed.nr;

  // An interface that is not configured yet must not cost the host its membership.
  return refuse(`this host lacks the address ${ipv4String(listed.addr)} of its quorum slot: `
    + `configure it, or if the host is no longer a member, remove quorum_slot_nr from ${FSTAB}`);
}
