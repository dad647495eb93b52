/**
 * Files whose size differs from the kernel's cached size: the zeros that the kernel fills in past
 * EOF must reach neither readers nor the file (docs/decisions/0024).
 */
import * as fs from 'node:fs';
import { wantsSyncLog } from '../lib/sync_log_mode.js';
import * as c from '../lib/syscalls.js';
import type { CaseFn } from './kit.js';
import { NIGHTLY, getFile, putFile, runShape, size } from './kit.js';

const RACE_MS = size(1500, 40_000);
const READERS = 3;
const PAGE = 4096;
/** The mount of the readers, and the other one. */
const [HERE, THERE] = [1, 0];
/**
 * With the page cache, a reader can see zeros after another mount has truncated the file
 * (docs/limits.md). That is rarer than once in this many truncates.
 */
const KERNEL_RACE_TRUNCATES = 500;

const rewriter = (mount: number, pauseMs = 2) =>
  ({ mount, flags: c.O.WRONLY | c.O.TRUNC, maxBytes: 20_000, pauseMs });
const appender = (mount: number, access: number = c.O.WRONLY) =>
  ({ mount, flags: access | c.O.APPEND, maxBytes: 16, pauseMs: 2 });

type Writer = ReturnType<typeof rewriter>;

/** No writer writes a zero or leaves a hole. */
function readBeside(writers: Writer[], pageCache: boolean): CaseFn {
  return async (x) => {
    putFile(x.p(HERE, 'f'), 'x');
    const [writes, readers] = await Promise.all([
      Promise.all(writers.map((w) =>
        x.actor().run('writeLoop', x.p(w.mount, 'f'), w.flags, w.maxBytes, w.pauseMs, RACE_MS))),
      Promise.all(Array.from({ length: READERS }, () =>
        x.actor().run('findZeros', x.p(HERE, 'f'), RACE_MS))),
    ]);
    const truncates =
      writes[writers.findIndex((w) => w.mount === THERE && (w.flags & c.O.TRUNC) !== 0)];
    const foundMax = pageCache ? Math.ceil((truncates ?? 0) / KERNEL_RACE_TRUNCATES) : 0;
    for (const { reads, found } of readers) {
      x.t.ok(reads > 0 && found <= foundMax,
        `zeros ${found} times in ${reads} reads during ${writes.join(' and ')} writes`);
    }
  };
}

const RACES: Record<string, Writer[]> = {
  'rewritten on the same mount': [rewriter(HERE)],
  'rewritten on another mount': [rewriter(THERE, 0)],
  'rewritten on both': [rewriter(HERE), rewriter(THERE)],
  'appended to on both': [appender(HERE), appender(THERE)],
  'appended to on both, read-write': [appender(HERE, c.O.RDWR), appender(THERE, c.O.RDWR)],
  'a log that another mount truncates': [appender(HERE), rewriter(THERE, 50)],
};
/** The races that CI repeats without the page cache. */
const SAMPLE = ['rewritten on both', 'appended to on both, read-write'];
const races = (pageCache: boolean) => Object.fromEntries(Object.entries(RACES)
  .filter(([name]) => pageCache || NIGHTLY || wantsSyncLog() || SAMPLE.includes(name))
  .map(([name, writers]) => [name, readBeside(writers, pageCache)]));

const OLD = 'a'.repeat(100);
const APPENDED = 'b'.repeat(100);

/** A change through a descriptor, when a page has more of the file than the kernel knows of. */
function changeAfterAppend(change: (fd: number) => c.Res, want = APPENDED): CaseFn {
  return (x) => {
    for (const page of ['read', 'dirty before', 'dirty after']) {
      putFile(x.p(HERE, page), OLD);
      const fd = c.ok(c.open(x.p(HERE, page), c.O.RDWR));
      const map = c.mmap(fd, PAGE, c.PROT.READ | c.PROT.WRITE, c.MAP.SHARED);
      if (typeof map === 'string') throw new Error(`mmap: ${map}`);
      fs.appendFileSync(x.p(THERE, page), APPENDED);
      c.peek(map, 1);
      if (page === 'dirty before') c.poke(map, 'A');
      c.ok(change(fd));
      if (page === 'dirty after') c.poke(map, 'A');
      const all = `${page === 'read' ? 'a' : 'A'}${OLD.slice(1)}${want}`;
      x.t.equal(c.peek(map, all.length).toString('latin1'), all, `${page}: in the page`);
      x.all(all, (n) => getFile(x.p(n, page)).slice(0, all.length), `${page}: in the file`);
      c.munmap(map, PAGE);
      c.close(fd);
    }
  };
}

runShape('EOF', { members: 1, clients: 1 }, {
  'fallocate after a remote append': changeAfterAppend((fd) => c.fallocate(fd, 0, 0, 2 * PAGE)),
  'fallocate within a remote append': changeAfterAppend((fd) => c.fallocate(fd, 0, 0, 150)),
  'truncate up after a remote append': changeAfterAppend((fd) => c.ftruncate(fd, 2 * PAGE)),
  'write past EOF after a remote append': changeAfterAppend((fd) => c.pwrite(fd, 'c', 2 * PAGE)),
  'futimens after a remote append': changeAfterAppend((fd) => c.futimens(fd, [[1, 0], [1, 0]])),
  'truncate to the size before a remote append': changeAfterAppend((fd) => {
    c.ok(c.ftruncate(fd, OLD.length));
    return c.pwrite(fd, 'c', 2 * PAGE);
  }, '\0'.repeat(APPENDED.length)),

  'an open descriptor sees remote appends': (x) => {
    putFile(x.p(HERE, 'f'), OLD);
    const fd = c.ok(c.open(x.p(HERE, 'f'), c.O.RDONLY));
    const buf = Buffer.alloc(PAGE);
    for (let n = 1; n <= 10; n++) {
      fs.appendFileSync(x.p(THERE, 'f'), APPENDED);
      x.t.equal(buf.toString('latin1', 0, c.ok(c.pread(fd, buf, PAGE, 0))),
        OLD + APPENDED.repeat(n), 'the first read has all of it');
    }
    c.close(fd);
  },

  ...races(true),
});

runShape('EOF without the page cache', { members: 1, clients: 1, options: 'page_cache=0' },
  races(false));
