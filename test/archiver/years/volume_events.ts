/** Events with a second volume: drills, clones, disasters and metadata dumps. */
import { DAY_MS, HOUR_MS, SECOND_MS } from '../../../host/archiver/tuning.js';
import { BLOCK_BYTES } from '../../../host/archiver/volume/volume.js';
import { userFiles } from '../sim/history.js';
import type { SimCluster } from '../sim_cluster.js';
import { describe } from './oracle.js';
import { Product } from './product.js';
import type { Routine } from './routine.js';
import { accepted } from './routine.js';
import type { Host } from './site.js';

const FOREIGN = 'FOREIGN!';

/** A new volume, which must have all files of production. */
async function rebuilt(r: Routine, role: string, { mayWrite = true, isDrill = false } = {}):
Promise<Host> {
  const host = r.site.newHost(role);
  host.files = new Map(r.site.production.files);
  host.mayWriteTargets = mayWrite;
  await new Product(r.site, host).rebuild(isDrill);
  await r.oracle.checkFiles(host);
  return host;
}

/** A second volume's files are removed, and its manager keeps running for longer than `keep`. */
async function playWith(r: Routine, host: Host, isProductionUp: boolean): Promise<void> {
  const { site } = r;
  const product = new Product(site, host);
  await host.mount.write('test', Buffer.from('written on the second volume'));
  if (site.oneIn(2)) await product.withAgent(() => site.clock.advance(3 * SECOND_MS));
  else await accepted(product.copy(['test']));
  for (const path of host.files.keys()) host.mount.unlink(path);
  for (const waitMs of [SECOND_MS, 2 * DAY_MS, r.pastKeepMs]) {
    await r.wait(waitMs);
    if (isProductionUp && waitMs > SECOND_MS) await r.run();
    await accepted(product.once());
  }
  await r.oracle.checkFiles();
  await r.work();
}

/** A trial rebuild. It needs `--drill` only if production is down. */
export async function drill(r: Routine): Promise<void> {
  const { site } = r;
  const isProductionUp = !site.oneIn(3);
  await r.release();
  await (isProductionUp ? r.run() : r.wait(10 * DAY_MS));
  const isDrill = !isProductionUp || site.oneIn(3);
  await playWith(r, await rebuilt(r, 'drill', { mayWrite: false, isDrill }), isProductionUp);
}

/** `load-metadata --copy` */
export async function clone(r: Routine): Promise<void> {
  const { site } = r;
  await r.release();
  const host = site.load('clone', site.dump(), true);
  host.files = new Map(site.production.files);
  host.mayWriteTargets = false;
  await r.oracle.checkFiles(host);
  await playWith(r, host, site.oneIn(2));
}

/** Both devices are lost. */
export async function disaster(r: Routine): Promise<void> {
  const { site } = r;
  await r.wait(site.pick([SECOND_MS, HOUR_MS, 10 * DAY_MS]));
  r.switchTo(await rebuilt(r, 'rebuilt'));
  if (site.oneIn(2) && (await r.product.status()).isOwner) {
    await r.work();
    await r.wait(site.pick([DAY_MS, r.pastKeepMs]));
    await r.work();
  }
  await r.product.takeover();
  await r.work();
}

/**
 * While production is down, a rebuilt volume is used without a takeover: for real work, or for a
 * drill that ends with the removal of its files. Then production takes the archive back.
 */
export async function failback(r: Routine): Promise<void> {
  const { site, site: { production } } = r;
  await r.release();
  await r.wait(10 * DAY_MS);
  r.switchTo(await rebuilt(r, 'standby'));
  await r.work();
  if (site.oneIn(2)) for (const path of r.paths) r.remove(path);
  for (const waitMs of [2 * DAY_MS, site.pick([DAY_MS, r.pastKeepMs])]) {
    await r.wait(waitMs);
    await r.work();
  }
  const standby = site.production;
  r.switchTo(production);
  await r.product.takeover();
  await r.oracle.checkFiles();
  await r.work();
  standby.mayWriteTargets = false;
  await standby.mount.write('late', Buffer.from('written after the failback'));
  await accepted(new Product(site, standby).once());
}

/** @param device the volume that has used the data device since; null for `--offline` */
function attachData(dump: SimCluster, device: SimCluster | null): void {
  for (const { node: { ino, blocks } } of userFiles(dump)) {
    for (const [nr] of [...blocks].filter(([, { state }]) => state === 'online')) {
      const now = device?.nodes.get(ino)?.blocks.get(nr);
      blocks.set(nr, now?.state === 'online' ? now : { bytes: Buffer.alloc(BLOCK_BYTES, FOREIGN),
        state: device === null ? 'offline' : 'online' });
    }
  }
}

/** Each file is as in the dump, or as it was last archived, or a command has named it. */
async function checkAdopted(r: Routine, dumped: Host['files'], latest: Host['files'],
  named: ReadonlySet<string>): Promise<void> {
  const { site, site: { production } } = r;
  const paths = userFiles(production.cluster).map(({ path }) => path);
  const isNamed = (path: string): boolean => [...named].some((n) => `${path}/`.startsWith(`${n}/`));
  for (const [path, found] of await r.oracle.read(production, paths)) {
    if (typeof found === 'string') {
      if (!isNamed(path)) site.violate('file unreadable', `${path} after adopt: ${found}`);
    } else if ([dumped.get(path), ...latest.values()].some((bytes) => bytes?.equals(found))) {
      production.files.set(path, found);
    } else if (!isNamed(path)) {
      site.violate('wrong bytes', `${path} reads as ${describe(found)} after adopt`);
    }
  }
  for (const [path, bytes] of latest) {
    const isKnown = [...dumped.values(), ...production.files.values()].some((b) => b.equals(bytes));
    if (bytes.length > 0 && !isKnown && !isNamed(path)) site.violate('newer file not named', path);
  }
  // The agent starts before the administrator has dealt with the named files.
  await r.archive();
  for (const [path, bytes] of (await r.product.restore(['/'], undefined, 'policy')).files) {
    if (!bytes.includes(FOREIGN)) continue;
    site.violate('wrong bytes', `the newest archived version of ${path} has reused blocks`);
  }
  for (const path of paths.filter((each) => !production.files.has(each))) r.remove(path);
  // As `adopt` advises. Like any file, one in the quarantine keeps its last archived version.
  const quarantine = '.scoutfs-archive/quarantine';
  for (const name of [...production.mount.lookup(quarantine)?.entries.keys() ?? []]) {
    production.mount.unlink(`${quarantine}/${name}`);
  }
}

/** The metadata device is lost, or both are. The steps are those of docs/backup.md. */
export async function oldDump(r: Routine): Promise<void> {
  const { site, site: { production: lost } } = r;
  const [hasDevice, growing] = [site.oneIn(2), r.newPath()];
  await r.write(growing);
  const [dump, dumped] = [site.dump(), new Map(lost.files)];
  await r.append(growing);
  await r.archive();
  for (let left = 2; left > 0; left--) {
    await r.wait(site.pick([HOUR_MS, 2 * DAY_MS, hasDevice ? 10 * DAY_MS : r.pastKeepMs]));
    await r.work();
  }
  attachData(dump, hasDevice ? lost.cluster : null);
  site.trace(`load-metadata${hasDevice ? '' : ' --offline'}`);
  r.switchTo(site.load('loaded', dump, false));
  await r.wait(site.pick([HOUR_MS, 2 * DAY_MS]));
  const named = await r.product.adopt();
  await r.product.takeover();
  if (hasDevice) {
    await r.product.verifyOnline(userFiles(site.production.cluster).map(({ path }) => path));
    for (const path of (await r.product.status()).conflicts) {
      if (!await accepted(r.product.keepCopy(path))) named.add(path);
    }
  }
  await checkAdopted(r, dumped, lost.files, named);
  await r.work();
}
