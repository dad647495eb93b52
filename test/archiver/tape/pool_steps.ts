/** Steps that the tests of the operator's commands share. */
import type { Test } from 'tap';
import type { SiteOptions } from './site.js';
import { OBJECT_BYTES, TapeSite } from './site.js';

/** The objects that `mostlyDead` leaves. The first three are on A00001. */
export const LIVE = ['n/0', 'c/1', 'c/2', 'c/8'];

/** Eight objects fit on a cartridge. */
export async function newSite(t: Test, options: SiteOptions = {}): Promise<TapeSite> {
  const site = await TapeSite.labelled(
    { isInstant: true, capacityBytes: 9 * OBJECT_BYTES, cartridges: 4, config: 'linger: 200ms', ...options });
  t.teardown(() => { site.remove(); });
  return site;
}

/** Runs commands such as `put c/1` one after the other. Each must succeed. */
export async function steps(site: TapeSite, ...commands: string[]): Promise<void> {
  for (const command of commands) {
    const [verb, key = ''] = command.split(' ');
    await site.until<unknown>(verb === 'put' || verb === 'get' ? site[verb](key) : site.ok(command.split(' ')));
  }
}

export async function run(site: TapeSite, command: string): Promise<{ status: number; out: string; err: string }> {
  const { status, stdout, stderr } = await site.until(site.start(command.split(' ')).exit);
  return { status, out: String(stdout), err: stderr };
}

export const json = async (site: TapeSite, command: string): Promise<unknown> =>
  JSON.parse((await run(site, `${command} --json`)).out) as unknown;

export const listed = async (site: TapeSite): Promise<string[]> =>
  String(await site.until(site.ok(['list']))).match(/^\S+/gm)?.sort() ?? [];

/** As `badFiles` names it. */
export const placeOf = async (site: TapeSite, key: string): Promise<string> =>
  (await run(site, `locate ${key}`)).out.trim().replace(/ 0+/, ':');

/** A00001 is full, and A00002 is being filled. */
export async function mostlyDead(t: Test, options: SiteOptions = {}): Promise<TapeSite> {
  const site = await newSite(t, options);
  await steps(site, 'put n/0', ...[3, 1, 4, 5, 2, 6, 7, 8].map((n) => `put c/${n}`),
    ...[3, 4, 5, 6, 7].map((n) => `delete c/${n}`));
  await site.idle();
  site.rig.unload();
  site.rig.resetCounters();
  return site;
}
