/**
 * Files whose size differs from the kernel's cached size: the zeros that the kernel fills in past
 * EOF must reach neither readers nor the file, and every call must see the real size
 * (docs/decisions/0024).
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

const rewriter = (mount: number, pauseMs = 2) =>
  ({ mount, flags: c.O.WRONLY | c.O.TRUNC, maxBytes: 20_000, pauseMs });
const appender = (mount: number, access: number = c.O.WRONLY) =>
  ({ mount, flags: access | c.O.APPEND, maxBytes: 16, pauseMs: 2 });

type Writer = ReturnType<typeof rewriter>;

/** No writer writes a zero or leaves a hole. */
function readBeside(writers: Writer[]): CaseFn {
  return async (x) => {
    putFile(x.p(HERE, 'f'), 'x');
    const [writes, readers] = await Promise.all([
      Promise.all(writers.map((w) =>
        x.actor().run('writeLoop', x.p(w.mount, 'f'), w.flags, w.maxBytes, w.pauseMs, RACE_MS))),
      Promise.all(Array.from({ length: READERS }, () =>
        x.actor().run('findZeros', x.p(HERE, 'f'), RACE_MS))),
    ]);
    for (const { reads, found } of readers) {
      x.t.ok(reads > 0 && found === 0,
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
  .map(([name, writers]) => [name, readBeside(writers)]));

const OLD = 'a'.repeat(100);
const APPENDED = 'b'.repeat(100);

/** A change through a descriptor, when a page has more of the file than the kernel knows of. */
function changeAfterAppend(change: (fd: number) => c.Res, want = APPENDED): CaseFn {
  return (x) => {
    for (const page of ['read', 'dirty before', 'dirty after']) {
      putFile(x.p(HERE, page), OLD);
      const fd = c.ok(c.open(x.p(HERE, page), c.O.RDWR));
      const map = mapped(fd, PAGE);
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

/** Each of these makes the file, which has OLD, three pages long. */
const EXTENSIONS: Record<string, (fd: number) => void> = {
  write: (fd) => c.ok(c.pwrite(fd, 'z'.repeat(3 * PAGE - OLD.length), OLD.length)),
  ftruncate: (fd) => c.ok(c.ftruncate(fd, 3 * PAGE)),
  fallocate: (fd) => c.ok(c.fallocate(fd, 0, 0, 3 * PAGE)),
};

/** Calls that send no request for the size. Each returns the size that it has found. */
const SIZE_USERS: Record<string, (fd: number, out: number) => number> = {
  sendfile: (fd, out) => c.ok(c.sendfile(out, fd, 0, 1 << 16)),
  copy_file_range: (fd, out) => c.ok(c.copyRange(fd, 0, out, 0, 1 << 16)),
  'O_APPEND position': (fd) => {
    c.ok(c.write(fd, 'y'));
    return Number(c.lseek(fd, 0, c.SEEK.CUR)) - 1;
  },
  // A system call gets EFAULT where the process would get SIGBUS.
  mapping: (fd, out) => {
    const map = mapped(fd, 4 * PAGE);
    const bytes = c.pwriteFrom(out, map, 3 * PAGE, 0);
    c.munmap(map, 4 * PAGE);
    return c.ok(bytes);
  },
};

function mapped(fd: number, lenBytes: number): bigint {
  const map = c.mmap(fd, lenBytes, c.PROT.READ | c.PROT.WRITE, c.MAP.SHARED);
  if (typeof map === 'string') throw new Error(`mmap: ${map}`);
  return map;
}

const seesExtensions: CaseFn = (x) => {
  for (const [how, extend] of Object.entries(EXTENSIONS)) {
    for (const [call, sizeFor] of Object.entries(SIZE_USERS)) {
      const name = `${how} ${call}`;
      // The writer has the file first, so its earlier answer, that nobody else does, must expire.
      const writer = c.ok(c.open(x.p(THERE, name), c.O.WRONLY | c.O.CREAT));
      c.ok(c.write(writer, OLD));
      const fd = c.ok(c.open(x.p(HERE, name), c.O.RDWR | c.O.APPEND));
      const copy = c.ok(c.open(x.p(HERE, `${name}.copy`), c.O.WRONLY | c.O.CREAT));
      extend(writer);
      x.t.equal(sizeFor(fd, copy), 3 * PAGE, name);
      for (const each of [writer, fd, copy]) c.close(each);
    }
  }
};

/** A queue: one mount appends records, and the other marks each through its mapping. */
function marksAppends(beforeAppend?: (path: string, nr: number) => void): CaseFn {
  return (x) => {
    putFile(x.p(HERE, 'f'), 'done');
    const fd = c.ok(c.open(x.p(HERE, 'f'), c.O.RDWR));
    const map = mapped(fd, PAGE);
    for (let nr = 1; nr <= 4; nr++) {
      beforeAppend?.(x.p(THERE, 'f'), nr);
      fs.appendFileSync(x.p(THERE, 'f'), 'todo');
      x.t.equal(c.peek(map + BigInt(4 * nr), 4).toString(), 'todo');
      c.poke(map + BigInt(4 * nr), 'done');
      c.ok(c.msync(map, PAGE, c.MS.SYNC));
    }
    x.t.equal(getFile(x.p(THERE, 'f')), 'done'.repeat(5));
    c.munmap(map, PAGE);
    c.close(fd);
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

  'calls that send no request see a remote extension': seesExtensions,
  'a mapped write into appended bytes is kept': marksAppends(),
  // As with a writer that does not push sizes.
  'it is kept if the pushed size cannot be used':
    marksAppends((path, nr) => c.ok(c.chmod(path, 0o600 + nr))),

  ...races(true),
});

runShape('EOF without the page cache', { members: 1, clients: 1, options: 'page_cache=0' },
  races(false));
