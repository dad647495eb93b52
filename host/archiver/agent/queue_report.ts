/**
 * One mount's part of `archive queue`: its waiting processes, and the state of the requests that
 * its agent serves. Other hosts get it with a call. It never waits for a target.
 */
import type { QueueEntry, QueueQuery, QueueState } from '../../observe/archive/queue.js';
import type { StageResult, StageService } from '../stage/stage.js';
import type { Context } from '../store/context.js';
import type { WaitingThread } from '../volume/volume.js';
import { QueueStates } from './queue_states.js';
import type { Requests } from './requests.js';
import type { WaiterService } from './waiters.js';

export interface QueueSources {
  stager: StageService;
  waiters: WaiterService;
  requests: Requests;
}

export interface ReportQuery extends Omit<QueueQuery, 'scope'> {
  /** The requested files whose state is wanted. */
  inos: string[];
}

export interface QueueReport {
  processes: QueueEntry[];
  omitted: number;
  requests: Record<string, QueueState>;
}

interface Blocked extends Pick<WaitingThread, 'ino' | 'op' | 'offset'> {
  waitedMs?: number;
  thread?: WaitingThread;
  /** The user who may see it: the file's owner where the mount does not report threads. */
  user?: number | undefined;
  result?: StageResult | undefined;
}

async function blockedOn({ clock, volume }: Context, agent: QueueSources | null):
Promise<Blocked[]> {
  const keyOf = ({ ino, offset }: { ino: bigint; offset: number }): string => `${ino} ${offset}`;
  const threads = await volume.waitingThreads?.() ?? null;
  const waits = new Map(agent?.waiters.describe().map((wait) => [keyOf(wait.waiter), wait]));
  return threads?.map((thread) =>
    ({ ...thread, thread, user: thread.uid, result: waits.get(keyOf(thread))?.result })) ??
    (await volume.waiters()).map((waiter) => {
      const wait = waits.get(keyOf(waiter));
      return { ...waiter, op: waiter.needsAll === true ? 'write' : 'read', ...wait && {
        user: wait.owner, result: wait.result,
        waitedMs: Math.round(clock.monotonicMs() - wait.sinceMs) } };
    });
}

/** @param agent null on a mount without one */
export async function reportQueue(ctx: Context, agent: QueueSources | null,
  { inos, limit, uid }: ReportQuery): Promise<QueueReport> {
  const own = (await blockedOn(ctx, agent)).filter(({ user }) => uid === undefined || user === uid)
    .sort((a, b) => (b.waitedMs ?? 0) - (a.waitedMs ?? 0));
  // The readahead of one thread can be hundreds of waits.
  const all = [...Map.groupBy(own, (b) => [b.ino, b.op, b.user, b.thread?.tid].join()).values()]
    .map(([oldest]) => oldest as Blocked);
  const [blocked, requested] = [all.slice(0, limit), new Set(inos.map(BigInt))];
  const states = agent && new QueueStates(ctx, agent.stager.fetcher.transfers,
    new Set([...requested, ...blocked.map(({ ino }) => ino)]));
  const processes = new Map<string, QueueEntry>();
  for (const { ino, op, offset, thread, waitedMs, result } of blocked) {
    const process = thread && ctx.volume.processOf?.(thread);
    // The threads of a process make one entry.
    const key = [ino, op, thread?.uid, process?.pid ?? thread?.tid].join();
    if (processes.has(key)) continue;
    const state: QueueState = op === 'space' ? { reason: 'data_full' }
      : await states?.of(ino, op === 'read' ? offset : null, result) ?? { reason: 'no_agent' };
    processes.set(key, { kind: op, ino: String(ino), host: ctx.effects.process.host, ...process,
      ...thread && { uid: thread.uid }, ...waitedMs !== undefined && { waitedMs }, ...state });
  }
  const requests: QueueReport['requests'] = {};
  const transfers = [...agent?.stager.fetcher.transfers.all ?? []];
  const active = new Set(transfers.flatMap(({ items }) => items.map(({ ino }) => ino)));
  const queue = requested.size === 0 ? [] : agent?.requests.describe() ?? [];
  const [positions, started] = [new Map<number, number>(), new Set<number>()];
  for (const [ino, { result, facts }] of queue) {
    const user = facts?.uid ?? 0;
    // A user's requests before the first one in transfer are served, or wait for something else.
    const isFirst = active.has(ino) && !started.has(user);
    if (isFirst) started.add(user);
    const position = isFirst ? 0 : (positions.get(user) ?? 0) + 1;
    positions.set(user, position);
    if (states === null || !requested.has(ino)) continue;
    const state = await states.of(ino, null, result);
    requests[String(ino)] = state.reason === 'pending' && position > 0 ? { ...state, position }
      : state;
  }
  return { processes: [...processes.values()], omitted: all.length - blocked.length, requests };
}
