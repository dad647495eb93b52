/** `restore`, `rebuild` and `adopt` as whole commands, on the mounts of a `Scene`. */
import { adoptVolume } from '../../../host/admin/operations/adopt.js';
import type { ArchiveHost } from '../../../host/admin/operations/host.js';
import { ACCEPT_OLD_POLICY } from '../../../host/admin/operations/old_policy.js';
import { rebuildVolume } from '../../../host/admin/operations/rebuild.js';
import { restoreFiles, withStoredTargets } from '../../../host/admin/operations/restore.js';
import { takeOverVolume } from '../../../host/admin/operations/takeover.js';
import type { AdoptOptions, Adopted } from '../../../host/archiver/recovery/adopt.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import type { Restored } from '../../../host/archiver/restore/restore.js';
import { splitPath } from '../../../host/archiver/restore/tree.js';
import { StageService } from '../../../host/archiver/stage/stage.js';
import type { Context } from '../../../host/archiver/store/context.js';
import { memoryScratch } from '../catalogue/oracle.js';
import type { Scene } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster, contentsOf, countBlocks, isFile } from '../sim_cluster.js';
import { discardAll, hostOf, listenersOf } from '../sim_host.js';
import { simFileSystem } from '../sim_tree.js';
import type { SimVolume } from '../sim_volume.js';

const KILLED = 'killed';

export interface Options {
  volume?: SimVolume;
  atMs?: number;
  allowGaps?: boolean;
  /** Kills the command before this call to the volume; it then fails with `KILLED`. */
  killAt?: number;
  /** Likewise, before the first call at which this holds. */
  killIf?: () => boolean;
  /** Gets the lines of standard error. */
  err?: (line: string) => void;
}

function killable<T>(volume: SimVolume, o: Options, run: () => Promise<T>): Promise<T> {
  let calls = 0;
  const killed = new Promise<never>((_, reject) => {
    volume.onStep ??= () => {
      if (++calls !== o.killAt && o.killIf?.() !== true) return;
      volume.kill();
      reject(new Error(KILLED));
    };
  });
  return Promise.race([run(), killed]);
}

/** Runs one of the product's operations. */
export function operation<T>(s: Scene, volume: SimVolume, o: Options,
  run: (host: ArchiveHost) => Promise<T>): Promise<T> {
  return s.clock.until(killable(volume, o, () => run(hostOf(s.effects(volume), o.err))));
}

/** For a test of single steps of a command. */
export function command<T>(s: Scene, o: Options,
  run: (recovery: Recovery, ctx: Context, volume: SimVolume) => Promise<T>): Promise<T> {
  const { volume = s.mount.volume(), atMs, allowGaps = false, err = () => undefined } = o;
  return s.with(async (ctx) => {
    await using recovery = await Recovery.open(
      { ...ctx.effects, scratch: memoryScratch, err }, ctx.policy, ctx.archive.id,
      { atMs, allowGaps });
    return await killable(volume, o, () => run(recovery, ctx, volume));
  }, volume);
}

export function restoreIn(s: Scene, path: string,
  o: Options & { overwrite?: boolean; released?: boolean; to?: string } = {}): Promise<Restored> {
  const { volume = s.mount.volume(), atMs, allowGaps = false, overwrite = false } = o;
  const sources = [{ shown: path, names: splitPath(Buffer.from(path)), existing: 0 }];

  return operation(s, volume, o, (host) =>
    withStoredTargets(host, { atMs, allowGaps }, (recovery, written) => restoreFiles(recovery, {
      sources, isList: false, to: o.to, overwrite,
      released: o.released === true ? host.effects() : undefined,
      mount: { volume, path: '/', written }, fileSystem: simFileSystem(volume),
    })));
}

/** `named` has `KIND PATH` for everything that the command prints about a file. */
export async function adoptIn(s: Scene, mount: SimMount, o: Omit<Options, 'atMs' | 'volume'> &
  Pick<AdoptOptions, 'rollForward' | 'isJustLoaded' | 'repairLosses' | 'keepsUnverified' |
  'checksAllData'> = {}):
Promise<Adopted & { named: string[] }> {
  const { rollForward = false, allowGaps = false, isJustLoaded = false, repairLosses } = o;
  const { keepsUnverified = false, checksAllData = false } = o;
  const options =
    { rollForward, allowGaps, isJustLoaded, repairLosses, keepsUnverified, checksAllData };
  const named: string[] = [];
  const listeners = listenersOf((path, what) => named.push(`${what} ${path.toString()}`));

  const adopted = await operation(s, mount.volume(), o, (host) =>
    adoptVolume(host, null, { ...options, ...ACCEPT_OLD_POLICY }, listeners));
  return { ...adopted, named: named.sort() };
}

/** Rebuilds a new volume from the targets. */
export async function rebuildIn(s: Scene, o: Pick<Options, 'atMs' | 'allowGaps' | 'err'> = {}):
Promise<{ mount: SimMount; status: number; missingCopies: number }> {
  const { atMs, allowGaps = false } = o;
  const mount = new SimCluster(s.clock, 2n).mount();
  const file =
    await s.with(async (ctx) => ({ policy: ctx.policy, text: ctx.policyText, kit: null }));

  const rebuilt =
    await operation(s, mount.volume(), o, (host) => rebuildVolume(host, file, { atMs, allowGaps }));
  return { ...rebuilt, mount };
}

/** Runs the agent once, with a second on either side. @returns a time that selects its part */
export async function archive(s: Scene, mount = s.mount): Promise<number> {
  await s.clock.advance(1000);
  await s.once(mount.volume());
  await s.clock.advance(1000);
  return Number(s.cluster.nowNs() / 1_000_000n) - 500;
}

/** Creates or overwrites files, with their directories. */
export async function put(mount: SimMount, files: Record<string, string>): Promise<void> {
  for (const [path, text] of Object.entries(files)) {
    for (const { index } of path.matchAll(/\//g)) {
      if (mount.lookup(path.slice(0, index)) === undefined) mount.mkdir(path.slice(0, index));
    }
    if (mount.lookup(path) !== undefined) await mount.truncate(path, 0);
    await mount.write(path, Buffer.from(text));
  }
}

export function removeTree(mount: SimMount, path: string): void {
  for (const name of [...mount.find(path).entries.keys()]) removeTree(mount, `${path}/${name}`);
  mount.unlink(path);
}

/** What users would see and read. It stages in a copy of the volume. */
export async function treeOf(s: Scene, { cluster: original } = s.mount):
Promise<Record<string, string>> {
  original.commitAll();
  const cluster = original.clone();
  const nodes = [...cluster.nodes.values()];
  const offline = nodes.filter((node) => countBlocks(node, 'offline') > 0).map(({ ino }) => ino);
  await s.with((ctx) => new StageService(ctx).stageFiles(offline), cluster.mount().volume());
  return Object.fromEntries(nodes.flatMap((node) => cluster.pathsOf(node.ino)
    .filter((path) => !path.startsWith('.scoutfs-archive')).map((path) => [path, [
      countBlocks(node, 'offline') > 0 ? 'EIO' : isFile(node) ? contentsOf(node) : node.target,
      node.mode.toString(8), node.uid, node.links.length, node.mtimeNs,
      ...[...node.xattrs.keys()].filter((name) => name.startsWith('user.')),
    ].join(' ')])));
}

export const textsOf = (tree: Record<string, string>): Record<string, string | undefined> =>
  Object.fromEntries(Object.entries(tree).map(([path, facts]) => [path, facts.split(' ')[0]]));

/** Collects the reads and writes of containers from now on. */
export function transfers({ near }: Scene): string[] {
  const seen: string[] = [];
  near.onStep = ({ op, key, phase }) => {
    if (phase === 'begin' && key.startsWith('c/') && (op === 'get' || op === 'put')) seen.push(op);
  };
  return seen;
}

/** Calls `attempt` with later and later kills, until its command completes. @returns the kills */
export async function withKills(stride: number,
  attempt: (killAt: number, survive: (run: Promise<unknown>) => Promise<void>) => Promise<void>):
Promise<number> {
  for (let kills = 0; ; kills++) {
    let isKilled = false as boolean;
    await attempt(1 + kills * stride, async (run) => {
      await run.catch((e: unknown) => {
        if ((e as Error).message !== KILLED) throw e;
        isKilled = true;
      });
    });
    if (!isKilled) return kills;
  }
}

/** `recover --discard` @returns the paths that it has listed */
export function discard(s: Scene, mount = s.mount, confirm = true): Promise<string[]> {
  return operation(s, mount.volume(), {}, (host) => discardAll(host, confirm));
}

/** The files of a loaded dump that have no copy stay in place. */
export function takeover(s: Scene, volume = s.mount.volume(), force = false): Promise<unknown> {
  const options = { force, allowGaps: false, keepsUnverified: true, ...ACCEPT_OLD_POLICY };
  return operation(s, volume, {}, (host) => takeOverVolume(host, options, listenersOf()));
}
