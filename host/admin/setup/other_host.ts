/**
 * Keeps `scoutfs setup` from using the volume of another single host. The loopback address of its
 * quorum slot does not show which host it belongs to.
 *
 * Invariant: these checks precede every step that changes this host.
 */
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, optionOf } from '../../mount/fstab.js';
import { asScoutfsError } from '../../observe/errors.js';
import { checkNoLiveMount } from '../../tools/liveness.js';
import { withPair } from '../../tools/with_devices.js';
import { shellWord } from '../../util/text.js';
import type { Setup, Step } from './plan.js';
import { conflict, refuse } from './plan.js';
import type { VolumePlan } from './volume.js';

async function checkUnused({ io }: Setup, v: VolumePlan): Promise<void> {
  try {
    await withPair(io.env, { path: v.meta, opts: {} }, { path: v.data, opts: {} }, (...devices) =>
      checkNoLiveMount(devices, io.env, (text) => { io.err(text); }));
  } catch (e) {
    if (asScoutfsError(e).code !== 'IN_USE') throw e;
    conflict(`${v.meta} is in use by another host, so nothing was changed: check the device names, `
      + 'or unmount it there; to make a cluster, give --members on that host, and then run '
      + '"scoutfs setup --join FILE" here');
  }
}

/** A host of a former cluster still has its line in fstab. */
function checkOwnSlot({ dir }: Setup, v: VolumePlan, entry: FstabEntry): void {
  const slot = String(v.slotNr);
  if (optionOf(entry, 'quorum_slot_nr') === slot) return;

  refuse(`${v.meta} has the volume of a single host, and ${dir} in ${FSTAB} lacks its quorum slot: `
    + 'give --members on that host to make a cluster again, or run "scoutfs setup --remove '
    + `${shellWord(dir)}"; if this is that host, set quorum_slot_nr=${slot} in ${FSTAB}`);
}

/** For a volume that is not mounted here. The probe writes to the devices, so it is a step. */
export function planOtherHostCheck(s: Setup, v: VolumePlan, entry: FstabEntry | undefined): Step[] {
  if (v.isNew) return [];
  if (entry !== undefined) {
    checkOwnSlot(s, v, entry);
    return [];
  }

  return [{ name: 'unused', text: 'Verify that no other host uses the volume', isDone: false,
    run: () => checkUnused(s, v) }];
}
