/**
 * How long the writer of a container waits for its targets. An agent does not wait for a stalled
 * target while another one has the data; that upload ends in the background.
 *
 * Invariant: while the writer holds its slots, it never waits for the read-back of a sequential
 * target, which needs one of them, nor for the acknowledgement of a program that queues.
 */
import type { HeldTarget, TargetPool } from '../pool/target_pool.js';

/** Call `confirmed` after the slots are released. */
export interface Uploaded {
  /** The targets with a confirmed copy. In an agent, stalled ones may follow later. */
  confirmed(): Promise<HeldTarget[]>;
}

interface Side {
  target: HeldTarget;
  /** Null while it is running. */
  put: 'stored' | 'failed' | null;
  outcome: boolean | { error: unknown } | null;
}

/**
 * @param outcomes whether each target's copy counts
 * @returns once the slots can be released. Those of stalled and queued puts are retained.
 */
export async function followUploads(pool: TargetPool, id: bigint,
  targets: readonly HeldTarget[], puts: readonly Promise<void>[],
  outcomes: readonly Promise<boolean>[]): Promise<Uploaded> {
  let check = (): void => undefined;
  const sides = targets.map((target): Side => ({ target, put: null, outcome: null }));
  const ends = sides.map((side, i) => {
    const note = (change: Partial<Side>): void => {
      Object.assign(side, change);
      check();
    };
    const put = (puts[i] as Promise<void>)
      .then(() => { note({ put: 'stored' }); }, () => { note({ put: 'failed' }); });
    const outcome = (outcomes[i] as Promise<boolean>).then((outcome) => { note({ outcome }); },
      (error: unknown) => { note({ outcome: { error } }); });
    return { outcome, slot: side.target.readBacks === null ? outcome : put };
  });
  /** Waits until no side is open, or the open ones are stalled and another one is good. */
  const until = (isOpen: (side: Side) => boolean, isGood: (side: Side) => boolean): Promise<void> =>
    new Promise((resolve) => {
      const forget = pool.onStall(() => { check(); });
      check = () => {
        const maySkip = pool.skips.transfers && sides.some(isGood);
        if (sides.some((side) => isOpen(side) && !(maySkip && isStalled(side)))) return;
        forget();
        resolve();
      };
      check();
    });
  const awaitsReadBack = ({ target, put, outcome }: Side): boolean =>
    target.readBacks !== null && put === 'stored' && outcome === null;
  const isStalled = (side: Side): boolean => (awaitsReadBack(side)
    ? pool.get(side.target.name).hasStalledTransfer : side.target.watch.isStalled);
  const isConfirmed = ({ outcome }: Side): boolean => outcome === true;
  const needsSlot = ({ target, put, outcome }: Side): boolean =>
    (target.readBacks === null ? outcome : put) === null;

  for (const { sent } of targets) sent?.();
  await until((side) => needsSlot(side) && side.target.sent === undefined,
    (side) => isConfirmed(side) || awaitsReadBack(side));
  for (const [i, side] of sides.entries()) {
    if (needsSlot(side)) side.target.retain(ends[i]?.slot as Promise<void>);
  }
  return {
    async confirmed() {
      await until(({ outcome }) => outcome === null, isConfirmed);
      if (sides.some(({ outcome }) => outcome === null)) {
        pool.leave(id, Promise.all(ends.map(({ outcome }) => outcome)));
      } else {
        for (const { outcome } of sides) if (outcome instanceof Object) throw outcome.error;
      }
      return sides.filter(isConfirmed).map(({ target }) => target);
    },
  };
}
