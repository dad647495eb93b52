/**
 * Locations of the reference data: the machine-readable parts of the specification (test/vectors),
 * and volumes, traffic and ioctls recorded from upstream (test/fixtures).
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { gunzipSync } from 'node:zlib';

const RM_ATTEMPTS = 10;
const RMDIR_RETRIES = 3;

/** The checkout: the compiled helper lives in dist/test/lib. */
export const repoDir = join(dirname(fileURLToPath(import.meta.url)), '..', '..', '..');
/** The builds of earlier releases (release/build.ts). */
export const releasesDir = join(repoDir, 'dist', 'releases');

/** A program of the package, as it is installed. */
export function programPath(name: string): string {
  return join(repoDir, 'dist', 'program', 'lib', `${name}.js`);
}

/** Volumes and traffic recorded from upstream: test/fixtures/README.md. */
export const fixturesDir = join(repoDir, 'test', 'fixtures');

/** For tap's `skip`: false when volumes of upstream can be unpacked here, else the reason. */
export function skipWithoutZstd(): false | string {
  for (const tool of ['zstd', 'tar']) {
    if (spawnSync(tool, ['--version']).error !== undefined) return `no ${tool} to unpack volumes`;
  }
  return false;
}

/** The parsed file `name` of test/vectors. */
export function vectors(name: string): unknown {
  return JSON.parse(readFileSync(join(repoDir, 'test', 'vectors', name), 'utf8'));
}

/** A fresh temporary directory and its removal. */
export function tempDir(prefix: string): { dir: string; remove: () => void } {
  const dir = mkdtempSync(join(tmpdir(), `${prefix}-`));
  return { dir, remove: () => { removeTree(dir); } };
}

/**
 * Processes that are just ending may still create files. Node's own retries only wait and repeat
 * rmdir(2), without listing the directory again.
 */
function removeTree(dir: string): void {
  for (let attempt = 1; ; attempt++) {
    try {
      rmSync(dir, { recursive: true, force: true, maxRetries: RMDIR_RETRIES });
      return;
    } catch (e) {
      if (attempt === RM_ATTEMPTS) throw e;
    }
  }
}

/** Unpacks the images of an upstream volume (sparse) into `dir`. */
export function unpackFixture(name: string, dir: string): { meta: string; data: string } {
  const images = join(fixturesDir, name, 'images.tar.zst');
  execFileSync('tar', ['-C', dir, '-S', '--zstd', '-xf', images]);
  return { meta: join(dir, 'meta.img'), data: join(dir, 'data.img') };
}

/** Text of a zstd-compressed file of an upstream volume. */
export function fixtureText(name: string, file: string): string {
  return execFileSync('zstd', ['-dc', join(fixturesDir, name, file)],
    { maxBuffer: 1 << 30 }).toString('utf8');
}

export interface Query {
  rc: number;
  out: string;
  err: string;
}

/** Upstream's answers to the queries on one of its volumes, by command line. */
export function fixtureQueries(name: string, state = ''): Record<string, Query> {
  const text = gunzipSync(readFileSync(join(fixturesDir, name, `queries${state}.json.gz`)));
  return (JSON.parse(text.toString()) as { queries: Record<string, Query> }).queries;
}
