/**
 * The arbiter of file locks against a model that keeps a mode for every byte and scans everything.
 * Both get the same random requests, and must give the same responses in the same order.
 */
import t from 'tap';
import { StepQueue, TurnBudget } from '../../host/env/turns.js';
import type { FileLock, FileLockResponse } from '../../host/net/file_lock_messages.js';
import { FileLockMode, FileLockOp, FileLockStatus } from '../../host/net/file_lock_messages.js';
import { ORDERED_HOLDERS_MAX } from '../../host/server/file_lock_table.js';
import { FileLockServer } from '../../host/server/file_locks.js';
import { SimClock } from '../lib/simclock.js';
import { SimWorld } from '../lib/simworld.js';

const { none, shared, exclusive } = FileLockMode;
const { ok, conflict, deadlock, cancelled } = FileLockStatus;
const BYTES = 48;

interface Request {
  rid: bigint;
  op: FileLockOp;
  ticket: number;
  lock: FileLock;
}

const ownerOf = ({ rid, lock }: Request): string => `${rid}/${lock.owner}/${lock.isFlock}`;
const fileOf = ({ lock }: Request): string => `${lock.ino}/${lock.isFlock}`;
const rangeText = (owner: string, start: unknown, end: unknown, mode: number): string =>
  `${owner} ${String(start)}-${String(end)}:${mode}`;

/** file-locks.md 3, as written. */
class Model {
  /** Ticket, status, and for a conflict the ranges that the response may name. */
  readonly responses: [number, number, string[]?][] = [];
  waits: Request[] = [];
  woken = 0;
  private readonly files = new Map<string, Map<string, number[]>>();

  get entries(): number {
    const all = [...this.files.values()].flatMap((holders) => [...holders.values()]);
    return all.flatMap((b) => b.filter((mode, i) => mode !== none && mode !== b[i - 1])).length
      + this.waits.length;
  }

  request(r: Request): void {
    if (r.op === FileLockOp.cancel) {
      if (this.waits.some((w) => w.ticket === r.ticket)) this.responses.push([r.ticket, cancelled]);
      this.waits = this.waits.filter((w) => w.ticket !== r.ticket);
      this.responses.push([r.ticket, ok]);
      return;
    }
    const blockers = this.blockers(r);
    if (r.op === FileLockOp.lower || blockers.length === 0) {
      this.responses.push([r.ticket, ok]);
      if (r.op !== FileLockOp.test) this.change(r);
      if (r.op === FileLockOp.lower) this.wake();
    } else if (r.op !== FileLockOp.wait) {
      const ranges = blockers.flatMap((owner) => this.conflicting(r, owner));
      const isOrdered = this.holders(r).size <= ORDERED_HOLDERS_MAX;
      this.responses.push([r.ticket, conflict, isOrdered ? ranges.slice(0, 1) : ranges]);
    } else if (!r.lock.isFlock && this.reaches(blockers, ownerOf(r))) {
      this.responses.push([r.ticket, deadlock]);
    } else {
      this.waits.push(r);
    }
  }

  reclaim(rid: bigint): void {
    this.waits = this.waits.filter((w) => w.rid !== rid);
    for (const holders of this.files.values()) {
      for (const owner of holders.keys()) if (owner.startsWith(`${rid}/`)) holders.delete(owner);
    }
    this.wake();
  }

  private holders(r: Request): Map<string, number[]> {
    const holders = this.files.get(fileOf(r)) ?? new Map<string, number[]>();
    this.files.set(fileOf(r), holders);
    return holders;
  }

  private conflicting(r: Request, owner: string): string[] {
    const bytes = this.holders(r).get(owner) ?? [];
    const found = [];
    for (let start = 0, end = 0; start < BYTES; start = ++end) {
      const mode = bytes[start] ?? none;
      while (bytes[end + 1] === mode) end++;
      if (mode === none || mode + r.lock.mode <= 2 * shared) continue;
      if (start <= r.lock.end && end >= r.lock.start) found.push(rangeText(owner, start, end, mode));
    }
    return found;
  }

  private blockers(r: Request): string[] {
    const [start, end] = [Number(r.lock.start), Number(r.lock.end)];
    return [...this.holders(r)].filter(([owner, bytes]) => owner !== ownerOf(r)
      && bytes.slice(start, end + 1).some((m) => m !== none && m + r.lock.mode > 2 * shared))
      .map(([owner]) => owner);
  }

  private reaches(from: string[], goal: string): boolean {
    const reached = new Set(from);
    for (const owner of reached) {
      for (const w of this.waits) {
        if (ownerOf(w) === owner) for (const next of this.blockers(w)) reached.add(next);
      }
    }
    return reached.has(goal);
  }

  private change(r: Request): void {
    const bytes = this.holders(r).get(ownerOf(r)) ?? new Array<number>(BYTES).fill(none);
    const pick = r.op === FileLockOp.lower ? Math.min : Math.max;
    for (let i = Number(r.lock.start); i <= r.lock.end; i++) {
      bytes[i] = pick(bytes[i] ?? none, r.lock.mode);
    }
    if (bytes.some((mode) => mode !== none)) this.holders(r).set(ownerOf(r), bytes);
    else this.holders(r).delete(ownerOf(r));
  }

  private wake(): void {
    this.waits = this.waits.filter((w) => {
      if (this.blockers(w).length > 0) return true;
      this.change(w);
      this.responses.push([w.ticket, ok]);
      this.woken++;
      return false;
    });
  }
}

/** Few or many owners, short or long ranges, and more or fewer writers, depending on the seed. */
function randomRequest(seed: number, below: (n: number) => number, ticket: number): Request {
  const { test, raise, wait, lower } = FileLockOp;
  const op = [test, raise, wait, wait, wait, lower, lower, lower][below(8)] ?? test;
  const isWhole = below(op === lower ? 2 : 12) === 0;
  const start = isWhole ? 0 : below(BYTES);
  const end = isWhole ? BYTES - 1 : Math.min(BYTES - 1, start + below(seed % 2 === 0 ? 3 : 20));
  const other = op === lower ? none : shared;
  const mode = below(seed % 5 + 2) > 0 ? other : other + 1 as FileLockMode;
  const [ino, isFlock] = [below(5) === 0 ? 2 : 1, below(10) === 0];
  const owner = BigInt(below([1, 3, 14][seed % 3] ?? 1));
  return {
    rid: BigInt(1 + below(3)), op, ticket,
    lock: { ino, isFlock, owner, pid: 1, uid: 0, start: BigInt(start), end: BigInt(end), mode },
  };
}

t.test('the arbiter responds like the model', async (t) => {
  const seen = { woken: 0, deadlocks: 0, unordered: 0 };
  for (let seed = 1; seed <= 60; seed++) {
    const { below } = new SimWorld(seed);
    const [clock, model] = [new SimClock(), new Model()];
    // Most requests take several turns, and others arrive meanwhile.
    const server = new FileLockServer(() => false, new StepQueue(new TurnBudget(clock, 16)));
    const got: [number, FileLockResponse][] = [];
    const fileOfTicket = new Map<number, string>();
    for (const rid of [1n, 2n, 3n]) server.greeted(rid, true);
    for (let ticket = 1; ticket <= 600; ticket++) {
      const waiting = below(12) === 0 ? model.waits[below(model.waits.length + 1)] : undefined;
      const r = waiting === undefined ? randomRequest(seed, below, ticket)
        : { ...waiting, op: FileLockOp.cancel };
      fileOfTicket.set(r.ticket, fileOf(r));
      model.request(r);
      server.request(r.rid, { ...r, locks: [r.lock] }, (a) => { got.push([r.ticket, a]); });
      if (below(200) > 0) continue;
      model.reclaim(r.rid);
      server.reclaim(r.rid);
      server.greeted(r.rid, true);
    }
    await clock.advance(1);
    // The order in which a reclaim wakes different files is not specified.
    const byFile = (a: [number, ...unknown[]], b: [number, ...unknown[]]): number =>
      (fileOfTicket.get(a[0]) ?? '').localeCompare(fileOfTicket.get(b[0]) ?? '');
    got.sort(byFile);
    const wrong = model.responses.sort(byFile).find(([ticket, status, ranges], i) => {
      const [gotTicket, a] = got[i] ?? [];
      return gotTicket !== ticket || a?.status !== status || (a.status === conflict
        && ranges?.includes(rangeText(`${a.rid}/${a.holder.owner}/${a.holder.isFlock}`,
          a.holder.start, a.holder.end, a.holder.mode)) !== true);
    });
    if (wrong !== undefined || got.length !== model.responses.length
      || server.describe().length !== model.entries) {
      t.fail(`seed ${seed}: expected ${JSON.stringify(wrong)}, and ${model.entries} entries`);
      return;
    }
    seen.woken += model.woken;
    seen.deadlocks += model.responses.filter(([, status]) => status === deadlock).length;
    seen.unordered += model.responses.filter(([, , ranges = []]) => ranges.length > 1).length;
  }
  t.ok(Math.min(...Object.values(seen)) > 100, JSON.stringify(seen));
});

t.test('a request is not decided before the reports that arrived after it', async (t) => {
  const clock = new SimClock();
  let recovering = true;
  const server = new FileLockServer(() => recovering, new StepQueue(new TurnBudget(clock, 1)));
  const locks = [
    { ino: 1, isFlock: false, owner: 1n, pid: 1, uid: 0, start: 0n, end: 0n, mode: exclusive }];
  const statuses: number[] = [];
  for (const [rid, op] of [[1n, FileLockOp.lower], [1n, FileLockOp.raise],
    [2n, FileLockOp.report]] as const) {
    server.greeted(rid, true);
    server.request(rid, { op, ticket: op, locks }, ({ status }) => { statuses.push(status); });
  }
  recovering = false;
  server.recoveryFinished();
  await clock.advance(1);
  t.strictSame(statuses, [ok, ok, conflict]);
});
