/**
 * Thaws catalogue parts. They are stored warm, but a lifecycle rule can move them to a cold class.
 *
 * Invariant: a cold part is intact until a read shows otherwise.
 */
import { forEachLimit } from '../../util/async.js';
import type { Target, ThawPurpose } from '../targets/target.js';
import { TargetError, detailOf, unlessMissing } from '../targets/target.js';

const PARALLEL_THAWS = 16;

export interface Thaw {
  isRequested: boolean;
  /** Why the parts cannot be read yet. */
  message: string;
}

/** Warm objects and those that are being thawed cost one request, and are not billed again. */
export async function thawParts(target: Target, keys: readonly string[], purpose?: ThawPurpose):
Promise<Thaw> {
  const subject = `target ${target.name}: catalogue parts are in cold storage`;
  try {
    await forEachLimit(keys, PARALLEL_THAWS, async (key) => {
      // The owner can expire a part after the listing.
      await target.thaw(key, purpose).catch(unlessMissing);
    });
  } catch (e) {
    if (!(e instanceof TargetError)) throw e;
    return { isRequested: false, message: `${subject} and cannot be thawed: ${detailOf(e)}` };
  }
  return { isRequested: true, message: `${subject} and are being thawed, which takes hours` };
}
