/**
 * The synthetic archive of `history.ts`: a base with the files `dA/dB/fC`, 100 to a directory, and
 * then one part for every ten minutes, each of which changes the ctime of five files.
 *
 * The index is updated after the base, and then as often as an agent would write a table. It thus
 * has tables of several sizes, and lacks the newest parts.
 *
 * Only the first `STORED_FILES` files have their containers on the target.
 */
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { INDEX_LIMITS } from '../../host/archiver/catalogue/index/indexer.js';
import type { InodeLine } from '../../host/archiver/catalogue/line.js';
import { PartBuilder, partId, partKey } from '../../host/archiver/catalogue/part.js';
import { ContainerWriter } from '../../host/archiver/format/container.js';
import { encodeCopy, ledgerDir, objectName } from '../../host/archiver/state/ledger.js';
import type { Segment } from '../../host/archiver/state/record.js';
import { encodeRecord, recordName, referenceName } from '../../host/archiver/state/record.js';
import { MARKER_KEY } from '../../host/archiver/targets/marker.js';
import { collect } from '../../host/archiver/targets/target.js';
import { realRandom } from '../../host/env/random.js';
import { realScratch } from '../../host/env/scratch.js';
import { DIR, FILE, indexParts, lineOf, openFolder } from './synthetic.js';

export const STORED_FILES = 100_000;
const ARCHIVE = 'bench';
export const FILE_BYTES = 1024;
const WIDTH = 100;
const CONTAINER_FILES = 10_000;
const BASE_PART_FILES = 50_000;
const CHANGED_FILES = 5;
/** A prime, so that the changes are spread over all directories. */
const CHANGE_STRIDE = 104_729;
const PART_INTERVAL_MS = 600_000;
const [ROOT_INO, STATE_INO, CONTAINERS_INO, FIRST_LEDGER_DIR_INO] = [1, 2, 3, 4];
const [FIRST_LEDGER_INO, FIRST_USER_INO] = [1000, 1_000_000];

export function pathOf(nr: number): string {
  const dir = Math.floor(nr / WIDTH);
  return `d${Math.floor(dir / WIDTH)}/d${dir % WIDTH}/f${nr % WIDTH}`;
}

/** Incompressible, and different for each file. */
export function contentsOf(nr: number): Buffer {
  return createHash('shake128', { outputLength: FILE_BYTES }).update(String(nr)).digest();
}

const containerOf = (nr: number): number => 1 + Math.floor(nr / CONTAINER_FILES);
const containerKey = (id: number): string => `c/${id}.00.tar`;
const fakeSha256 = (text: string): string => createHash('sha256').update(text).digest('hex');
/** Each directory has room for a new parent, for itself and for its files. */
const firstInoOf = (dir: number): number => FIRST_USER_INO + dir * (WIDTH + 2);

class SyntheticArchive {
  /** By the number of the file. */
  private readonly segments: Segment[] = [];
  private readonly containers = new Map<number, { size: number; sha256: string }>();
  private previous: string | null = null;
  private number = 0;

  constructor(private readonly folder: string, private timeMs: number) {}

  async writeContainer(from: number, to: number): Promise<void> {
    const [id, mtime, { segments }] = [containerOf(from), { sec: 0, nsec: 0 }, this];
    const writer = new ContainerWriter(String(id), mtime);
    async function* chunks(): AsyncGenerator<Uint8Array> {
      for (let nr = from; nr < to; nr++) {
        const placed = yield* writer.add({ path: Buffer.from(pathOf(nr)), size: FILE_BYTES,
          mode: 0o644, uid: 0, gid: 0, mtime }, [contentsOf(nr)]);
        writer.confirm(placed);
        segments[nr] = { ...placed, offset: 0, container: BigInt(id), at: placed.offset };
      }
      yield* writer.finish();
    }

    const bytes = await collect(chunks());
    fs.writeFileSync(join(this.folder, containerKey(id)), bytes);
    this.containers.set(id, { size: bytes.length, sha256: writer.stored.sha256 });
  }

  /** Writes the lines of some files, of their ledgers, and of the directories above both. */
  writePart(files: readonly number[], kind: 'base' | 'end of base' | 'changes'): void {
    this.timeMs += PART_INTERVAL_MS;
    const changed = kind === 'changes' ? { ctime: BigInt(this.timeMs) * 1_000_000n } : {};
    const [builder, added] = [new PartBuilder(), new Set<number>()];
    const add = (ino: number, mode: number, dir: number, name: string,
      more?: () => Partial<InodeLine>): void => {
      if (!added.has(ino)) builder.add(lineOf(ino, mode, dir, name, { ...changed, ...more?.() }));
      added.add(ino);
    };

    add(ROOT_INO, DIR, 0, '');
    add(STATE_INO, 0o40700, ROOT_INO, '.scoutfs-archive');
    add(CONTAINERS_INO, 0o40700, STATE_INO, 'containers');
    for (const nr of files) {
      const id = containerOf(nr);
      const ledgerDirIno = FIRST_LEDGER_DIR_INO + id % 256;
      add(ledgerDirIno, 0o40700, CONTAINERS_INO, ledgerDir(BigInt(id)).slice(-2));
      add(FIRST_LEDGER_INO + id, 0o100600, ledgerDirIno, String(id), () => this.ledgerOf(id));

      const [topName = '', dirName = '', name = ''] = pathOf(nr).split('/');
      const dir = Math.floor(nr / WIDTH);
      const [topIno, dirIno] = [firstInoOf(dir - dir % WIDTH), firstInoOf(dir) + 1];
      add(topIno, DIR, ROOT_INO, topName);
      add(dirIno, DIR, topIno, dirName);
      add(dirIno + 1 + nr % WIDTH, FILE, dirIno, name, () => this.fileOf(nr));
    }

    const id = partId(++this.number, this.timeMs, realRandom.bytes(8));
    fs.writeFileSync(join(this.folder, partKey(id)), builder.finish(
      { archive: ARCHIVE, id, previous: this.previous, base: kind === 'base' ? null : 1 }));
    this.previous = id;
  }

  async updateIndex(): Promise<void> {
    await using recovery = await openFolder(this.folder, realScratch);
    await indexParts(recovery.store, realScratch);
  }

  private ledgerOf(id: number): Partial<InodeLine> {
    const key = containerKey(id);
    const stored = this.containers.get(id) ?? { size: 1 << 24, sha256: fakeSha256(key) };
    return { xattrs: [{ name: Buffer.from(objectName('copy', { target: 'near', key })),
      value: encodeCopy({ ...stored, gaps: [], cold: false, written: 0, verified: 0 }) }] };
  }

  private fileOf(nr: number): Partial<InodeLine> {
    const segment = this.segments[nr] ?? { offset: 0, length: FILE_BYTES,
      container: BigInt(containerOf(nr)), at: nr % CONTAINER_FILES * (FILE_BYTES + 512),
      sha256: fakeSha256(String(nr)) };
    const record =
      { version: 1n, generation: 0, size: FILE_BYTES, dataSeq: 1n, segments: [segment] };
    return { size: BigInt(FILE_BYTES), version: 1n, dataSeq: 1n, xattrs: [
      { name: Buffer.from(recordName(record)), value: encodeRecord(record) },
      { name: Buffer.from(referenceName(segment.container)),
        value: Buffer.from(String(FILE_BYTES)) },
    ] };
  }
}

export const range = (from: number, to: number): number[] =>
  Array.from({ length: to - from }, (_, i) => from + i);

/** @param parts how many follow the base */
export async function writeArchive(folder: string, files: number, parts: number): Promise<void> {
  for (const dir of ['c', 'n']) fs.mkdirSync(join(folder, dir), { recursive: true });
  fs.writeFileSync(join(folder, MARKER_KEY), JSON.stringify({ format: 1, archive: ARCHIVE }));
  const allParts = Math.ceil(files / BASE_PART_FILES) + parts;
  const archive = new SyntheticArchive(folder, Date.now() - allParts * PART_INTERVAL_MS);

  for (let nr = 0; nr < Math.min(files, STORED_FILES); nr += CONTAINER_FILES) {
    await archive.writeContainer(nr, Math.min(files, nr + CONTAINER_FILES));
  }

  for (let nr = 0; nr < files; nr += BASE_PART_FILES) {
    const end = Math.min(files, nr + BASE_PART_FILES);
    archive.writePart(range(nr, end), end < files ? 'base' : 'end of base');
  }
  await archive.updateIndex();

  for (let part = 1; part <= parts; part++) {
    const changed = range(0, CHANGED_FILES).map((i) => (part * CHANGE_STRIDE + i) % files);
    archive.writePart(changed, 'changes');
    if (part % INDEX_LIMITS.pendingParts === 0) await archive.updateIndex();
  }
}
