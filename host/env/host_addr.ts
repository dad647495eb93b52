/**
 * The IPv4 addresses of this host, and the network that they belong to.
 */
import { readlinkSync } from 'node:fs';
import { networkInterfaces } from 'node:os';
import { readSafe } from './os/proc.js';

/** This process's network namespace, by the name that the kernel gives it; '' without any. */
export function networkNamespace(): string {
  try {
    return readlinkSync('/proc/self/ns/net');
  } catch {
    return '';
  }
}

function addrOf(dotted: string): number {
  return dotted.split('.').reduce((n, part) => n * 256 + Number(part), 0);
}

/**
 * Whether an address (host order) is on an interface that is up and has a carrier; 127.0.0.0/8
 * always is. Node lists only those interfaces.
 */
export function hasCarrier(addr: number): boolean {
  if (addr >>> 24 === 127) return true;
  return Object.values(networkInterfaces()).some((list) => (list ?? []).some((i) =>
    i.family === 'IPv4' && addrOf(i.address) === addr));
}

/**
 * Whether an address (host order) belongs to this host. Without a carrier the kernel keeps the
 * address's local route, and processes of this host still reach each other through it.
 */
export function isLocalAddr(addr: number): boolean {
  if (hasCarrier(addr)) return true;
  // Each leaf of the routing trie is an address, followed by one line for each of its routes.
  return readSafe('/proc/self/net/fib_trie').split('|-- ').some((leaf) =>
    leaf.includes(' /32 host LOCAL') && addrOf(leaf.slice(0, leaf.indexOf('\n'))) === addr);
}
