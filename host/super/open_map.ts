/**
 * The file system's interface to the open inode map, built on the mount's own map and the server's
 * responses.
 */
import type { Core } from '../core/core.js';
import type { LockPtr } from '../core/items.js';
import type { OpenInoMap, OpenInoMapArgs } from '../core/format.js';
import {
  ORPHAN_TYPE, ORPHAN_ZONE, ROOT_INO,
} from '../core/constants.js';
import { BtreeRoot, Key } from '../core/format.js';
import { keyBytes } from '../core/keys.js';
import { Rec, TreeReader } from '../core/trees.js';
import type { OrphanSource } from '../fs/orphan_scan.js';
import type { OpenMap, RemoteOpen } from '../fs/context.js';
import type { Client } from '../mount/client.js';
import type { LockClient } from '../mount/lock.js';
import { InoBits, OmapClient } from '../mount/omap.js';

/** Orphans read at a time. */
const ORPHAN_BATCH = 256;

export class MountOpenMap implements OpenMap {
  private readonly map = new OmapClient();
  /** A response is valid for the lock hold that requested it, which `writeSeq` identifies. */
  private readonly known = new Map<number, { writeSeq: number; bits: InoBits }>();

  constructor(private readonly client: Client, private readonly locks: LockClient) {}

  save(): number[] { return this.map.save(); }

  restore(inos: readonly number[]): void {
    for (const ino of inos) this.set(ino);
  }

  isOpen(ino: number): boolean { return this.map.test(ino); }

  set(ino: number): void {
    if (!this.map.test(ino)) this.map.set(ino);
  }

  clear(ino: number): void {
    if (this.map.test(ino)) this.map.clear(ino);
  }

  fetchGroup(group: number, ptr: LockPtr): RemoteOpen | Promise<RemoteOpen> {
    const writeSeq = this.locks.writeSeqOf(ptr);
    const known = this.known.get(group);
    if (known?.writeSeq === writeSeq) return known.bits;
    return this.request(group, writeSeq);
  }

  /** Responds to the server immediately, whatever locks are held. */
  reply(args: OpenInoMapArgs): OpenInoMap {
    return this.map.reply(args);
  }

  /** What an orphan scan reads: the merged file system tree, roots sampled once per pass. */
  source(core: Core): Pick<OrphanSource, 'readOrphans' | 'requestGroup'> {
    let root: BtreeRoot | null = null;
    return {
      readOrphans: async (from) => {
        if (from <= ROOT_INO + 1 || root === null) root = (await this.client.getRoots()).fsRoot;
        return readOrphans(core, root, from);
      },
      requestGroup: (group) => this.requestGroup(group),
    };
  }

  async requestGroup(group: number): Promise<InoBits> {
    return InoBits.of((await this.client.openInoMap(group)).bits);
  }

  forget(group: number): void {
    this.known.delete(group);
  }

  private async request(group: number, writeSeq: number): Promise<RemoteOpen> {
    const bits = await this.requestGroup(group);
    if (this.known.size > KNOWN_MAX) this.known.clear();
    this.known.set(group, { writeSeq, bits });
    return bits;
  }
}

/** Maximum cached group responses. */
const KNOWN_MAX = 1024;

function isOrphanKey(k: Key): boolean {
  return k.zone === ORPHAN_ZONE && k.first === 0n && k.type === ORPHAN_TYPE &&
    k.second < BigInt(Number.MAX_SAFE_INTEGER) && k.third === 0n && k.fourth === 0;
}

/** Numbers of inodes with an orphan item, from `from` on; up to the first corrupt key. */
export async function readOrphans(core: Core, fsRoot: BtreeRoot, from: number): Promise<number[]> {
  const root = new Rec(core, BtreeRoot.size);
  BtreeRoot.write(core.view, root.ptr, fsRoot);
  const reader = new TreeReader(core);
  const inos: number[] = [];
  try {
    for (let ino = from; inos.length < ORPHAN_BATCH;) {
      const at = await reader.next(root.ptr, keyBytes({
        zone: ORPHAN_ZONE, first: 0n, type: ORPHAN_TYPE, second: BigInt(ino), third: 0n, fourth: 0,
      }));
      if (at === null) break;
      const key = Key.read(new DataView(at.key.buffer, at.key.byteOffset), 0);
      // a scan that continued from a corrupt key might make no progress
      if (!isOrphanKey(key)) break;
      inos.push(Number(key.second));
      ino = Number(key.second) + 1;
    }
    return inos;
  } finally {
    root.free();
  }
}

