/**
 * Reads the snapshots of the releases, which snapshot.ts writes.
 */
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { fixturesDir } from '../lib/shared.js';
import type { JsonKeys } from './json_keys.js';
import type { Surface } from './surface.js';

export const SNAPSHOT_DIR = join(fixturesDir, 'releases');

export interface Snapshot extends Surface {
  json: JsonKeys;
}

export function readSnapshots(): [fileName: string, snapshot: Snapshot][] {
  return readdirSync(SNAPSHOT_DIR).filter((name) => name.endsWith('.json')).map((name) =>
    [name, JSON.parse(readFileSync(join(SNAPSHOT_DIR, name), 'utf8')) as Snapshot]);
}
