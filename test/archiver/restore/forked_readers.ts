/** `ls` and `restore` on a `ForkedSite`, as root or as a user. */
import { updateIndex } from '../../../host/archiver/catalogue/index/indexer.js';
import type { HistoryRow } from '../../../host/archiver/restore/browse.js';
import { Browser } from '../../../host/archiver/restore/browse.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import type { RestoreOptions } from '../../../host/archiver/restore/restore.js';
import { restore } from '../../../host/archiver/restore/restore.js';
import { CurrentPermissions } from '../../../host/archiver/restore/user/current_permissions.js';
import { readKnownParts } from '../../../host/archiver/restore/user/known_parts.js';
import { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import { typeOf } from '../../../host/archiver/volume/file_type.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { SimCluster, contentsOf } from '../sim_cluster.js';
import { simFileSystem, simRoot } from '../sim_tree.js';
import { EAGER_INDEX, sourceOf } from './archive.js';
import { pathOf } from './browsing.js';
import type { ForkedSite } from './forked_site.js';

interface Request {
  atMs?: number;
  user?: Peer;
  allowGaps?: boolean;
  err?: (line: string) => void;
}

type Mount = NonNullable<RestoreOptions['mount']>;

type Mounted = Pick<ForkedSite, 's' | 'mount'>;

export function read<T>({ s, mount }: Mounted, request: Request,
  run: (recovery: Recovery, mount: Mount) => Promise<T>): Promise<T> {
  const { atMs, user, allowGaps = false, err = () => undefined } = request;
  const volume = mount.volume();
  return s.with(async (ctx) => {
    const known = await readKnownParts(volume);
    const access =
      user && new UserAccess(user, new CurrentPermissions(user, volume, simRoot(volume)), known);
    const effects = { ...ctx.effects, scratch: memoryScratch, err };
    await using recovery = await Recovery.open(effects, ctx.policy, ctx.archive.id,
      { atMs, allowGaps, ...access && { forUser: { access, log: () => undefined } } });
    return await run(recovery, { volume, path: '/', written: known.written });
  }, volume);
}

/** The size and state of each listed file, by path. */
export function list(site: ForkedSite, request: Request): Promise<Map<string, [number, string]>> {
  return read(site, request, async (recovery) => {
    const browser = new Browser(recovery, [sourceOf('')], null);
    const rows: HistoryRow[] = [];
    for await (const row of request.atMs === undefined ? browser.listDeleted() : browser.listAt()) {
      if (typeOf(row.inode) === 'file') rows.push(row);
    }
    return new Map(rows.map((row) => [pathOf(row), [Number(row.inode.size), row.state]]));
  });
}

/** Restores to another file system. @returns the text, or null if the path is refused */
export function restored(site: Mounted, path: string, request: Request):
Promise<string | null> {
  const destination = new SimCluster(site.s.clock, 3n).mount();
  destination.mkdir('to');
  return read(site, request, async (recovery, mount) => {
    try {
      await restore(recovery, { sources: [sourceOf(path)], isList: false, to: 'to/file',
        overwrite: false, mount, fileSystem: simFileSystem(destination.volume()) });
    } catch (e) {
      if (!/not in catalogue part/.test((e as Error).message)) throw e;
      return null;
    }
    return contentsOf(destination.find('to/file')).toString();
  });
}

export function isStored({ s }: ForkedSite, text: string): boolean {
  return [s.near, s.far]
    .some(({ objects }) => [...objects.values()].some(({ bytes }) => bytes.includes(text)));
}

export function index({ s, mount }: ForkedSite): Promise<unknown> {
  return s.with((ctx) => updateIndex({
    random: ctx.effects.random, log: ctx.log, stop: ctx.stop, now: () => ctx.now(),
    checkOwner: () => Promise.resolve(), catalogue: ctx.catalogue,
  }, memoryScratch, false, EAGER_INDEX), mount.volume());
}
