/**
 * Reading a file counts as a use, also from the page cache, and opening it does not.
 * The test lists `opened_inodes` as an agent does, four times per `release.idle`.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithoutFuse } from '../lib/mounted.js';

const { O_NOATIME, O_NONBLOCK, O_RDONLY, O_RDWR } = fs.constants;
const LISTINGS_PER_IDLE = 4;
const MAP = `import mmap, sys
with open(sys.argv[1], 'rb') as f: mmap.mmap(f.fileno(), 0, prot=mmap.PROT_READ)[50000]`;

t.test('uses of a file', { skip: skipWithoutFuse() }, async (t) => {
  const cluster = await ClusterMounts.start('file-use', { members: 1, clients: 0 });
  t.teardown(() => cluster.end());
  const node = cluster.node(0);

  let lastSerial = 0;
  const isListed = (path: string): boolean => {
    const lines = node.show('opened_inodes').split('\n').map((line) => line.split(' ').map(Number));
    const news = lines.filter(([serial = 0]) => serial > lastSerial);
    lastSerial = news.at(-1)?.[0] ?? lastSerial;
    return news.some(([, ino]) => ino === fs.statSync(path).ino);
  };

  /** @returns for each of three idle periods, the number of visits that have counted */
  const usesOf = (name: string, before: (path: string) => unknown,
    visit: (path: string) => unknown): number[] => {
    const path = node.p(name);
    fs.writeFileSync(path, Buffer.alloc(100_000, name));
    before(path);
    isListed(path);

    return [0, 1, 2].map(() => Array.from({ length: LISTINGS_PER_IDLE }, () => {
      visit(path);
      return isListed(path);
    }).filter(Boolean).length);
  };

  const nothing = (): void => undefined;
  const read = (path: string): unknown => execFileSync('cat', [path]);
  const map = (path: string): unknown => execFileSync('python3', ['-c', MAP, path]);
  const openWith = (flags: number) => (path: string): void => {
    fs.closeSync(fs.openSync(path, flags));
  };
  const open = openWith(O_RDONLY | O_NONBLOCK);
  const readAsAgent = (path: string): void => {
    const fd = fs.openSync(path, O_RDONLY | O_NOATIME);
    fs.readFileSync(fd);
    fs.closeSync(fd);
  };

  t.strictSame(usesOf('opened', nothing, open), [0, 0, 0], 'an open is no use');
  t.strictSame(usesOf('writable', nothing, openWith(O_RDWR)), [0, 0, 0], 'nor a writable one');
  t.strictSame(usesOf('verified', nothing, readAsAgent), [0, 0, 0], "nor an agent's read");
  t.strictSame(usesOf('copied', readAsAgent, open), [0, 0, 0], 'nor an open after that');
  t.strictSame(usesOf('backed up', read, open).slice(1), [0, 0],
    'opens of a cached file stop counting one period after its last read');

  const peekAndOpen = (path: string): void => {
    for (let i = 0; i < 10; i++) node.show('opened_inodes_peek');
    open(path);
  };
  t.strictSame(usesOf('peeked', read, peekAndOpen), usesOf('not peeked', read, open),
    'further listings do not shorten the period');

  t.strictSame(usesOf('read', read, read), [4, 4, 4], 'every read of a cached file is a use');
  t.strictSame(usesOf('mapped', read, map), [4, 4, 4], 'and every mapping');
  t.strictSame(usesOf('prefetched', readAsAgent, read), [4, 4, 4], 'whoever has filled the cache');
});
