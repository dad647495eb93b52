/**
 * A kill or a power cut during a reclaim loses no object and no deletion, and the command can be
 * repeated. The nightly run crashes at every device command, and the default run at a sample.
 */
import t from 'tap';
import { nightly } from '../../lib/mounted.js';
import type { Workload } from './crash_points.js';
import { CRASHES, crashAtEveryCommand } from './crash_points.js';
import { readState } from './fake.js';
import { steps } from './pool_steps.js';
import { OBJECT_BYTES, TapeSite, dataOf } from './site.js';

const options = { timeout: 1_800_000 };
t.setTimeout(options.timeout);

/** The source has a cached object, a container, a dead record, and the deletion of one on A00001. */
async function prepare(stored: Map<string, Buffer>): Promise<TapeSite> {
  const site = await TapeSite.labelled({ isInstant: true, cartridges: 5, config: 'linger: 0s' });
  site.rig.change((s) => { s.capacityBytes['A00001'] = s.capacityBytes['A00003'] = 1.5 * OBJECT_BYTES; });
  await steps(site, 'put c/old', 'put c/1', 'delete c/old', 'put c/dead', 'put n/2', 'delete c/dead');
  for (const key of ['c/1', 'n/2']) stored.set(key, dataOf(key));
  return site;
}

const reclaim = (losesIndex: boolean): Workload => ({
  losesIndex, prepare,
  run: (site) => site.start(['reclaim', 'A00002']).exit,
  async resume(site) {
    const { status, stderr } = await site.start(['reclaim', 'A00002']).exit;
    // A torn label has no end of data, so nothing proves that the cartridge is empty.
    const isTorn = readState(site.rig.libraryDir).torn.includes('A00002') && stderr.includes('may hold new records');
    for (const verb of isTorn ? ['forget', 'label'] : []) await site.ok([verb, '--force', 'A00002']);
    // Without the index, a cartridge whose new label was lost has to be labelled by hand.
    if (site.rig.medium('A00002').length > 2 || (status !== 0 && !losesIndex && !isTorn)) {
      throw new Error(`kept: ${stderr}`);
    }
    if ((await site.start(['list']).exit).stdout.includes('c/old')) throw new Error('a deletion was lost');
  },
});

/** Counts only the command after the write of the new label, and the one after its file mark. */
const erasure = (losesIndex: boolean): Workload => ({
  ...reclaim(losesIndex),
  run(site, stored) {
    const { onCommand } = site;
    site.onCommand = (op, process) => {
      if (site.rig.medium('A00002').length <= 2 && ['flush-mark', 'rewind'].includes(op)) onCommand?.(op, process);
    };
    return reclaim(losesIndex).run(site, stored);
  },
});

for (const [i, crash] of (Object.keys(CRASHES) as (keyof typeof CRASHES)[]).entries()) {
  for (const losesIndex of nightly() ? [false, true] : [i % 2 === 1]) {
    t.test(`${crash}${losesIndex ? ', and a lost index' : ''}`, options, async (t) => {
      const commands = await crashAtEveryCommand(crash, reclaim(losesIndex), nightly() ? 1 : 29 + 2 * i);
      t.ok(commands > 100, `${commands} commands`);
    });
  }
  t.test(`${crash} during the erasure`, options, async (t) => {
    for (const losesIndex of [false, true]) t.equal(await crashAtEveryCommand(crash, erasure(losesIndex)), 2);
  });
}
