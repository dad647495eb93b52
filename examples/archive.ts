/**
 * A minimal archive agent. It copies changed files to a directory, releases the blocks of files
 * that have stopped changing, and stages them when a process waits for them.
 *
 *   node archive.ts MOUNT DIR         runs until stopped; it may be killed at any moment
 *   node archive.ts MOUNT DIR PATH    restores the deleted file PATH, with its data offline
 *
 * DIR holds a copy named INODE.VERSION of every archived version, a catalogue of paths and
 * attributes, and the change feed cursors. In a cluster, run one agent per mount with a shared DIR.
 * An error on one file is logged and never stops the agent.
 * See docs/reference/agent-api.md.
 */
import { createReadStream, createWriteStream, existsSync, readFileSync } from 'node:fs';
import { appendFile, link, mkdir, open, rename, rm, stat } from 'node:fs/promises';
import type { FileHandle } from 'node:fs/promises';
import { dirname, join, normalize } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { setTimeout as sleep } from 'node:timers/promises';
import { ScoutfsError, openFilesystem } from 'scoutfs';
import type { ArchiveFile, Change, SeqIndex, Waiter } from 'scoutfs';

/** A catalogue line. */
interface Entry {
  path: string;
  /** Name of the archive copy; null for a directory. */
  copy: string | null;
  size: string;
  uid: number;
  gid: number;
  mode: number;
  mtimeMs: number;
}

/** Work on one file. It may return further work, which is tried later. */
type Task = () => Promise<Task | null>;

const [mount = '.', archive = '.', lost] = process.argv.slice(2);
const stillMs = Number(process.env['STILL_MS'] ?? 60_000);
const RETRY_MS = 5000;
const log = (line: string): void => { process.stderr.write(`${line}\n`); };
const at = (name: string): string => join(archive, name);
/** The file was deleted, or it changed and will appear in the feed again. */
const isStale = (e: unknown): boolean => e instanceof ScoutfsError && e.code === 'ESTALE';
const fs = await openFilesystem(mount);
const { rid } = await fs.stat();

/** Copies a file whose data changed. @returns the task that releases it */
async function copy(change: Change): Promise<Task> {
  await using file = await fs.openFile(change.ino, 'scan');
  const { dataVersion, offlineBlocks } = await file.stat();
  if (offlineBlocks === 0n) await put(`${change.ino}.${dataVersion}`, contents(file, dataVersion));
  const { mtimeMs } = await record(file, change, dataVersion);
  const release: Task = async () => {
    if (Math.abs(Date.now() - mtimeMs) < stillMs) return release;
    // 'manage' never opens for writing, so it does not conflict with running the file.
    await using managed = await fs.openFile(change.ino, 'manage');
    const now = await managed.stat();
    if (now.dataVersion !== dataVersion || now.onlineBlocks === 0n) return null;
    await checkedCopy(managed, dataVersion);
    await managed.release({ dataVersion });
    return null;
  };
  return release;
}

/** Keeps the catalogue current after rename, chown and chmod. */
async function catalogue(change: Change): Promise<null> {
  if (change.type !== 'file' && change.type !== 'directory') return null;
  await using file = await fs.openFile(change.ino, 'scan');
  await record(file, change, (await file.stat()).dataVersion);
  return null;
}

/** Stages the files that processes wait for. A slow copy does not delay the others. */
async function serve(): Promise<never> {
  const staging = new Set<bigint>();
  for (let pauseMs = 100; ; pauseMs = Math.min(100, pauseMs * 2)) {
    for await (const waiter of fs.waiters()) {
      if (staging.has(waiter.ino)) continue;
      staging.add(waiter.ino);
      pauseMs = 1;
      void stage(waiter).finally(() => staging.delete(waiter.ino));
    }
    await sleep(pauseMs);
  }
}

/** Stages one file, or fails its waiters with EIO. */
async function stage({ ino, ops }: Waiter): Promise<void> {
  let name = `inode ${ino}`;
  try {
    await using file = await fs.openFile(ino, 'manage');
    for await (const path of fs.paths(ino)) name = JSON.stringify(path);
    const { dataVersion, offlineBlocks } = await file.stat();
    if (offlineBlocks === 0n) return;
    name += ` from ${at(`${ino}.${dataVersion}`)}`;
    await checkedCopy(file, dataVersion)
      .then((path) => file.stage(createReadStream(path), { dataVersion }))
      .catch(async (e: unknown) => {
        // Not an error if another agent staged the file first and it was then modified.
        if ((await file.stat()).dataVersion === dataVersion) throw e;
      });
  } catch (e) {
    log(`cannot stage ${name}: ${String(e)}`);
    // This fails if the waiters are already gone.
    for (const op of ops) await fs.failWaiters({ ino, op }).catch(() => 0);
  }
}

/** Recreates a deleted file, fully offline, as a new inode that shares the old one's copy. */
async function restore(path: string): Promise<void> {
  const entries = readFileSync(at('catalogue'), 'utf8').split('\n').flatMap((line) => {
    try {
      return [JSON.parse(line) as Entry];
    } catch {
      return []; // empty, or torn by a crash
    }
  });
  const entry = entries.findLast((e) => e.path === path && e.copy !== null
    && existsSync(at(e.copy)));
  if (!entry?.copy) throw new Error(`${path} is not in the archive`);
  await restoreDirectory(dirname(path), entries);
  await using handle = await open(join(mount, path), 'wx', 0o600);
  if (entry.size !== '0') {
    const { ino } = await handle.stat({ bigint: true });
    await link(at(entry.copy), at(`${ino}.1`));
    await syncArchive();
    await using file = await fs.openFile(ino, 'manage');
    await file.setAttributes({ size: BigInt(entry.size), dataVersion: 1n, offline: true });
  }
  await restoreAttributes(handle, entry);
  await handle.sync();
}

async function restoreDirectory(path: string, entries: Entry[]): Promise<void> {
  if (existsSync(join(mount, path))) return;
  await restoreDirectory(dirname(path), entries);
  await mkdir(join(mount, path), 0o700);
  await using handle = await open(join(mount, path));
  const entry = entries.findLast((e) => e.path === path && e.copy === null);
  if (entry !== undefined) await restoreAttributes(handle, entry);
}

async function restoreAttributes(handle: FileHandle, e: Entry): Promise<void> {
  // In this order: chown clears the setuid and setgid bits.
  await handle.chown(e.uid, e.gid);
  await handle.chmod(e.mode);
  await handle.utimes(new Date(), new Date(e.mtimeMs));
}

/** Appends a catalogue line for each path of a file. */
async function record(file: ArchiveFile, { ino, paths }: Change, version: bigint):
Promise<Omit<Entry, 'path'>> {
  const s = await file.inode();
  const entry = {
    copy: s.isFile() ? `${ino}.${version}` : null, size: String(s.size), uid: Number(s.uid),
    gid: Number(s.gid), mode: Number(s.mode) & 0o7777, mtimeMs: Number(s.mtimeMs),
  };
  // The size must be that of this version. A newer version appears in the feed again.
  if ((await file.stat()).dataVersion !== version) return entry;
  const lines = paths.map((path) => `\n${JSON.stringify({ path: String(path), ...entry })}`);
  await appendFile(at('catalogue'), lines.join(''), { flush: true, mode: 0o600 });
  return entry;
}

/**
 * Runs `handle` for every change in an index. Work that failed or is not yet due stays pending
 * while later changes proceed. The saved cursor never passes pending work.
 */
async function follow(index: SeqIndex, handle: (change: Change) => Promise<Task | null>):
Promise<never> {
  interface Job { change: Change; task: Task | null; before: string; dueMs: number }
  const name = `cursor.${index}`;
  const pending = new Map<bigint, Job>();
  let saved = existsSync(at(name)) ? readFileSync(at(name), 'utf8') : '';
  let cursor = saved;
  const run = async (job: Job): Promise<void> => {
    const { ino, paths: [path] } = job.change;
    try {
      job.task = await (job.task?.() ?? handle(job.change));
      if (job.task === null) pending.delete(ino);
    } catch (e) {
      if (isStale(e)) pending.delete(ino);
      else log(`cannot archive ${JSON.stringify(String(path))}: ${String(e)}`);
      job.task = null;
      job.dueMs = Date.now() + RETRY_MS;
    }
  };
  for (;;) {
    await sleep(200);
    let handled = 0;
    for await (const change of fs.changes(cursor === '' ? { index } : { since: cursor })) {
      const job = { change, task: null, before: cursor, dueMs: 0 };
      pending.delete(change.ino);
      pending.set(change.ino, job);
      await run(job);
      ({ cursor } = change);
      if (++handled === 1000) break;
    }
    for (const job of pending.values()) if (job.dueMs <= Date.now()) await run(job);
    const [oldest] = pending.values();
    const done = oldest?.before ?? cursor;
    if (done === saved) continue;
    saved = done;
    await put(name, [done]).catch((e: unknown) => {
      log(`cannot save ${name}: ${String(e)}`);
    });
  }
}

/** The path of a version's archive copy. @throws if it is missing or has the wrong size */
async function checkedCopy(file: ArchiveFile, version: bigint): Promise<string> {
  const { ino, size } = await file.inode();
  const path = at(`${ino}.${version}`);
  const found = await stat(path, { bigint: true });
  if (!found.isFile()) throw new Error(`${path} is not a regular file`);
  if (found.size !== size) throw new Error(`${path} has ${found.size} bytes instead of ${size}`);
  return path;
}

/** The bytes of one version, committed. @throws ESTALE if the file changes meanwhile */
async function* contents(file: ArchiveFile, version: bigint): AsyncGenerator<Uint8Array> {
  yield* file.read();
  await file.sync();
  const { dataVersion } = await file.stat();
  if (dataVersion !== version) throw new ScoutfsError('ESTALE', 'ESTALE');
}

/** Writes a file of the archive atomically and durably. */
async function put(name: string, data: Iterable<string> | AsyncIterable<Uint8Array>):
Promise<void> {
  const temporary = at(`${name}.${rid}.new`);
  try {
    await pipeline(data, createWriteStream(temporary, { flush: true, mode: 0o600 }));
    await rename(temporary, at(name));
  } finally {
    await rm(temporary, { force: true });
  }
  await syncArchive();
}

/** Makes renames and links in the archive directory durable. */
async function syncArchive(): Promise<void> {
  await using dir = await open(archive);
  await dir.sync();
}

if (lost !== undefined) await restore(normalize(lost));
else await Promise.all([follow('data', copy), follow('meta', catalogue), serve()]);
await fs.close();
