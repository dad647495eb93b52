/** Events with a second volume: drills, clones, disasters and metadata dumps. */
import { DAY_MS, HOUR_MS, SECOND_MS } from '../../../host/archiver/tuning.js';
import { BLOCK_BYTES } from '../../../host/archiver/volume/volume.js';
import { removeTree } from '../restore/site.js';
import { userFiles } from '../sim/history.js';
import type { SimCluster } from '../sim_cluster.js';
import { describe } from './oracle.js';
import { Product } from './product.js';
import type { Routine } from './routine.js';
import { accepted } from './routine.js';
import type { Host } from './site.js';

const FOREIGN = 'FOREIGN!';
/** Long enough for an agent to take its lease. */
const AGENT_START_MS = 3 * SECOND_MS;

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
  if (site.oneIn(2)) await product.withAgent(() => site.clock.advance(AGENT_START_MS));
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

/** A trial rebuild with `--drill`, or without it beside an agent, which holds a lease. */
export async function drill(r: Routine): Promise<void> {
  const { site } = r;
  await r.release();
  if (site.oneIn(2)) {
    const isProductionUp = site.oneIn(2);
    await (isProductionUp ? r.run() : r.wait(10 * DAY_MS));
    const host = await rebuilt(r, 'drill', { mayWrite: false, isDrill: true });
    await playWith(r, host, isProductionUp);
    return;
  }
  site.count('drills beside an agent');
  await playWith(r, await r.product.withAgent(async () => {
    await site.clock.advance(AGENT_START_MS);
    const host = await rebuilt(r, 'drill', { mayWrite: false });
    await accepted(new Product(site, host).once());
    return host;
  }), true);
}

/**
 * A trial rebuild without `--drill`, or a load without `--copy`, where production only has
 * `run --once` and thus no lease. The trial volume becomes the interim owner, until the
 * administrator takes the archive back.
 */
export async function carelessDrill(r: Routine): Promise<void> {
  const { site } = r;
  await r.release();
  await r.run();
  const host = site.oneIn(3) ? site.load('drill', site.dump()) : await rebuilt(r, 'drill');
  host.files = new Map(site.production.files);
  const product = new Product(site, host);
  r.oracle.noteInterimOwner();
  await product.once();
  for (const path of host.files.keys()) host.mount.unlink(path);
  for (const waitMs of [2 * DAY_MS, site.pick([HOUR_MS, r.pastKeepMs])]) {
    await r.wait(waitMs);
    await product.once();
  }
  await r.oracle.checkFiles();
  await r.edit();
  site.production.mayWriteTargets = false;
  if (!String(await r.product.once().catch(String)).includes('archive takeover')) {
    site.violate('no progress', "'run --once' does not report that another volume has the archive");
  }
  site.production.mayWriteTargets = true;
  if (site.oneIn(2)) await r.product.takeover();
  else {
    await product.withAgent(async () => {
      await site.clock.advance(AGENT_START_MS);
      await r.product.takeover(true);
      host.mayWriteTargets = false;
    });
  }
  host.mayWriteTargets = false;
  await r.archive();
  await accepted(product.once());
}

/** `load-metadata --copy`. A clone has an fsid of its own, or the same one and a clone ID. */
export async function clone(r: Routine): Promise<void> {
  const { site } = r;
  await r.release();
  const host = site.load('clone', site.dump());
  if (site.oneIn(3)) Object.assign(host.cluster, { fsid: BigInt(site.unique('')) });
  else host.cloneId = 1 + site.below(1000);
  host.files = new Map(site.production.files);
  host.mayWriteTargets = false;
  await r.oracle.checkFiles(host);
  await playWith(r, host, site.oneIn(2));
}

/** Both devices are lost. */
export async function disaster(r: Routine, mayDelayTakeover = true): Promise<void> {
  const { site } = r;
  await r.wait(site.pick([SECOND_MS, HOUR_MS, 10 * DAY_MS]));
  r.switchTo(await rebuilt(r, 'rebuilt'));
  if (mayDelayTakeover && site.oneIn(2) && (await r.product.status()).isOwner) {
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
    } else if (found.includes(FOREIGN) || !isNamed(path)) {
      site.violate('wrong bytes', `${path} reads as ${describe(found)} after adopt`);
    }
  }
  for (const [path, bytes] of latest) {
    const isKnown = [...dumped.values(), ...production.files.values()].some((b) => b.equals(bytes));
    if (bytes.length > 0 && !isKnown && !isNamed(path)) site.violate('newer file not named', path);
  }
  await r.archive();
  for (const [path, bytes] of (await r.product.restore(['/'], undefined, 'policy')).files) {
    if (!bytes.includes(FOREIGN)) continue;
    site.violate('wrong bytes', `the newest archived version of ${path} has reused blocks`);
  }
  for (const path of paths.filter((each) => !production.files.has(each))) r.remove(path);
  // As `adopt` advises. Like any file, one in the quarantine keeps its last archived version.
  const quarantine = '.scoutfs-archive/quarantine';
  if (production.mount.lookup(quarantine) !== undefined) removeTree(production.mount, quarantine);
}

/** Everything was archived before the loss, so the volume must be as it was then. */
async function checkRolledForward({ site, oracle }: Routine, latest: Host['files']): Promise<void> {
  site.count('dumps rolled forward');
  site.production.files = new Map(latest);
  await oracle.checkFiles();
  const extra = userFiles(site.production.cluster).find(({ path }) => !latest.has(path));
  if (extra !== undefined) site.violate('wrong bytes', `the roll-forward has left ${extra.path}`);
}

/** The metadata device is lost, or both are. Source: docs/reference/recovery-steps.md. */
export async function oldDump(r: Routine, rollForward: boolean): Promise<void> {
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
  r.switchTo(site.load('loaded', dump));
  await r.wait(site.pick([HOUR_MS, 2 * DAY_MS]));
  const named = await r.product.adopt(rollForward);
  await r.product.takeover();
  if (rollForward) await checkRolledForward(r, lost.files);
  await checkAdopted(r, dumped, lost.files, named);
  await r.work();
}
