/**
 * The offline route of `recover` on simulated devices. The product divides and encodes the
 * catalogue. This file stands in for its threads and its volume writer, and turns the plan's items
 * into the inodes of a simulated volume.
 */
import type { PlanEffects } from '../../../host/archiver.js';
import { Encoder } from '../../../host/archiver/recovery/offline/encode.js';
import { encodePart } from '../../../host/archiver/recovery/offline/encode_main.js';
import type { Encoded, PartJob } from '../../../host/archiver/recovery/offline/encoders.js';
import { ENTRY } from '../../../host/archiver/recovery/offline/head.js';
import { PlanItems } from '../../../host/archiver/recovery/offline/items.js';
import type { OfflinePlan } from '../../../host/archiver/recovery/offline/plan.js';
import { STATE_INOS } from '../../../host/archiver/recovery/offline/state_files.js';
import { BLOCK_BYTES } from '../../../host/archiver/volume/volume.js';
import {
  DATA_EXTENT_TYPE, FS_ZONE, INODE_TYPE, INO_FLAG_RETENTION, Inode, LINK_BACKREF_TYPE, READDIR_TYPE,
  SYMLINK_TYPE, XATTR_TYPE, Xattr,
} from '../../../host/core/format.js';
import type { SyncScratchFile } from '../../../host/env/scratch.js';
import type { StartThread, Thread } from '../../../host/env/thread.js';
import { KEY_FOURTH, KEY_TYPE, KEY_ZONE, num } from '../../../host/tools/check/keys.js';
import { viewOf } from '../../../host/util/bytes.js';
import type { SimCluster, SimNode } from '../sim_cluster.js';
import { isFile } from '../sim_cluster.js';

const OFFLINE = { bytes: Buffer.alloc(BLOCK_BYTES), state: 'offline' } as const;
const [KEY_SECOND, KEY_THIRD] = [8, 16];

function memoryFile(): SyncScratchFile {
  let contents = Buffer.alloc(0);
  return {
    append(bytes) { contents = Buffer.concat([contents, bytes]); },
    read(offset, into) { into.set(contents.subarray(offset, offset + into.length)); },
    close: () => undefined,
  };
}

function inlineEncoder(_: URL, { fmtVers }: { fmtVers: number }): Thread<PartJob, Encoded> {
  const encoder = new Encoder(fmtVers);
  let reply: (runs: Encoded) => void;
  return {
    post(job) { encodePart(encoder, job, (runs) => { reply(structuredClone(runs)); }); },
    onMessage(use) { reply = use; },
    onEnd: () => undefined,
    terminate: () => Promise.resolve(),
  };
}

export const SIM_PLAN_EFFECTS: PlanEffects = {
  scratch: { create: memoryFile, freeBytes: () => Promise.resolve(Infinity) },
  startThread: inlineEncoder as StartThread,
};

const nsOf = ({ sec, nsec }: Inode['atime']): bigint => sec * 1_000_000_000n + BigInt(nsec);

function nodeOf(ino: bigint, value: Buffer): SimNode {
  const inode = Inode.read(viewOf(Buffer.concat([value], Inode.size)), 0);
  const { mode, uid, gid } = inode;
  const node: SimNode = {
    ino, mode, uid, gid, size: 0, mtimeNs: nsOf(inode.mtime), ctimeNs: nsOf(inode.ctime),
    crtimeNs: nsOf(inode.crtime), metaSeq: BigInt(inode.metaSeq), dataSeq: BigInt(inode.dataSeq),
    dataVersion: BigInt(inode.dataVersion), retention: (inode.flags & INO_FLAG_RETENTION) !== 0,
    target: Buffer.alloc(0), links: [], entries: new Map(),
    nextPosition: BigInt(inode.nextReaddirPos), xattrs: new Map(), blocks: new Map(),
  };
  return isFile(node) ? { ...node, size: Number(inode.size) } : node;
}

function addXattr({ xattrs }: SimNode, key: Buffer, value: Buffer): void {
  if (key[KEY_FOURTH] === 0) {
    const valueAt = Xattr.size + value.readUInt8(2);
    xattrs.set(value.toString('latin1', Xattr.size, valueAt), value.subarray(valueAt));
    return;
  }

  const [name, start] = [...xattrs].at(-1) as [string, Buffer];
  xattrs.set(name, Buffer.concat([start, value]));
}

function addItem(node: SimNode, key: Buffer, value: Buffer): void {
  const [second, third] = [num(viewOf(key), KEY_SECOND), num(viewOf(key), KEY_THIRD)];
  const name = value.toString('latin1', ENTRY.name);

  switch (key[KEY_TYPE]) {
    case XATTR_TYPE:
      addXattr(node, key, value);
      break;
    case READDIR_TYPE:
      node.entries.set(name, { ino: value.readBigUInt64LE(0), position: BigInt(second) });
      break;
    case LINK_BACKREF_TYPE:
      node.links.push({ dirIno: BigInt(second), name });
      break;
    case SYMLINK_TYPE:
      node.target = Buffer.concat([node.target, value.filter((byte) => byte !== 0)]);
      break;
    case DATA_EXTENT_TYPE:
      for (let nr = second - third + 1; nr <= second; nr++) node.blocks.set(nr, OFFLINE);
      break;
    default:
  }
}

/** As `writePlan` does. The model derives the indexes and totals from the inodes. */
export function writeOffline(cluster: SimCluster, plan: OfflinePlan): void {
  for (const item of new PlanItems(plan, () => undefined).all()) {
    const [key, value] = [Buffer.from(item.key), Buffer.from(item.value)];
    if (key[KEY_ZONE] !== FS_ZONE) continue;

    const ino = key.readBigUInt64LE(0);
    if (key[KEY_TYPE] === INODE_TYPE) cluster.nodes.set(ino, nodeOf(ino, value));
    else addItem(cluster.nodes.get(ino) as SimNode, key, value);
  }

  cluster.skipInos(plan.residue.firstNewIno + STATE_INOS);
  Object.assign(cluster, { lastSeq: BigInt(plan.residue.seq) });
}
