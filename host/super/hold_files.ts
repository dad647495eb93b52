/**
 * Serves the control files `hold` and `debug/holds`; observe/hold_lines.ts has their formats.
 *
 * A hold belongs to an open file, so the kernel ends it however its process exits.
 */
import { SuperBlock } from '../core/format.js';
import type { Clock } from '../env/clock.js';
import { ipv4String } from '../env/net.js';
import type { HoldClient } from '../mount/holds.js';
import { encode } from '../net/messages.js';
import type { ControlTree, OpenControlFile } from '../observe/control.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { DUMPED, DUMP_PERIOD, HOLDS_FILE, HOLD_FILE, holdLine } from '../observe/hold_lines.js';
import { withTimeout } from '../util/async.js';
import { hex16 } from '../util/text.js';

/** How long a reader waits for the leader. Its last reply then stands. */
const REPLY_LIMIT_MS = 400;
const PERIOD_LINE = new RegExp(`^${DUMP_PERIOD} (\\d{1,15})$`);

class HoldHandle implements OpenControlFile {
  private id: number | null = null;
  private result: Promise<string> = Promise.resolve('');

  constructor(private readonly holds: HoldClient) {}

  /** The read waits, not the write, so that a signal cannot repeat a request. */
  read(): Promise<string> {
    return this.result;
  }

  write(text: string): void {
    this.result = this.request(text.trim()).then((more) => `ok${more}\n`,
      (e: unknown) => `error ${asScoutfsError(e).message}\n`);
  }

  close(): void {
    // Without a connection this fails, but the leader has dropped the hold.
    if (this.id !== null) this.holds.end(this.id).catch(() => undefined);
  }

  /** @throws EINVAL */
  private request(word: string): Promise<string> {
    const { holds, id } = this;
    if (word === 'begin' && id === null) {
      this.id = holds.newId();
      return holds.begin(this.id).then(({ sb, lateMounts }) =>
        ` ${lateMounts} ${Buffer.from(encode(SuperBlock, sb)).toString('hex')}`);
    }
    if (word === 'check' && id !== null) return holds.check(id).then(() => '');
    if (word !== 'end' || id === null) throw errnoError('EINVAL', 'not a request for this hold');
    this.id = null;
    return holds.end(id).then(() => '');
  }
}

export class HoldFiles {
  /** Unix time at which the last good dump on this host completed. */
  dumpSec: number | null = null;
  /** Each run of the timer reports it again. */
  dumpPeriodSec: number | null = null;
  private lines = '';
  private asking: Promise<void> | null = null;

  constructor(private readonly clock: Clock, private readonly holds: HoldClient) {}

  addTo(tree: ControlTree): void {
    tree.add(HOLD_FILE, { openForWriting: () => new HoldHandle(this.holds) });
    tree.add(HOLDS_FILE, {
      read: () => this.text(),
      write: (text) => {
        const period = PERIOD_LINE.exec(text.trim())?.[1];
        if (period !== undefined) this.dumpPeriodSec = Number(period);
        else if (text.trim() === DUMPED) this.dumpSec = this.clock.now().sec;
        else throw errnoError('EINVAL', 'not the result of a dump');
      },
    });
  }

  private async text(): Promise<string> {
    // Anyone may read the file, so at most one request is outstanding.
    this.asking ??= this.holds.list().then(({ holds, roomBlocks }) => holds.map((h) => holdLine({
      rid: hex16(h.rid), addr: ipv4String(h.addr), seconds: h.ageSec, roomBlocks,
    })).join(''), () => '').then((lines) => {
      this.lines = lines;
      this.asking = null;
    });
    await withTimeout(this.clock, REPLY_LIMIT_MS, this.asking);
    return this.lines + (this.dumpSec === null ? '' : `dump time ${this.dumpSec}\n`);
  }
}
