/**
 * Third-party alternatives to the item cache and our checksums, used if they are installed.
 *
 * These packages are not dependencies: nothing else needs them, and one builds native code. They
 * are resolved through Node's module path, including NODE_PATH. A package that is missing or fails
 * to load is skipped with a message. All stores work in memory or in a scratch directory without
 * syncing, and get the same keys: 8 bytes that sort numerically.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

/** A store of small values by number, ordered. */
export interface Store {
  name: string;
  /** Several in a transaction, which is where such libraries are fast. */
  putAll(numbers: Uint32Array, value: Uint8Array): void | Promise<void>;
  getAll(numbers: Uint32Array): number | Promise<number>;
  /** @returns how many there are, all read in order */
  scan(): number | Promise<number>;
}

const require = createRequire(import.meta.url);
const scratch = mkdtempSync(join(tmpdir(), 'scoutfs-rivals-'));
process.on('exit', () => { rmSync(scratch, { recursive: true, force: true }); });

function key(n: number): Buffer {
  const b = Buffer.alloc(8);
  b.writeUInt32BE(n, 4);
  return b;
}

interface Lmdb {
  open: (o: object) => {
    transactionSync(fn: () => void): void;
    put(k: Buffer, v: Uint8Array): unknown;
    getBinaryFast(k: Buffer): Uint8Array | undefined;
    getRange(o: object): Iterable<unknown>;
  };
}

function lmdb(): Store {
  const { open } = require('lmdb') as Lmdb;
  const db = open({ path: join(scratch, 'lmdb'), keyEncoding: 'binary', encoding: 'binary',
    noSync: true });
  return {
    name: 'lmdb, one transaction',
    putAll(numbers, value) {
      db.transactionSync(() => { for (const n of numbers) void db.put(key(n), value); });
    },
    getAll(numbers) {
      let found = 0;
      for (const n of numbers) found += db.getBinaryFast(key(n)) === undefined ? 0 : 1;
      return found;
    },
    scan() {
      let n = 0;
      for (const item of db.getRange({})) n += item === undefined ? 0 : 1;
      return n;
    },
  };
}

interface Level {
  ClassicLevel: new (path: string, o: object) => {
    batch(ops: object[]): Promise<void>;
    getMany(keys: Buffer[]): Promise<(Uint8Array | undefined)[]>;
    iterator(): { all(): Promise<unknown[]> };
  };
}

function level(): Store {
  const { ClassicLevel } = require('classic-level') as Level;
  const db = new ClassicLevel(join(scratch, 'level'),
    { keyEncoding: 'buffer', valueEncoding: 'buffer' });
  return {
    name: 'classic-level, one batch',
    putAll: (numbers, value) =>
      db.batch(Array.from(numbers, (n) => ({ type: 'put', key: key(n), value }))),
    getAll: async (numbers) =>
      (await db.getMany(Array.from(numbers, key))).filter((v) => v !== undefined).length,
    scan: async () => (await db.iterator().all()).length,
  };
}

type Sqlite = new (path: string) => {
  exec(sql: string): void;
  prepare(sql: string): {
    run(...args: unknown[]): void; get(...args: unknown[]): unknown; iterate(): Iterable<unknown>;
  };
};

function sqlite(): Store {
  const db = new (require('better-sqlite3') as Sqlite)(':memory:');
  db.exec('create table items (k integer primary key, v blob)');
  const put = db.prepare('insert or replace into items values (?, ?)');
  const get = db.prepare('select v from items where k = ?');
  const all = db.prepare('select k, v from items order by k');
  return {
    name: 'better-sqlite3 in memory, one transaction',
    putAll(numbers, value) {
      db.exec('begin');
      for (const n of numbers) put.run(n, value);
      db.exec('commit');
    },
    getAll(numbers) {
      let found = 0;
      for (const n of numbers) found += get.get(n) === undefined ? 0 : 1;
      return found;
    },
    scan() {
      let n = 0;
      for (const row of all.iterate()) n += row === undefined ? 0 : 1;
      return n;
    },
  };
}

function optional<T>(name: string, make: () => T): T[] {
  try {
    return [make()];
  } catch (e) {
    const [why] = (e instanceof Error ? e.message : String(e)).split('\n');
    console.error(`${name}: skipped: ${why ?? ''} (npm install --no-save ${name})`);
    return [];
  }
}

let opened: Store[] | null = null;

/** The stores that run here, each opened once. */
export function stores(): Store[] {
  return opened ??= [...optional('lmdb', lmdb), ...optional('classic-level', level),
    ...optional('better-sqlite3', sqlite)];
}

interface Crc {
  crc32c: (bytes: Uint8Array, before?: number) => number;
}

/** Native checksums, if they run here. */
export function nativeCrc32c(): Crc['crc32c'][] {
  return optional('@node-rs/crc32', () => (require('@node-rs/crc32') as Crc).crc32c);
}
