/**
 * Interrupts a workload before each of its device commands in turn. No acknowledged object may be
 * lost, neither with the surviving index nor with one that `scan` rebuilds.
 */
import type { FakeProcess } from './fake/process.js';
import type { TapeSite } from './site.js';

export const CRASHES = {
  'a kill': (_, process) => { process.kill(); },
  'a power cut that loses the buffer': (site) => { site.rig.cutPower(); },
  'a power cut that loses part of it': (site) => { site.rig.cutPower({ lostItems: 3 }); },
  'a power cut that tears the recording': (site) => { site.rig.cutPower({ lostItems: 1, isTorn: true }); },
  'a power cut of the drive alone': (site) => { site.rig.cutDrivePower(); },
} satisfies Record<string, (site: TapeSite, process: FakeProcess) => void>;

/** Each step adds the objects that were acknowledged to `stored`, and removes those it deletes. */
export interface Workload {
  prepare(stored: Map<string, Buffer>): Promise<TapeSite>;
  run(site: TapeSite, stored: Map<string, Buffer>): Promise<unknown>;
  /** Whether to rebuild the index directly after the crash too. */
  losesIndex?: boolean;
  /** Shows that work continues after the crash. */
  resume(site: TapeSite, stored: Map<string, Buffer>): Promise<unknown>;
}

/** @param stride above 1 for a sample @returns the number of commands @throws if an object is lost */
export async function crashAtEveryCommand(crash: keyof typeof CRASHES, workload: Workload, stride = 1):
Promise<number> {
  for (let point = Object.keys(CRASHES).indexOf(crash) % stride; ; point += stride) {
    const stored = new Map<string, Buffer>();
    const site = await workload.prepare(stored);
    const check = (): Promise<unknown> =>
      site.until(Promise.all([...stored].map(([key, data]) => site.get(key, 'a', data))));
    let commands = 0;
    try {
      await site.idle();
      site.onCommand = (_, process) => { if (commands++ === point) CRASHES[crash](site, process); };
      await site.until(workload.run(site, stored));
      await site.idle();
      site.onCommand = null;
      if (workload.losesIndex === true) await site.rescan().then(check);
      await site.until(workload.resume(site, stored));
      await check();
      await site.rescan();
      await check();
      if (site.ownerErrors.length > 0) throw new Error(site.ownerErrors[0]);
    } catch (e) {
      throw new Error(`${crash} at command ${point}: ${String(e)}`, { cause: e });
    } finally {
      site.remove();
    }
    if (commands <= point) return commands;
  }
}
