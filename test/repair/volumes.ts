/**
 * Volumes for repair tests. All are consistent, except for the directory loop in one.
 *
 * Simulated mounts age some: over several merges they rewrite, release, stage, rename and delete
 * files and change their owners, modes and ACLs, so that free space has outdated copies of
 * everything and data blocks change owners. In `shared` volumes two mounts do that in turns. The
 * others are the fuzzer's, which have merges and compactions in progress, and upstream's.
 */
import { createHash } from 'node:crypto';
import { mkdirSync, mkdtempSync } from 'node:fs';
import { join } from 'node:path';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, ROOT_INO, SUPER_BLKNO } from '../../host/core/format.js';
import { openDevice } from '../../host/env/device.js';
import { nextData } from '../../host/env/device/holes.js';
import { FS_CASES } from '../tools/damage_fs.js';
import { makeBases } from '../fuzz/bases.js';
import { pick } from '../fuzz/values.js';
import type { Below } from '../fuzz/values.js';
import { seeded } from '../lib/core.js';
import { VolumeEditor } from '../lib/damage.js';
import { addSamples } from '../lib/samples.js';
import { unpackFixture } from '../lib/shared.js';
import type { SimDevice } from '../lib/sim_device.js';
import { SimArchive } from '../lib/simarchive.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { ACCESS_ACL, DEFAULT_ACL, GIDS, TAG, UIDS, aclValue } from './access.js';
import { Disk, Pair } from './disk.js';

export const MERGE_WAIT_MS = 30_000;
const FATTR_MODE = 1;
const FATTR_OWNER = 6;
const FATTR_SIZE = 8;

export function pairOf({ meta, data }: { meta: SimDevice; data: SimDevice }): Pair {
  const blocks = meta.writtenUnits.map((nr) => Math.floor(nr * BLOCK_SM_SIZE / BLOCK_LG_SIZE));
  return new Pair(new Disk(meta, new Set(blocks)), new Disk(data, new Set()));
}

interface File {
  dir: number;
  name: string;
  ino: number;
  data: Uint8Array;
  hasNote: boolean;
}

/** Gives a file the record that the archive manager would. Source: archive-format.md. */
export async function addRecord(m: SimMount, ino: number, data: Uint8Array): Promise<bigint> {
  const { dataVersion, dataSeq } = await new SimArchive(m).stat(ino);
  const segments = [[0, data.length, '1', 0, createHash('sha256').update(data).digest('hex')]];
  await m.kernel.setxattr(ino, `scoutfs.hide.arc.${dataVersion}`,
    Buffer.from(JSON.stringify({ size: data.length, dataSeq: `${dataSeq}`, segments })));
  return dataVersion;
}

/** Random changes to the files of a volume. */
class Ageing {
  private readonly files: File[] = [];
  private readonly dirs = [ROOT_INO];
  private names = 0;

  constructor(private readonly below: Below, private readonly hasIndx: boolean) {}

  async create(m: SimMount): Promise<void> {
    const [{ below }, k] = [this, m.kernel];
    const [dir, name] = this.place();
    const kind = below(40);
    if (kind === 0) this.dirs.push((await k.mkdir(dir, name)).ino);
    if (kind === 1) await k.symlink(dir, name, 'target/'.repeat(1 + below(300)));
    if (kind < 2) return;
    const bytes = 1 + below(3 * BLOCK_SM_SIZE);
    const data = this.contents(bytes);
    const ino = await k.writeFile(dir, name, data);
    this.files.push({ dir, name, ino, data, hasNote: kind % 2 === 0 });
    if (kind % 3 === 0) await this.changeAccess(m, ino);
    if (kind % 4 === 1) {
      await k.open(ino);
      await addRecord(m, ino, data);
      k.release(ino);
    }
    if (kind % 2 === 0) await k.setxattr(ino, 'user.note', this.note());
    if (kind === 3) await k.setxattr(ino, 'scoutfs.srch.totl.t.1.2.3', Buffer.from(`${bytes}`));
    if (kind === 5 && this.hasIndx) await k.setxattr(ino, 'scoutfs.indx.i.1.2', new Uint8Array(0));
    if (kind === 7) await k.link(ino, ...this.place());
  }

  async change(m: SimMount): Promise<void> {
    const { below, files } = this;
    const { kernel: k } = m;
    // Recent files change more often, so that one log tree has several changes of a file.
    const f = pick(below, below(2) === 0 ? files : files.slice(-12));
    await k.lookup(f.dir, f.name);
    await k.open(f.ino);
    const kind = below(12);
    if (kind === 0 || kind > 8) await this.changeAccess(m, f.ino);
    if (kind === 8 && f.dir !== ROOT_INO) await this.changeDirectory(m, f.dir);
    if (kind === 1) await k.setxattr(f.ino, 'user.note', this.note());
    if (kind === 2 && f.hasNote) await k.removexattr(f.ino, 'user.note');
    if (kind === 1 || kind === 2) f.hasNote = kind === 1;
    if (kind === 3) await k.setattr(f.ino, { valid: FATTR_SIZE, size: 0 });
    if (kind === 3 || kind === 4) {
      f.data = this.contents(f.data.length + (kind === 4 ? below(2 * BLOCK_SM_SIZE) : 0));
      await k.write(f.ino, 0, f.data);
    }
    if (kind === 5) await this.releaseAndStage(m, f);
    k.release(f.ino);
    if (kind === 6) {
      const [dir, name] = this.place();
      await k.rename(f.dir, f.name, dir, name);
      Object.assign(f, { dir, name });
    }
    if (kind === 7) {
      await k.unlink(f.dir, f.name);
      files.splice(files.indexOf(f), 1);
    }
    k.forgetAll();
  }

  private async changeAccess({ kernel: k }: SimMount, ino: number): Promise<void> {
    const { below } = this;
    const kind = below(4);
    if (kind === 0) await k.setattr(ino, { valid: FATTR_MODE, mode: below(0o10000) });
    else if (kind > 1) await k.setxattr(ino, ACCESS_ACL, this.acl());
    else await k.setattr(ino, { valid: FATTR_OWNER, uid: pick(below, UIDS), gid: pick(below, GIDS) });
  }

  private async changeDirectory(m: SimMount, dir: number): Promise<void> {
    await m.kernel.openByHandle(dir);
    if (this.below(2) === 0) await m.kernel.setxattr(dir, DEFAULT_ACL, this.acl());
    else await this.changeAccess(m, dir);
  }

  private async releaseAndStage(m: SimMount, f: File): Promise<void> {
    const archive = new SimArchive(m);
    const dataVersion = await addRecord(m, f.ino, f.data);
    await archive.release(f.ino, 0, Math.ceil(f.data.length / BLOCK_SM_SIZE), dataVersion);
    if (this.below(3) === 0) this.files.splice(this.files.indexOf(f), 1);
    else await archive.stage(f.ino, 0, f.data, dataVersion);
  }

  /** Its named entries grant some users more than the mode does, and others less. */
  private acl(): Uint8Array {
    const { below } = this;
    return aclValue([[TAG.owner, 7], [TAG.user, below(8), pick(below, UIDS)],
      [TAG.owningGroup, below(8)], [TAG.group, below(8), pick(below, GIDS)],
      [TAG.mask, 1 + below(7)], [TAG.other, below(8)]]);
  }

  private contents(bytes: number): Uint8Array {
    return Buffer.alloc(bytes, `contents ${this.names++} `);
  }

  private note(): Uint8Array {
    return new Uint8Array(1 + this.below(1500)).fill(1 + this.below(255));
  }

  private place(): [dir: number, name: string] {
    return [pick(this.below, this.dirs), `name-${this.names++}-`.padEnd(12 + this.below(60), 'x')];
  }
}

export interface AgeOptions {
  seed: number;
  /** Files that the first mount creates. */
  files: number;
  mounts: number;
  /** A second host has the volume mounted too, and makes half of the changes. */
  isShared?: boolean;
  /** The last mount is killed after an fsync. */
  crashes?: boolean;
  fmtVers?: number;
}

/** The super blocks that an aged volume had between its mounts. */
export const olderSupers = new WeakMap<Pair, Uint8Array[]>();

export async function agedVolume(o: AgeOptions): Promise<Pair> {
  const w = new SimWorld(o.seed);
  const v = await simVolume(w, { dataBytes: 2 ** 30, fmtVers: o.fmtVers ?? 2 });
  const below = seeded(o.seed);
  const ageing = new Ageing(below, o.fmtVers !== 1);
  const supers: Uint8Array[] = [];
  for (let n = 0; n < o.mounts; n++) {
    if (n > 0) supers.push(pairOf(v).meta.peek(SUPER_BLKNO * BLOCK_SM_SIZE, BLOCK_SM_SIZE));
    const m = await w.run(SimMount.start(w.host(1), v));
    const other = o.isShared === true
      ? await w.run(SimMount.start(w.host(2), v, { slotNr: null })) : m;
    await w.clock.advance(n === 0 ? 0 : MERGE_WAIT_MS);
    await w.run((async () => {
      for (let i = 0; i < (n === 0 ? o.files : o.files / 4); i++) {
        if (n > 0 || (other !== m && i % 4 === 3)) await ageing.change(pick(below, [m, other]));
        if (n === 0 || i % 2 === 0) await ageing.create(m);
        if (i % 40 === 39) await m.kernel.fsync(ROOT_INO);
      }
      await m.kernel.fsync(ROOT_INO);
    })());
    if (other !== m) await w.run(other.unmount());
    if (o.crashes === true && n === o.mounts - 1) m.crash();
    else await w.run(m.unmount());
  }
  v.meta.flushSync();
  v.data.flushSync();
  const pair = pairOf(v);
  olderSupers.set(pair, supers);
  return pair;
}

/** Referenced until exit, because Node warns when it collects an open file. */
const openImages: unknown[] = [];

/** Image files, which stay open and unchanged. */
export async function imageVolume(metaPath: string, dataPath: string): Promise<Pair> {
  const open = (path: string): ReturnType<typeof openDevice> =>
    openDevice(path, { readOnly: true, direct: false });
  const [meta, data] = [await open(metaPath), await open(dataPath)];
  openImages.push(meta, data);
  const written = new Set<number>();
  for (let range = nextData(metaPath, 0); range !== null && range[0] < meta.sizeBytes;) {
    const end = Math.min(range[1], meta.sizeBytes);
    for (let b = Math.floor(range[0] / BLOCK_LG_SIZE); b * BLOCK_LG_SIZE < end; b++) written.add(b);
    range = nextData(metaPath, end);
  }
  return new Pair(new Disk(meta, written), new Disk(data, new Set()));
}

export function upstreamVolume(name: string, dir: string): Promise<Pair> {
  mkdirSync(join(dir, name));
  const { meta, data } = unpackFixture(name, join(dir, name));
  return imageVolume(meta, data);
}

/** One of upstream's with every kind of item added, and a directory loop. */
async function loopedVolume(dir: string): Promise<Pair> {
  const pair = (await upstreamVolume('wire-two-nodes', mkdtempSync(join(dir, 'loop')))).fork();
  const editor = new VolumeEditor(pair.meta, pair.data);
  FS_CASES.find((c) => c.id === 'CHK_DIR_DETACHED')?.corrupt(editor, addSamples(editor));
  return pair;
}

/** Makes volumes by name, each once. @param dir for unpacked images */
export function volumeMaker(dir: string): (name: string) => Promise<Pair> {
  const made = new Map<string, Promise<Pair>>();
  let fuzzed: ReturnType<typeof makeBases> | undefined;
  const make = async (name: string): Promise<Pair> => {
    if (name === 'aged') return agedVolume({ seed: 1, files: 300, mounts: 5 });
    if (name === 'aged-crash') return agedVolume({ seed: 2, files: 300, mounts: 4, crashes: true });
    if (name === 'aged-v1') return agedVolume({ seed: 3, files: 150, mounts: 3, fmtVers: 1 });
    if (name.startsWith('shared-')) {
      const seed = Number(name.slice('shared-'.length));
      return agedVolume(
        { seed, files: 200, mounts: 2 + seed % 3, isShared: true, crashes: seed % 2 === 0 });
    }
    if (name === 'loop') return loopedVolume(dir);
    if (!name.startsWith('fuzz-')) return upstreamVolume(name, dir);
    const base = (await (fuzzed ??= makeBases())).find((b) => `fuzz-${b.name}` === name);
    if (base === undefined) throw new Error(`no volume ${name}`);
    return pairOf(base);
  };
  return (name) => {
    const pair = made.get(name) ?? make(name);
    made.set(name, pair);
    return pair;
  };
}
