/**
 * The child process of state_probe.ts, for the queries that a shell cannot make.
 *
 * Arguments: a `StateQuery` and its parameters. It prints the result as JSON, and fails if it
 * cannot tell. It uses only calls that upstream's module has too, and writes only the probe block.
 */
import { openFilesystem } from '../../api/filesystem.js';
import { openFile } from '../../api/open.js';
import { currentMismatches, openMountedVolume } from '../../archiver.js';
import { realEnv } from '../../env/env.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { SPARE_DIR, STATE_FILE, VITAL, kitSecOf } from '../../observe/archive/state_dir.js';
import { ARC, TOTALS_ID, decodeJson } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { addrsWithoutSlot, answeringMounts, fenceRecords, fsidOf, recordedMounts } from
  '../fencing/records.js';
import type { MismatchedFile } from './finding.js';

/** Whether any file refers to a container. */
async function hasArchivedFiles(dir: string): Promise<boolean> {
  await using volume = await openFilesystem(dir);
  const first = await volume.totals([TOTALS_ID, 0n, 0n]).next();
  return first.done !== true && first.value.name[0] === TOTALS_ID;
}

async function hasXattr(path: string, name: string): Promise<boolean> {
  try {
    await using file = await openFile(path, 'path');
    return await file.getXattr(name) !== null;
  } catch (e) {
    if (asScoutfsError(e).errno === 'ENOENT') return false;
    throw e;
  }
}

/** One copy of each is enough, because an agent restores the other. */
async function hasIdAndPolicy(dir: string): Promise<boolean> {
  for (const name of VITAL) {
    const exists = await hasXattr(`${dir}/${STATE_FILE}`, name) ||
      await hasXattr(`${dir}/${SPARE_DIR}`, name);
    if (!exists) return false;
  }
  return true;
}

async function kitSec(dir: string): Promise<number | null> {
  await using file = await openFile(`${dir}/${STATE_FILE}`, 'path');
  const value = await file.getXattr(`${ARC}kit`);
  return kitSecOf(value && decodeJson(value, 'arc.kit'));
}

async function fenceTests(dir: string, ...members: string[]):
Promise<{ member: number; hosts: number[] }[]> {
  const records = await fenceRecords(dir, members.map(Number));
  return [...records].map(([member, { hosts }]) => ({ member, hosts }));
}

/** One path of each inode; null if it has none. */
async function paths(dir: string, ...inos: string[]): Promise<(string | null)[]> {
  await using volume = await openFilesystem(dir);
  const found: (string | null)[] = [];
  for (const ino of inos) found.push((await volume.paths(BigInt(ino)).next()).value ?? null);
  return found;
}

async function mismatches(dir: string): Promise<MismatchedFile[]> {
  await using volume = await openMountedVolume(dir);
  const current = await currentMismatches(volume);
  const found = await paths(dir, ...current.map(({ ino }) => String(ino)));
  return current.flatMap((file, i) => (found[i] == null ? [] : { ...file, path: found[i] }));
}

function withoutSlot(meta: string): Promise<number[]> {
  return addrsWithoutSlot(realEnv, meta);
}

const QUERIES = {
  hasArchivedFiles, hasIdAndPolicy, kitSec, fenceTests, paths, mismatches, withoutSlot,
  fsid: (meta: string) => fsidOf(realEnv, meta),
  recordedMounts: (meta: string) => recordedMounts(realEnv, meta),
  answering: (meta: string, ...rids: string[]) => keepingAlive(() =>
    answeringMounts(realEnv, meta, rids)),
};
export type StateQuery = keyof typeof QUERIES;
export type StateReply<Q extends StateQuery> = Awaited<ReturnType<(typeof QUERIES)[Q]>>;

const [name, path, ...more] = process.argv.slice(2) as [StateQuery, string, ...string[]];
const query: (path: string, ...more: string[]) => Promise<unknown> = QUERIES[name];
process.stdout.write(JSON.stringify(await query(path, ...more)));
