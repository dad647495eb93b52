/**
 * The main loop of a worker thread of the pipeline.
 *
 * Invariant: urgent jobs and the others take turns, so neither kind waits for the other's backlog.
 */
import { parentPort, workerData } from 'node:worker_threads';
import { ScoutfsError, assert } from '../../observe/errors.js';
import { loadFfi } from '../ffi.js';
import { RELEASE } from '../release.js';
import { HASH, SHA256 } from './hash.js';
import type { Loan, Reply, Request, Start, Task } from './task.js';

export function serveTasks(tasks: readonly Task<never, unknown>[]): void {
  const [port, ffi] = [parentPort, loadFfi()];
  assert(port !== null && ffi !== null, 'a worker thread has a parent and koffi');
  if (workerData !== RELEASE) throw new Error('another version was installed meanwhile');
  const byName = new Map([HASH, SHA256, ...tasks].map((task) => [task.name, task]));
  const aborts = new Map<number, AbortController>();
  const [urgent, others] = [[] as Start[], [] as Start[]];
  let wasUrgent = false;
  const post = (reply: Reply): void => { port.postMessage(reply); };
  const borrow = ([address, length]: Loan): Buffer =>
    (length === 0 ? Buffer.alloc(0) : Buffer.from(ffi.view(address, length)));

  async function run({ id, name, args, input, output }: Start): Promise<void> {
    try {
      const task = byName.get(name);
      assert(task !== undefined, `the worker thread has the task ${name}`);
      post({ id, result: await task.run(args as never, {
        input: input.map(borrow), output: output.map(borrow), signal: aborts.get(id)?.signal,
        progress: (progress) => { post({ id, progress }); },
      }) });
    } catch (e) {
      const { message, code } = e as NodeJS.ErrnoException;
      const errno = e instanceof ScoutfsError ? e.errno : undefined;
      post({ id, failure: { message, code, errno } });
    }
    aborts.delete(id);
  }

  // One job per turn of the event loop, so that messages and sockets are served in between.
  function runNext(): void {
    wasUrgent = urgent.length > 0 && (!wasUrgent || others.length === 0);
    void run((wasUrgent ? urgent : others).shift() as Start);
    if (urgent.length + others.length > 0) setImmediate(runNext);
  }

  port.on('message', (request: Request) => {
    if ('abort' in request) {
      aborts.get(request.abort)?.abort();
      return;
    }
    if (request.hasSignal) aborts.set(request.id, new AbortController());
    if (urgent.length + others.length === 0) setImmediate(runNext);
    (request.urgent ? urgent : others).push(request);
  });
  post('ready');
}
