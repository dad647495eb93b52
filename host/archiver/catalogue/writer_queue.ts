/**
 * Lets the processes of all nodes write the catalogue one at a time, in order of arrival. A writer
 * voids the part that is under way, so on a slow target two of them would never finish one.
 *
 *   catalogue: arc.writer.NUMBER.RANDOM   {host, pid, beat}: a ticket. The lowest may write.
 *              arc.filler.NUMBER.RANDOM   the same, for copying many parts to a lagging target
 *
 * Invariants
 *   - tickets are advisory. The compare-and-swap of `state.ts` keeps the catalogue consistent.
 *   - a waiter removes a ticket that is not renewed, and a writer's that stays first too long
 *   - time is counted in the waiter's polls, so neither a wrong clock nor a pause of the whole
 *     cluster expires a ticket
 */
import type { Clock } from '../../env/clock.js';
import type { Random } from '../../env/random.js';
import { LeaseObserver } from '../../observe/archive/lease_observer.js';
import type { Log } from '../../observe/log.js';
import { hold } from '../state/lease.js';
import { ON_CATALOGUE } from '../state/xattrs.js';
import type { Stop } from '../stop.js';
import type { Inode, Volume } from '../volume/volume.js';
import { openStateFile } from './state.js';

const NUMBER_DIGITS = 12;
/** In units of `heartbeatMs`. */
const RENEW_BEATS = 1 / 4;
const EXPIRY_BEATS = 3 / 2;
const POLL_BEATS_MAX = 1 / 5;
const POLL_MS_MIN = 20;
/** Polling prolongs a wait by at most this share. */
const POLL_SHARE = 1 / 8;
/** Another writer gets at least this multiple of the time that this one has last needed. */
const TURN_FACTOR = 3;

export interface QueueDeps {
  volume: Volume;
  clock: Clock;
  random: Random;
  log: Pick<Log, 'warn'>;
  stop: Stop;
  process: { host: string; pid: number };
  heartbeatMs: number;
  /** How long to wait for one writer that is alive. */
  turnLimitMs: () => number;
}

export class WriterQueue {
  private beat = 0;
  private lastTurnMs = 0;

  constructor(private readonly d: QueueDeps, private readonly prefix = ON_CATALOGUE.writer.xattr) {}

  /** A second queue, for which writers do not wait. A turn lasts as long as the parts take. */
  forFilling(): WriterQueue {
    return new WriterQueue({ ...this.d, turnLimitMs: () => Infinity }, ON_CATALOGUE.filler.xattr);
  }

  /** Runs `work` after the writers that came earlier. @throws the stop error while waiting */
  async run<T>(work: () => Promise<T>): Promise<T> {
    const { clock, heartbeatMs, process, volume } = this.d;
    const renewMs = RENEW_BEATS * heartbeatMs;
    const value = (): object => ({ ...process, beat: ++this.beat });

    await using file = await openStateFile(volume, 'catalogue');
    for (;;) {
      const name = await this.nextTicketName(file);
      await using ticket = await hold(file, name, { clock, renewMs, value });
      if (ticket === null || !await this.awaitTurn(file, name)) continue;

      const startMs = clock.monotonicMs();
      const result = await work();
      this.lastTurnMs = clock.monotonicMs() - startMs;
      return result;
    }
  }

  private async ticketsOf(file: Inode): Promise<string[]> {
    return (await file.hiddenXattrNames()).filter((name) => name.startsWith(this.prefix)).sort();
  }

  private async nextTicketName(file: Inode): Promise<string> {
    const newest = (await this.ticketsOf(file)).at(-1);
    const last = parseInt(newest?.slice(this.prefix.length) ?? '0', 10);
    return `${this.prefix}${String(last + 1).padStart(NUMBER_DIGITS, '0')}.${
      Buffer.from(this.d.random.bytes(4)).toString('hex')}`;
  }

  /** @returns false if the caller needs a new ticket */
  private async awaitTurn(file: Inode, own: string): Promise<boolean> {
    const { clock, log, stop, heartbeatMs, turnLimitMs } = this.d;
    let tickets = await this.ticketsOf(file);
    // The owner of a higher ticket may have begun before this one existed.
    if (tickets.at(-1) !== own) return false;

    let waitedMs = 0;
    const observer = new LeaseObserver({ monotonicMs: () => waitedMs });
    let first = { name: '', sinceMs: 0 };
    while (tickets.indexOf(own) > 0) {
      if (tickets[0] !== first.name) first = { name: tickets[0] ?? '', sinceMs: waitedMs };
      const turnMs = waitedMs - first.sinceMs;
      const isOverdue = turnMs > Math.max(turnLimitMs(), TURN_FACTOR * this.lastTurnMs);
      for (const name of tickets.filter((other) => other < own)) {
        const value = await file.getXattr(name);
        const isDead = observer.unchangedMs(name, value) >= EXPIRY_BEATS * heartbeatMs;
        if ((isDead || (isOverdue && name === first.name)) && await file.removeXattr(name)) {
          log.warn(`catalogue: no longer waiting for the writer ${String(value)}, which ${isDead
            ? 'was killed or stopped' : `has not finished in ${Math.round(turnMs / 1000)} s`}`);
        }
      }

      const pollMs = Math.min(POLL_BEATS_MAX * heartbeatMs, POLL_MS_MIN + POLL_SHARE * turnMs);
      await clock.sleep(pollMs);
      stop.check();
      waitedMs += pollMs;
      tickets = await this.ticketsOf(file);
    }
    return tickets[0] === own;
  }
}
