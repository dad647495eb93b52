/**
 * A mount's side of the leader's holds on commits (server/snapshot_holds.ts).
 *
 * The leader drops a mount's holds when its socket closes, and a new leader knows none. So no call
 * here waits for a leader: it fails as soon as the mount has none. Errors have messages for the
 * user of the command that owns the hold. Decision 39.
 */
import type { SuperBlock } from '../core/format.js';
import type { Clock, TimerHandle } from '../env/clock.js';
import type { HoldEntry, HoldRequest, HoldResponse, HoldStatus } from '../net/hold_messages.js';
import { unpackEntries, unpackSuper } from '../net/hold_messages.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import type { Client } from './client.js';

const CONNECTION_POLL_MS = 200;
const LOST = 'the hold on the commit was lost, because the leader changed or the connection to ' +
  'it broke; run the command again';
const REASONS: Readonly<Record<Exclude<HoldStatus, 'ok'>, string>> = {
  unknown: LOST,
  noSpace: 'too little free metadata space to hold a commit; grow the metadata device, or run ' +
    'the command at a higher rate or while less is written',
  tooMany: 'too many online dumps and checks are running; scoutfs cluster lists their holds',
};

export interface HeldCommit {
  sb: SuperBlock;
  /** Mounts that did not commit in time, so that only their synced changes are included. */
  lateMounts: number;
}

function noHold(message: string): ScoutfsError {
  return new ScoutfsError('NO_HOLD', 'ESTALE', { message });
}

export class HoldClient {
  private lastId = 0;

  /** @param known any super block of the volume */
  constructor(private readonly client: Client, private readonly clock: Clock,
    private readonly known: SuperBlock) {}

  newId(): number {
    return ++this.lastId;
  }

  /** Has every mount commit, and holds the result. @throws NO_HOLD */
  async begin(id: number): Promise<HeldCommit> {
    if (!this.client.isConnected) {
      throw noHold('the mount is not connected to a leader; see scoutfs cluster');
    }
    if (!this.client.serverHasHolds) {
      throw noHold("the leader cannot hold a commit, because it runs upstream's module or an " +
        'older release; unmount the leader (scoutfs cluster shows it) so that a quorum member of ' +
        'this release is elected, or unmount on all hosts and omit --online');
    }
    const { count, body } = await this.call({ op: 'begin', id });
    return { sb: unpackSuper(body, this.known), lateMounts: count };
  }

  /** @throws NO_HOLD if the hold is known to have ended */
  async check(id: number): Promise<void> {
    await this.call({ op: 'check', id });
  }

  /** Ends the hold. @throws NO_HOLD unless the commit was intact until now */
  async end(id: number): Promise<void> {
    await this.call({ op: 'end', id });
  }

  /** The holds of all mounts, and the blocks that can be written until they end. */
  async list(): Promise<{ holds: HoldEntry[]; roomBlocks: number }> {
    const { count, body } = await this.call({ op: 'list', id: 0 });
    return { holds: unpackEntries(body), roomBlocks: count };
  }

  private async call(request: HoldRequest): Promise<HoldResponse> {
    const { client, clock } = this;
    // An end is queued in any case: the same leader may not have noticed that the socket closed.
    if (!client.serverHasHolds || (!client.isConnected && request.op !== 'end')) throw noHold(LOST);
    let timer = null as TimerHandle | null;
    const response = await new Promise<HoldResponse>((resolve, reject) => {
      const poll = (): void => {
        if (client.isConnected) timer = clock.after(CONNECTION_POLL_MS, poll);
        else reject(noHold(LOST));
      };
      poll();
      client.hold(request).then(resolve, (e: unknown) => {
        const { errno } = asScoutfsError(e);
        reject(noHold(errno === 'ECONNRESET' ? LOST
          : `holding the commit failed with ${errno}; see the logs of this mount and the leader`));
      });
    }).finally(() => { timer?.cancel(); });
    if (response.status !== 'ok') throw noHold(REASONS[response.status]);
    return response;
  }
}
