/**
 * The checkout that is tested: its location, what git knows about it, and the runner's local state.
 *
 * A source archive has no git repository, so every question to git can return null.
 */
import { spawnSync } from 'node:child_process';
import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';

export const ROOT = resolve(import.meta.dirname, '..', '..');
const STATE_DIR = join(ROOT, '.test-state');
/** CI has tested the commits of the first of these branches that exists. */
const TESTED_BRANCHES = ['origin/main', 'main'];

export function exitWithUsageError(message) {
  console.error(message);
  process.exit(2);
}

/** The contents of a file of the checkout, or null if there is no such file. */
export function readIfExists(path, encoding = 'utf8') {
  try {
    return readFileSync(resolve(ROOT, path), encoding);
  } catch (error) {
    if (['ENOENT', 'EISDIR', 'ENOTDIR'].includes(error.code)) return null;
    throw error;
  }
}

function git(...args) {
  // The repository of a parent directory knows nothing about a source archive.
  const env = { ...process.env, GIT_CEILING_DIRECTORIES: resolve(ROOT, '..') };
  const result = spawnSync('git', args, { cwd: ROOT, env, encoding: 'utf8', maxBuffer: 1 << 28 });
  return result.status === 0 ? result.stdout.trimEnd() : null;
}

function gitPaths(command, ...args) {
  return git(command, '-z', ...args)?.split('\0').filter((path) => path !== '') ?? null;
}

/** All files that git does not ignore. */
export function sourcePaths() {
  return gitPaths('ls-files', '--cached', '--others', '--exclude-standard')?.sort() ?? null;
}

/** The current commit, followed by `-dirty` if the files differ from it. */
export function currentCommit() {
  const commit = git('rev-parse', '--short=12', 'HEAD');
  if (commit === null) return null;
  return git('status', '--porcelain') === '' ? commit : `${commit}-dirty`;
}

/**
 * The commit that is assumed to pass, and the paths that were modified, added or removed since.
 * @param since a revision; by default the main branch
 */
export function changesSince(since) {
  const revisions = since === undefined ? TESTED_BRANCHES : [since];
  const base = revisions.map((revision) => git('merge-base', 'HEAD', revision)).find(Boolean);
  if (base === undefined) {
    if (since !== undefined) exitWithUsageError(`--since ${since}: git finds no such commit`);
    return null;
  }

  const modified = gitPaths('diff', '--name-only', '--no-renames', base, '--');
  const added = gitPaths('ls-files', '--others', '--exclude-standard');
  if (modified === null || added === null) return null;
  return { base, paths: [...modified, ...added] };
}

/** The paths that differ from the commit that is `count` first parents back. */
export function pathsChangedIn(count) {
  return gitPaths('diff', '--name-only', '--no-renames', `HEAD~${count}`, '--');
}

/** A table of local state. Losing one only makes tests run again. */
export function readState(table) {
  const path = join(STATE_DIR, `${table}.json`);
  const text = readIfExists(path) ?? '{}';
  try {
    return { ...JSON.parse(text) };
  } catch {
    console.error(`${path}: invalid JSON; ignoring the earlier results`);
    return {};
  }
}

/** Updates one record. The file is replaced atomically, because a run may be killed at any time. */
export function updateState(table, name, fields) {
  const records = readState(table);
  records[name] = { ...records[name], ...fields };

  const path = join(STATE_DIR, `${table}.json`);
  mkdirSync(STATE_DIR, { recursive: true });
  writeFileSync(`${path}.${process.pid}`, `${JSON.stringify(records, null, 1)}\n`);
  renameSync(`${path}.${process.pid}`, path);
}
