/**
 * Warns of an online dump or check that has held a commit for hours.
 */
import { holdText, holdsOf } from '../hold_view.js';
import type { Check } from './finding.js';
import { note, warning } from './finding.js';

/** An older hold probably belongs to a command that is stopped, or blocked on its output. */
const OLD_HOLD_SECS = 6 * 3600;

export const HOLD_CHECK: Check = {
  name: 'holds',
  okText: () => '',
  find: (f) => f.clusters.flatMap((c) => holdsOf(f.mounts, c.fsid).map((h) =>
    h.seconds < OLD_HOLD_SECS ? note('hold', `volume ${c.fsid}`, holdText(h))
      : warning('hold', `volume ${c.fsid}`, holdText(h), 'if that command is stuck, kill it'))),
};
