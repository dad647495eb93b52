/** The cost and the safety of recording a file's cached pages under random writes. */
import t from 'tap';
import { CachedFile } from '../../host/fuse/cached_file.js';
import { KernelFeatures } from '../../host/fuse/kernel_features.js';
import type { Range } from '../../host/fuse/ranges.js';
import { NONE, PAGE_BYTES, WHOLE_FILE, add, overlaps, remove } from '../../host/fuse/ranges.js';

const MIB = 1 << 20;
const kernel = new KernelFeatures();
const pages = (first: number, count = 1): Range =>
  ({ start: first * PAGE_BYTES, end: (first + count) * PAGE_BYTES });

function readFile(sizeBytes: number): CachedFile {
  const file = new CachedFile();
  file.countRdwr(1, kernel);
  file.fill({ start: 0, end: sizeBytes }, kernel);
  return file;
}

/** @returns the pages that the WRITE has dropped first */
function write(file: CachedFile, range: Range): Range | null {
  if (file.isClean(range)) return null;

  const dropped = file.countClean(range);
  const hold = file.hold('write', dropped);
  file.noteCleaned(hold);
  hold.release();
  return dropped;
}

function randomWrites(file: CachedFile, sizeBytes: number, count: number,
  afterEach?: (i: number) => void) {
  const drops = { single: 0, whole: 0 };
  for (let i = 0; i < count; i++) {
    const dropped = write(file, pages(i * 6257 % (sizeBytes / PAGE_BYTES)));
    if (dropped !== null) drops[dropped === WHOLE_FILE ? 'whole' : 'single'] += 1;
    afterEach?.(i);
  }
  return drops;
}

t.test('a bounded set of pages never loses a page', (t) => {
  const truth = new Set<number>();
  let list: readonly Range[] = NONE;
  const wrong: string[] = [];

  for (let i = 0; i < 3000; i++) {
    const [first, count, isAdded] = [i * 7919 % 499, 1 + i % 7, i * 31 % 5 < 2];
    list = (isAdded ? add : remove)(list, pages(first, count), 8);
    for (let page = first; page < first + count; page++) truth[isAdded ? 'add' : 'delete'](page);

    if (list.length > 8) wrong.push(`${i}: too long`);
    if (!isAdded && overlaps(list, pages(first, count))) wrong.push(`${i}: not removed`);
    if ([...truth].some((page) => !overlaps(list, pages(page)))) wrong.push(`${i}: lost`);
  }
  t.strictSame(wrong, []);
  t.end();
});

t.test('writes stop paying for pages that nobody reads again', (t) => {
  t.strictSame(randomWrites(readFile(64 * MIB), 64 * MIB, 5000), { single: 255, whole: 1 });
  t.strictSame(randomWrites(readFile(16 * MIB), 16 * MIB, 100), { single: 100, whole: 0 },
    'a few writes keep the cache');

  const polled = readFile(64 * MIB);
  const poll = (i: number): void => { if (i % 200 === 0) polled.fill(pages(0), kernel); };
  t.ok(randomWrites(polled, 64 * MIB, 5000, poll).single < 500, 'also beside a rare reader');

  const huge = 2 ** 44;
  t.equal(randomWrites(readFile(huge), huge, 70_000).whole, 1, 'and in a file larger than memory');
  t.end();
});

t.test('a busy reader keeps its pages', (t) => {
  const file = readFile(64 * MIB);
  const read = (i: number): void => { if (i % 16 === 0) file.fill(pages(i), kernel); };
  t.equal(randomWrites(file, 64 * MIB, 5000, read).whole, 0);
  t.end();
});

t.test('a reader that only hits the cache loses it less and less often', (t) => {
  const file = readFile(16 * MIB);
  const reread = (): void => {
    if (file.isClean(WHOLE_FILE)) file.fill({ start: 0, end: 16 * MIB }, kernel);
  };
  t.equal(randomWrites(file, 16 * MIB, 10_000, reread).whole, 2);
  t.end();
});

t.test('punching many holes keeps the record short', (t) => {
  const file = readFile(64 * MIB);
  for (let page = 0; page < 2000; page += 2) file.noteDropped(pages(page));
  t.ok(file.pages.length <= 64);
  t.end();
});
