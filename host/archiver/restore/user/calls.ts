/**
 * Calls from the agent's worker to the user's process, over any stream of frames.
 *
 *   frame: length of the JSON (4 bytes, little endian) | JSON | byte strings
 *
 * In the JSON, `{"$bytes": [offset, length]}` stands for a byte string, and `{"$int": "1"}` for a
 * BigInt. Calls run concurrently, and begin in the order in which they were sent.
 *
 * Invariants
 *   - only the worker calls, so the user's process can make it do nothing but fail
 *   - after a timeout, a malformed reply or EOF, every call fails with ECONNABORTED
 */
import type { Clock, TimerHandle } from '../../../env/clock.js';
import type { ErrnoName } from '../../../observe/errors.js';
import { ERRNO, asScoutfsError, publicError } from '../../../observe/errors.js';
import { MINUTE_MS, SECOND_MS } from '../../tuning.js';
import { reasonOf } from '../report.js';
import { expect } from './replies.js';

const HEADER_BYTES = 4;
/** A blocked process must not keep a worker or a tape drive. */
export const REPLY_MS = 15 * MINUTE_MS;
/** Empty frames show the agent that the user's process is not suspended. */
const HEARTBEAT_MS = 5 * SECOND_MS;
const LOST = { errno: 'ECONNABORTED', message: 'the command did not respond to the agent in time' };

export interface Frames {
  send(frame: Buffer): Promise<void>;
  received: AsyncIterable<Buffer>;
}

type Methods<M> = Record<keyof M, (...args: never[]) => unknown>;
export type Call<M extends Methods<M>> = <K extends keyof M>(method: K, ...args: Parameters<M[K]>)
  => Promise<Awaited<ReturnType<M[K]>>>;

interface Reply {
  id: number;
  value?: unknown;
  error?: { errno: string; message: string };
}

function encode(message: object): Buffer {
  const strings: Uint8Array[] = [];
  let offset = 0;
  const plain = (value: unknown): unknown => {
    if (typeof value === 'bigint') return { $int: String(value) };
    if (typeof value !== 'object' || value === null) return value;
    if (Array.isArray(value)) return value.map(plain);
    if (!(value instanceof Uint8Array)) {
      return Object.fromEntries(Object.entries(value).map(([key, each]) => [key, plain(each)]));
    }
    strings.push(value);
    return { $bytes: [(offset += value.length) - value.length, value.length] };
  };
  const json = Buffer.from(JSON.stringify(plain(message)));
  const frame = Buffer.concat([Buffer.alloc(HEADER_BYTES), json, ...strings]);
  frame.writeUInt32LE(json.length);
  return frame;
}

function decode(frame: Buffer): unknown {
  const end = HEADER_BYTES + frame.readUInt32LE();
  return JSON.parse(frame.toString('utf8', HEADER_BYTES, end), (_, value: unknown) => {
    const { $int, $bytes } = (value ?? {}) as { $int?: string; $bytes?: [number, number] };
    if ($int !== undefined) return BigInt($int);
    return $bytes === undefined ? value : frame.subarray(end + $bytes[0]).subarray(0, $bytes[1]);
  });
}

/** @param onLost called once, when no further call can succeed */
export function caller<M extends Methods<M>>(frames: Frames, clock: Clock,
  onLost: (error: typeof LOST) => void): Call<M> {
  const pending = new Map<number, (reply: Omit<Reply, 'id'>) => void>();
  let [nextId, lost] = [0, null as Omit<Reply, 'id'> | null];
  const lose = (): void => {
    if (lost !== null) return;
    lost = { error: LOST };
    for (const settle of pending.values()) settle(lost);
    onLost(LOST);
  };
  void (async () => {
    for await (const frame of frames.received) {
      const reply = decode(frame) as Reply;
      const settle = pending.get(reply.id);
      if (settle === undefined) return;
      settle(reply);
    }
  })().then(lose, lose);
  return async (method, ...args): Promise<never> => {
    const [id, timer] = [nextId++, clock.after(REPLY_MS, lose)];
    const { value, error } = lost ?? await new Promise<Omit<Reply, 'id'>>((resolve) => {
      pending.set(id, resolve);
      frames.send(encode({ id, method, args })).catch(lose);
    });
    timer.cancel();
    pending.delete(id);
    if (error === undefined) return value as never;
    const errno = Object.hasOwn(ERRNO, error.errno) ? error.errno as ErrnoName : 'EIO';
    throw publicError(errno, expect.string(error.message));
  };
}

/**
 * Serves calls until EOF.
 * @param last the call that completes the request. The agent then closes the connection, and a
 *   heartbeat that meets the closed socket discards the unread frames. That is no failure.
 */
export async function serveCalls<M extends Methods<M>>(frames: Frames, clock: Clock, methods: M,
  last?: keyof M): Promise<void> {
  let isComplete = false;
  let timer = null as TimerHandle | null;
  const beat = (): void => {
    frames.send(Buffer.alloc(0)).catch(() => undefined);
    timer = clock.after(HEARTBEAT_MS, beat);
  };
  try {
    for await (const frame of frames.received) {
      // Until a worker runs, unread frames would hide a disconnect from the agent.
      if (timer === null) beat();
      const { id, method, args } = decode(frame) as { id: number; method: keyof M; args: never[] };
      Promise.try(() => methods[method](...args))
        .then((value) => ({ id, value }),
          (e: unknown) => ({ id, error: { errno: asScoutfsError(e).errno, message: reasonOf(e) } }))
        .then((reply) => frames.send(encode(reply)))
        // The loop notices a lost connection.
        .catch(() => undefined);
      isComplete ||= method === last;
    }
  } catch (e) {
    if (!isComplete) throw e;
  } finally {
    timer?.cancel();
  }
}
