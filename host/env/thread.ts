/**
 * Worker threads with typed messages.
 *
 * A thread runs one module with start data; both sides post plain values and get
 * them in order. Errors that escape a thread end it and are reported once.
 *
 * Node needs about 100 ms to load a thread's module. `prepareThread` does that before the start
 * data is known; the thread then blocks until `startThread` takes it.
 */
import { MessageChannel, Worker, isMainThread, parentPort, receiveMessageOnPort, workerData,
} from 'node:worker_threads';
import type { MessagePort } from 'node:worker_threads';
import type { ThreadStart } from './device/flush_ledger.js';
import { processLedger } from './device/flush_ledger.js';

/** The creator's end of a thread. */
export interface Thread<In, Out> {
  post(message: In): void;
  /** Called for every message of the thread. */
  onMessage(fn: (message: Out) => void): void;
  /** Called once when the thread has exited; `error` is its uncaught error, if any. */
  onEnd(fn: (error: Error | null) => void): void;
  /** Terminates the thread immediately. */
  terminate(): Promise<void>;
}

/** Starts a thread that runs the module `url` with `data`. */
export type StartThread = <In, Out>(url: URL, data: unknown) => Thread<In, Out>;

/** The workerData of a thread that starts before its data is known. */
interface PreparedStart extends ThreadStart {
  /** Has the data once `given` is 1. */
  readonly later: MessagePort;
  readonly given: Int32Array;
}

interface Prepared {
  worker: Worker;
  give(data: unknown): void;
}

/** By module URL. */
const prepared = new Map<string, Prepared>();

function newWorker(url: URL, start: Omit<ThreadStart, 'flushes'>,
  transferList: MessagePort[] = []): Worker {
  const flushes = processLedger.join();
  const worker = new Worker(url, { workerData: { ...start, flushes }, transferList });
  worker.on('exit', () => { processLedger.left(flushes); });
  return worker;
}

/** Preloads a thread for the next `startThread` with this module. */
export function prepareThread(url: URL): void {
  const { port1, port2 } = new MessageChannel();
  const given = new Int32Array(new SharedArrayBuffer(4));
  const start: Omit<PreparedStart, 'flushes'> = { data: null, later: port2, given };
  const worker = newWorker(url, start, [port2]);
  // an unused thread must not keep the process alive
  worker.unref();
  port1.unref();
  prepared.set(url.href, {
    worker,
    give(data) {
      port1.postMessage(data);
      Atomics.store(given, 0, 1);
      Atomics.notify(given, 0);
      worker.ref();
    },
  });
}

function takePrepared(url: URL, data: unknown): Worker | null {
  const found = prepared.get(url.href);
  if (found === undefined) return null;
  prepared.delete(url.href);
  found.give(data);
  return found.worker;
}

/** Threads of this process. */
export function startThread<In, Out>(url: URL, data: unknown): Thread<In, Out> {
  const worker = takePrepared(url, data) ?? newWorker(url, { data });
  let failure: Error | null = null;
  worker.on('error', (e) => { failure = e instanceof Error ? e : new Error(String(e)); });
  return {
    post(message) { worker.postMessage(message); },
    onMessage(fn) { worker.on('message', (m: Out) => { fn(m); }); },
    onEnd(fn) { worker.on('exit', () => { fn(failure); }); },
    async terminate() { await worker.terminate(); },
  };
}

/** The thread's own end. */
export interface ThreadSelf<In, Out, Data> {
  readonly data: Data;
  post(message: Out): void;
  onMessage(fn: (message: In) => void): void;
  /** No more messages are expected: lets the thread exit when its work is done. */
  close(): void;
}

/** The thread's start data; blocks until it is available. */
function startData(): unknown {
  const { data, later, given } = workerData as Partial<PreparedStart>;
  if (later === undefined || given === undefined) return data;
  Atomics.wait(given, 0, 0);
  return receiveMessageOnPort(later)?.message as unknown;
}

/** What a thread's module calls at its start; null in the main thread. */
export function threadSelf<In, Out, Data>(): ThreadSelf<In, Out, Data> | null {
  const port = parentPort;
  if (isMainThread || port === null) return null;
  return {
    data: startData() as Data,
    post(message) { port.postMessage(message); },
    onMessage(fn) { port.on('message', (m: In) => { fn(m); }); },
    close() { port.close(); },
  };
}
