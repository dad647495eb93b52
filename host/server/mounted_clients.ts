/**
 * Mounted client items: which mounts may hold locks and other state.
 *
 * An item is created by a mount's first greeting, before the response, and deleted as the last step
 * of reclaiming the mount. Recovery, fencing, farewells, log merging and the unmount of clients all
 * depend on its presence. All access is serialised by the commit. A greeting or a reclaim that
 * comes twice changes nothing. Source: server.md 7.
 */
import type { Core, Ptr } from '../core/core.js';
import type { BtreeRoot } from '../core/format.js';
import {
  AF_IPV4, Key, MOUNTED_CLIENT_QUORUM, MOUNTED_CLIENT_ZONE, MountedClientBtreeVal,
} from '../core/format.js';
import { incKey, keyBytes, makeKey } from '../core/keys.js';
import { TreeReader, withRoot } from '../core/trees.js';
import { decode, encode } from '../net/messages.js';
import type { Endpoint } from '../env/net.js';
import { viewOf } from '../util/bytes.js';
import type { Commits, Hold } from './commit.js';
import { sized } from './commit.js';

export interface MountedClient {
  rid: bigint;
  /** its address at mount time */
  addr: Endpoint;
  quorum: boolean;
}

function keyOf(rid: bigint): Uint8Array {
  return keyBytes(makeKey({ zone: MOUNTED_CLIENT_ZONE, first: rid }));
}

function clientOf(rid: bigint, val: Uint8Array): MountedClient {
  const v = decode(MountedClientBtreeVal, sized(val, MountedClientBtreeVal.size, 'mounted client'));
  return {
    rid, addr: { addr: v.addr.addr, port: v.addr.port },
    quorum: (v.flags & MOUNTED_CLIENT_QUORUM) !== 0,
  };
}

/** Looks a mount up in any version of the tree. */
export async function readMountedClient(reader: TreeReader, root: Ptr, rid: bigint):
Promise<MountedClient | null> {
  const val = await reader.lookup(root, keyOf(rid));
  return val === null ? null : clientOf(rid, val);
}

/** All mounts of any version of the tree, in the order of their rids. */
async function listClients(reader: Pick<TreeReader, 'next'>, root: Ptr): Promise<MountedClient[]> {
  const found: MountedClient[] = [];
  let key = keyOf(0n);
  for (;;) {
    const item = await reader.next(root, key);
    if (item === null) return found;
    const k = Key.read(viewOf(item.key), 0);
    if (k.zone !== MOUNTED_CLIENT_ZONE) return found;
    found.push(clientOf(k.first, item.val));
    key = keyBytes(incKey(k));
  }
}

/** All mounts of a committed super block. @throws ESTALE when its blocks have been replaced */
export function readMountedClients(core: Core, root: BtreeRoot): Promise<MountedClient[]> {
  return withRoot(core, root, (ptr) => listClients(new TreeReader(core), ptr));
}

export class MountedClients {
  /** Recorded by this server, and not given a log tree yet. */
  private readonly treeless = new Set<bigint>();
  /** Calls of `delete` so far. While it is unchanged, no mount has left. */
  deletions = 0;

  constructor(readonly core: Core, private readonly commits: Commits) {}

  private get root(): number { return this.commits.sup.mountedClients; }

  /** Records a new mount durably; an existing item is left unchanged. */
  record(rid: bigint, addr: Endpoint, quorum: boolean): Promise<void> {
    return this.commits.transact(async () => {
      if (await this.has(rid)) return;
      this.treeless.add(rid);
      await this.commits.space.insert(this.root, keyOf(rid), encode(MountedClientBtreeVal, {
        addr: { family: AF_IPV4, port: addr.port, addr: addr.addr },
        flags: quorum ? MOUNTED_CLIENT_QUORUM : 0,
      }));
    });
  }

  /** Within a hold or inspect. */
  async has(rid: bigint): Promise<boolean> {
    return await this.commits.space.lookup(this.root, keyOf(rid)) !== null;
  }

  /** Whether a log tree is certainly its mount's first. Returns true only once per mount. */
  takeFirstTree(rid: bigint): boolean {
    return this.treeless.delete(rid);
  }

  /**
   * Deletes every item that `all` lists for the rid, even under a corrupt key; otherwise the last
   * mounts would wait indefinitely for that one to leave. Within a hold.
   */
  async delete(_tx: Hold, rid: bigint): Promise<void> {
    this.treeless.delete(rid);
    this.deletions += 1;
    const { space } = this.commits;
    for (;;) {
      const item = await space.next(this.root, keyOf(rid));
      if (item === null) return;
      const k = Key.read(viewOf(item.key), 0);
      if (k.zone !== MOUNTED_CLIENT_ZONE || k.first !== rid) return;
      await space.delete(this.root, item.key);
    }
  }

  /** All mounts in the order of their rids. Within a hold or inspect. */
  all(): Promise<MountedClient[]> {
    return listClients(this.commits.space, this.root);
  }

  /** All mounts, for callers without a hold. */
  list(): Promise<MountedClient[]> {
    return this.commits.inspect(() => this.all());
  }
}
