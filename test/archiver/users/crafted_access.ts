/** A user's requests on crafted catalogues. By default, the volume restricts nothing. */
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { Browser } from '../../../host/archiver/restore/browse.js';
import type { CurrentPermissions } from '../../../host/archiver/restore/user/current_permissions.js';
import type { KnownParts } from '../../../host/archiver/restore/user/known_parts.js';
import { ALL } from '../../../host/archiver/restore/user/rights.js';
import { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import { line } from '../catalogue/crafted.js';
import type { Archive, Options } from '../restore/archive.js';
import { sourceOf } from '../restore/archive.js';
import { BOB } from './in_process.js';

export const PRIVATE_DIR = 0o40700;
export const PRIVATE = { mode: 0o100600 };
export const OWN = { uid: BOB.uid, mode: 0o100600 };
export const REFUSED = /not in catalogue part \d+ .*, or you may not read it/;

export function asBob(more: Options = {}, log: string[] = [],
  volume: Partial<CurrentPermissions> = {}, known?: KnownParts): Options {
  const [all, none] = [() => Promise.resolve(ALL), () => Promise.resolve(null)];
  const access = new UserAccess(BOB,
    { rights: all, at: none, ofInode: all, ofSuccessor: none, ownerOf: none, ...volume }, known);
  return { ...more, forUser: { access, log: (message) => log.push(message) } };
}

/** The paths of `ls --at`, or without a time of `ls --deleted`. */
export async function listed(a: Archive, atMs?: number): Promise<string[]> {
  await using recovery = await a.open(asBob({ atMs }));
  const [browser, paths] = [new Browser(recovery, [sourceOf('d')], null), [] as string[]];
  for await (const { path } of atMs === undefined ? browser.listDeleted() : browser.listAt()) {
    paths.push(path.join('/'));
  }
  return paths;
}

export const dir = (mode: number, more: Partial<InodeLine> = {}): string =>
  line(2, mode, [[1, 'd']], more);
export const sizes = async (a: Archive, path: string): Promise<number[]> =>
  (await a.versions(path, asBob())).versions.map(({ inode }) => Number(inode.size));

/** Starts a chain, as `rebuild` and `adopt` do. */
export const newChain = (number: number): { previous: number; base: number } =>
  ({ previous: 0, base: number });
