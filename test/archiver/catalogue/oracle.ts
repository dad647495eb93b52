/**
 * The oracle for "every released file can be found again from the targets alone".
 *
 * It reads the objects of simulated targets with the code that `rebuild` uses, and never looks at
 * the volume. It works on a copy, so it triggers no fault and no step of a simulation.
 */
import { createHash } from 'node:crypto';
import { InoBitmap } from '../../../host/archiver/catalogue/ino_set.js';
import { ledgerIn } from '../../../host/archiver/catalogue/ledger_lines.js';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { ROOT_INO } from '../../../host/archiver/catalogue/line.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { currentRecord } from '../../../host/archiver/catalogue/records.js';
import type { Entry } from '../../../host/archiver/catalogue/snapshot.js';
import { Snapshot } from '../../../host/archiver/catalogue/snapshot.js';
import { storedRange } from '../../../host/archiver/format/container_repack.js';
import { childItem, stepsOf } from '../../../host/archiver/restore/steps.js';
import type { Scratch } from '../../../host/env/scratch.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import type { MemoryTarget } from '../memory_target.js';

export const memoryScratch: Scratch = {
  async create() {
    let bytes = Buffer.alloc(0);
    return {
      append: async (more) => { bytes = Buffer.concat([bytes, more]); },
      read: async (offset, length) => bytes.subarray(offset, offset + length),
      close: async () => undefined,
    };
  },
};

export interface Found {
  inode: InodeLine;
  /** One character per byte, relative to the root. Strays begin with `lost+found/`. */
  paths: string[];
}

/** The snapshot of a frozen copy of the targets. @throws NO_CATALOGUE */
export async function snapshotOf(targets: readonly MemoryTarget[], archiveId: string,
  atMs?: number): Promise<Snapshot> {
  const frozen = targets.map((target) => target.frozen());
  return Snapshot.load(await PartStore.list(frozen, archiveId),
    { scratch: memoryScratch, atMs, warn: () => undefined });
}

/** Everything that a rebuild would visit, by inode number. */
export async function namespaceOf(snapshot: Snapshot): Promise<Map<number, Found>> {
  const found = new Map<number, Found>();
  const visited = new InoBitmap();
  visited.add(ROOT_INO);
  const walk = async (prefix: string, entry: Entry): Promise<void> => {
    for await (const { kind, item } of stepsOf(snapshot, childItem(null, entry, 0), visited)) {
      if (kind === 'leave') continue;
      const { inode, path } = item;
      const paths = [...found.get(inode.ino)?.paths ?? [], prefix + (path ?? '')];
      found.set(inode.ino, { inode, paths });
    }
  };
  for await (const entry of snapshot.children(ROOT_INO)) await walk('', entry);
  for await (const entry of snapshot.strays(visited)) await walk('lost+found/', entry);
  return found;
}

/** A file with offline blocks, as the simulation's model has it. */
export interface ReleasedFile {
  ino: bigint;
  contents: Uint8Array;
  /** Says what is wrong with the name and attributes, which may be from before a later change. */
  check?(found: Found): string | null;
}

async function contentsOf(snapshot: Snapshot, objects: ReadonlyMap<string, Buffer>, inode: InodeLine):
Promise<Buffer | string> {
  const record = currentRecord(inode);
  if (record === null) return 'has no record of its contents';
  const contents = Buffer.alloc(Number(inode.size));
  for (const { container, at, offset, length, sha256 } of record.segments) {
    const copies = (await ledgerIn(snapshot, container))?.copies ?? [];
    const good = copies.map((copy) => {
      const range = storedRange(copy.gaps, { offset: at, length });
      return range && objects.get(`${copy.target}:${copy.key}`)
        ?.subarray(range.offset, range.offset + length);
    }).find((bytes) => bytes && createHash('sha256').update(bytes).digest('hex') === sha256);
    if (good == null) return `has no intact copy in container ${container}`;
    contents.set(good, offset);
  }
  for (const [offset, length] of inode.holes) {
    contents.subarray(Number(offset), Number(offset + length)).fill(0);
  }
  return contents;
}

/**
 * @param files taken in the same tick as this call
 * @returns one line for each violation
 */
export async function checkReleasedFiles(targets: readonly MemoryTarget[], archiveId: string,
  files: readonly ReleasedFile[]): Promise<string[]> {
  if (files.length === 0) return [];
  const objects = new Map(targets.flatMap((target) =>
    [...target.objects].map(([key, { bytes }]) => [`${target.name}:${key}`, bytes])));
  let snapshot: Snapshot;
  try {
    snapshot = await snapshotOf(targets, archiveId);
  } catch (e) {
    return [`files are released, but ${asScoutfsError(e).message}`];
  }
  const namespace = await namespaceOf(snapshot);
  const { complete, partial = false } = snapshot.chain;
  const violations = complete || partial ? [] : ['files are released, and a recovery would refuse'];
  for (const file of files) {
    const found = namespace.get(Number(file.ino));
    const contents = found === undefined ? 'is not in the catalogue'
      : await contentsOf(snapshot, objects, found.inode);
    // fallocate can extend a file with zeros after its line was written.
    const wrong = typeof contents === 'string' ? contents
      : !contents.equals(file.contents.subarray(0, contents.length)) ||
        file.contents.subarray(contents.length).some((byte) => byte !== 0) ? 'has other contents'
        : found && file.check?.(found);
    if (wrong != null) {
      violations.push(`released inode ${file.ino} ${wrong} (part ${snapshot.chain.head.number})`);
    }
  }
  return violations;
}
