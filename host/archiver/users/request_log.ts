/**
 * Logs each request to an agent or a history view with its uid.
 *
 * Invariants
 *   - a request gets its own line, or is counted in a line at the end of its minute
 *   - one user's requests of one kind cannot displace any others
 */
import type { Clock, TimerHandle } from '../../env/clock.js';
import type { Fields } from '../../observe/archive/stored.js';
import type { Log } from '../../observe/log.js';
import { counted } from '../../util/text.js';
import { MINUTE_MS } from '../tuning.js';

const LINES_PER_MINUTE = 30;

function inodesText({ inos }: Fields): string {
  if (!Array.isArray(inos) || inos.length === 0) return '';

  const first: unknown = inos[0];
  const isValid = typeof first === 'string' && /^\d{1,20}$/.test(first);
  return isValid ? `, ${counted(inos.length, 'file')}, starting with inode ${first}` : '';
}

export class RequestLog {
  /** By uid and kind. */
  private readonly minutes = new Map<string, { requests: number; timer: TimerHandle }>();

  constructor(private readonly clock: Clock, private readonly log: Log) {}

  /** @param kind one of a fixed set, never the client's text */
  add(uid: number, kind: string, request: Fields = {}): void {
    const subject = this.count(uid, kind);
    if (subject !== null) this.log.info(subject + inodesText(request));
  }

  /** @returns the start of the request's line, which the caller logs; null if it gets no line */
  count(uid: number, kind: string): string | null {
    const subject = `request of uid ${uid}: ${kind}`;
    const minute = this.minutes.get(subject) ??
      { requests: 0, timer: this.clock.after(MINUTE_MS, () => { this.endMinute(subject); }) };
    this.minutes.set(subject, minute);

    minute.requests++;
    return minute.requests <= LINES_PER_MINUTE ? subject : null;
  }

  flush(): void {
    for (const [subject, { timer }] of this.minutes) {
      timer.cancel();
      this.endMinute(subject);
    }
  }

  private endMinute(subject: string): void {
    const omitted = (this.minutes.get(subject)?.requests ?? 0) - LINES_PER_MINUTE;
    this.minutes.delete(subject);
    if (omitted > 0) this.log.info(`${subject}, ${omitted} more in the last minute`);
  }
}
