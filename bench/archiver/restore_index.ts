/**
 * Restores one deleted file from synthetic catalogues of several sizes, with and without the index.
 *
 *   node dist/bench/archiver/restore_index.js [INODES...]        default: 100000 1000000
 *
 * The target is a directory in $TMPDIR with a warm page cache. Each measurement is a new process,
 * and its time includes the start of Node. Three recent parts are not in the index.
 */
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { encodeLine } from '../../host/archiver/catalogue/line.js';
import { PartBuilder, partId, partKey } from '../../host/archiver/catalogue/part.js';
import { PurgeHistory } from '../../host/archiver/commands/purge/history.js';
import { ContainerWriter } from '../../host/archiver/format/container.js';
import { encodeCopy, ledgerDir, objectName } from '../../host/archiver/state/ledger.js';
import type { Segment } from '../../host/archiver/state/record.js';
import { encodeRecord, recordName } from '../../host/archiver/state/record.js';
import { listVersions } from '../../host/archiver/restore/path_versions.js';
import type { Recovery } from '../../host/archiver/restore/recovery.js';
import { restore } from '../../host/archiver/restore/restore.js';
import type { Context } from '../../host/archiver/store/context.js';
import { MARKER_KEY } from '../../host/archiver/targets/marker.js';
import { collect } from '../../host/archiver/targets/target.js';
import { realRandom } from '../../host/env/random.js';
import type { Scratch } from '../../host/env/scratch.js';
import { realScratch } from '../../host/env/scratch.js';
import { DIR, FILE, indexParts, lineOf, openFolder } from './synthetic.js';

const ARCHIVE = 'bench';
const PART_INODES = 50_000;
const DIRECTORY_FILES = 1000;
const RECENT_PARTS = 3;
const RECENT_FILES = 1000;
const ROUNDS = 5;
const [DATA_INO, FIRST_INO, CONTAINER] = [2, 1000, 1n];
const DATA = Buffer.alloc(4096, 'data');
/** File 42,042, which is in directory 42. */
const [DELETED, DELETED_PATH] = [42_042, 'data/dir42/file42042'];
const MIB = 1 << 20;

interface Cost {
  ms: number;
  cpuMs: number;
  scratchBytes: number;
  rssBytes: number;
}

const dirIno = (n: number): number =>
  FIRST_INO + Math.floor(n / DIRECTORY_FILES) * (DIRECTORY_FILES + 1);
const fileIno = (n: number): number => dirIno(n) + 1 + n % DIRECTORY_FILES;

/** Only the deleted file has its data on the target. */
function* fileLines(from: number, to: number, stored: Segment): Generator<string> {
  for (let n = from; n < to; n++) {
    const dir = n / DIRECTORY_FILES;
    if (Number.isInteger(dir)) yield lineOf(dirIno(n), DIR, DATA_INO, `dir${dir}`);
    const segment = n === DELETED ? stored : { ...stored, at: n % 10_000 * 5632,
      container: BigInt(2 + Math.floor(n / 10_000)),
      sha256: createHash('sha256').update(String(n)).digest('hex') };
    const record =
      { version: 1n, generation: 0, size: DATA.length, dataSeq: 1n, segments: [segment] };
    const xattrs = [{ name: Buffer.from(recordName(record)), value: encodeRecord(record) }];
    yield lineOf(fileIno(n), FILE, dirIno(n), `file${n}`,
      { size: BigInt(DATA.length), version: 1n, dataSeq: 1n, xattrs });
  }
}

/** @returns where the data is, and the lines of the ledger and its ancestors */
async function writeContainer(target: string): Promise<{ segment: Segment; lines: string[] }> {
  const mtime = { sec: 0, nsec: 0 };
  const writer = new ContainerWriter(String(CONTAINER), mtime);
  let segment!: Segment;
  async function* chunks(): AsyncGenerator<Uint8Array> {
    const placed = yield* writer.add({ path: Buffer.from(DELETED_PATH), size: DATA.length,
      mode: 0, uid: 0, gid: 0, mtime }, [DATA]);
    writer.confirm(placed);
    segment = { ...placed, offset: 0, container: CONTAINER, at: placed.offset };
    yield* writer.finish();
  }
  const bytes = await collect(chunks());
  const key = `c/${CONTAINER}.00.tar`;
  fs.writeFileSync(join(target, key), bytes);
  const { sha256 } = writer.stored;
  const value = encodeCopy({ size: bytes.length, sha256, gaps: [], cold: false,
    written: 0, verified: 0 });
  const xattrs = [{ name: Buffer.from(objectName('copy', { target: 'near', key })), value }];
  const dirs = ledgerDir(CONTAINER).split('/')
    .map((name, i) => lineOf(3 + i, DIR, i === 0 ? 1 : 2 + i, name));
  return { segment, lines: [...dirs, lineOf(6, FILE, 5, String(CONTAINER), { xattrs })] };
}

/** Writes the catalogue, has it indexed, and adds the recent parts. */
async function writeArchive(target: string, inodes: number): Promise<Cost> {
  for (const dir of ['c', 'n']) fs.mkdirSync(join(target, dir), { recursive: true });
  fs.writeFileSync(join(target, MARKER_KEY), JSON.stringify({ format: 1, archive: ARCHIVE }));
  const { segment, lines: ledger } = await writeContainer(target);
  let [number, previous] = [0, null as string | null];
  const writePart = (lines: Iterable<string>): void => {
    const builder = new PartBuilder();
    const ancestors = [lineOf(1, DIR, 0, ''), lineOf(DATA_INO, DIR, 1, 'data'), ...ledger];
    for (const line of [...ancestors, ...lines]) builder.add(line);
    const id = partId(++number, number * 1000, realRandom.bytes(8));
    fs.writeFileSync(join(target, partKey(id)),
      builder.finish({ archive: ARCHIVE, id, previous, base: 1 }));
    previous = id;
  };
  for (let n = 0; n < inodes; n += PART_INODES) {
    writePart(fileLines(n, Math.min(inodes, n + PART_INODES), segment));
  }
  writePart([encodeLine({ ino: fileIno(DELETED), deleted: true })]);
  const cost = measure('index', target);
  for (let i = 0; i < RECENT_PARTS; i++) {
    writePart(fileLines(i * RECENT_FILES, (i + 1) * RECENT_FILES, segment));
  }
  return cost;
}

/** Only the step of `purge` that reads the catalogue. The others need a volume. */
async function readForPurge({ store, spill }: Recovery, scratch: Scratch): Promise<void> {
  const catalogue = {
    retainedParts: () => Promise.resolve({ store, parts: store.parts, isComplete: true }),
    skippingUnreadable: () => store,
  };
  const ctx = { catalogue, spill, now: Date.now, log: console, targets: { find: () => null },
    stop: { check: () => undefined } };
  await using history = new PurgeHistory(ctx as unknown as Context, DELETED_PATH);
  await history.read(scratch);
  if (!history.containers.has(CONTAINER)) throw new Error('purge has not found the file');
}

/** The child process. It prints its cost. */
async function perform(what: string, target: string): Promise<void> {
  let [bytes, scratchBytes] = [0, 0];
  const scratch: Scratch = {
    async create() {
      const file = await realScratch.create();
      let size = 0;
      return { ...file,
        append(more) {
          size += more.length;
          scratchBytes = Math.max(scratchBytes, bytes += more.length);
          return file.append(more);
        },
        close() {
          bytes -= size;
          return file.close();
        } };
    },
  };
  await using recovery = await openFolder(target, scratch);
  const source = { shown: DELETED_PATH, existing: 0,
    names: DELETED_PATH.split('/').map((name) => Buffer.from(name)) };
  if (what === 'index') {
    await indexParts(recovery.store, scratch);
  } else if (what === 'purge') {
    await readForPurge(recovery, scratch);
  } else if (what === 'versions') {
    await listVersions(recovery, source, null);
  } else {
    const to = `${target}.restored`;
    const { status } = await restore(recovery,
      { sources: [source], isList: false, to, overwrite: false, mount: null });
    if (status !== 0 || !fs.readFileSync(to).equals(DATA)) throw new Error('restore failed');
    fs.rmSync(to);
  }
  const [, peakKib] = /VmHWM:\s*(\d+)/.exec(fs.readFileSync('/proc/self/status', 'utf8')) ?? [];
  const { user, system } = process.cpuUsage();
  const cpuMs = (user + system) / 1000;
  console.log(JSON.stringify({ cpuMs, scratchBytes, rssBytes: Number(peakKib) * 1024 }));
}

function measure(what: string, target: string): Cost {
  // `restore` ends with syncfs(2), which must not pay for the setup.
  execFileSync('sync', ['--file-system', target]);
  const startMs = performance.now();
  const out = execFileSync(process.execPath, [fileURLToPath(import.meta.url), what, target]);
  return { ...JSON.parse(out.toString()) as Cost, ms: performance.now() - startMs };
}

function print(inodes: number, what: string, costs: Cost[]): void {
  const { ms, cpuMs, scratchBytes, rssBytes } =
    costs.sort((a, b) => a.ms - b.ms)[costs.length >> 1] as Cost;
  console.log(`| ${inodes} | ${what} | ${(ms / 1000).toFixed(2)} | ${(cpuMs / 1000).toFixed(2)} | ${
    (scratchBytes / MIB).toFixed(1)} | ${Math.round(rssBytes / MIB)} |`);
}

async function compare(sizes: readonly number[], dir: string): Promise<void> {
  console.log(`| inodes | step | s | CPU s | temporary MiB | peak RSS MiB |\n${'|---'.repeat(6)}|`);
  const targetOf = (inodes: number): string => join(dir, String(inodes));
  for (const n of sizes) print(n, 'write the index', [await writeArchive(targetOf(n), n)]);
  for (const what of ['restore', 'versions']) {
    const rounds =
      Array.from({ length: ROUNDS }, () => sizes.map((n) => measure(what, targetOf(n))));
    for (const [i, n] of sizes.entries()) print(n, what, rounds.map((round) => round[i] as Cost));
  }
  for (const n of sizes) print(n, 'purge, reading the catalogue', [measure('purge', targetOf(n))]);
  for (const n of sizes) {
    const parts = join(targetOf(n), 'n');
    const paths = fs.readdirSync(parts).map((name) => join(parts, name));
    const tables = paths.filter((path) => !path.endsWith('.gz'));
    const [all = 0, index = 0] = [paths, tables].map((list) =>
      Math.round(list.reduce((sum, path) => sum + fs.statSync(path).size, 0) / MIB));
    for (const path of tables) fs.rmSync(path);
    print(n, `restore without the index (parts ${all - index} MiB, index ${index} MiB)`,
      [measure('restore', targetOf(n))]);
  }
}

const args = process.argv.slice(2);
if (/^[a-z]/.test(args[0] ?? '')) {
  await perform(args[0] ?? '', args[1] ?? '');
} else {
  const dir = fs.mkdtempSync(join(tmpdir(), 'scoutfs-bench-'));
  await compare(args.length === 0 ? [100_000, 1_000_000] : args.map(Number), dir)
    .finally(() => { fs.rmSync(dir, { recursive: true }); });
}
