/**
 * The thread that writes a service's log (`log_thread.ts`).
 */
import { parentPort, workerData } from 'node:worker_threads';
import type { LogMessage, LogThreadData } from './log_thread.js';
import { LogWriter } from './log_writer.js';

const { queued, failing } = workerData as LogThreadData;
const writers = { 1: new LogWriter(1), 2: new LogWriter(2) };

parentPort?.on('message', ({ fd, text, dropped }: LogMessage) => {
  writers[fd].lost += dropped;
  writers[fd].write(text);
  Atomics.store(failing, 0, Math.sign(writers[1].lost + writers[2].lost));
  Atomics.sub(queued, 0, text.length);
  Atomics.notify(queued, 0);
});
