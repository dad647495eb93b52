/**
 * Worker threads with typed messages.
 *
 * A thread runs one module with start data; both sides post plain values and get
 * them in order. Errors that escape a thread end it and are reported once.
 *
 * Node needs some 100 ms until a thread has loaded its module. `prepareThread` lets it do so before
 * its start data is known: the thread then stands still until `startThread` wants one.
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
  /** Called once when the thread has ended; `error` is what ended it, if anything did. */
  onEnd(fn: (error: Error | null) => void): void;
  /** Ends the thread wherever it is. */
  terminate(): Promise<void>;
}

/** Starts a thread that runs the module `url` with `data`. */
export type StartThread = <In, Out>(url: URL, data: unknown) => Thread<In, Out>;

/** What a thread is started with before its data is known. */
interface PreparedStart extends ThreadStart {
  /** Has the data once `given` is 1. */
  readonly later: MessagePort;
  readonly given: Int32Array;
}

interface Prepared {
  worker: Worker;
  give(data: unknown): void;
}

/** By the address of the module. */
const prepared = new Map<string, Prepared>();

function newWorker(url: URL, start: Omit<ThreadStart, 'flushes'>,
  transferList: MessagePort[] = []): Worker {
  const flushes = processLedger.join();
  const worker = new Worker(url, { workerData: { ...start, flushes }, transferList });
  worker.on('exit', () => { processLedger.left(flushes); });
  return worker;
}

/** Lets a thread load its module, for the next `startThread` with it. */
export function prepareThread(url: URL): void {
  const { port1, port2 } = new MessageChannel();
  const given = new Int32Array(new SharedArrayBuffer(4));
  const start: Omit<PreparedStart, 'flushes'> = { data: null, later: port2, given };
  const worker = newWorker(url, start, [port2]);
  // one that nobody wants must not keep the process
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
  /** No more messages are expected: lets the thread end when its work has. */
  close(): void;
}

/** The thread's start data; stands still until there is some. */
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
