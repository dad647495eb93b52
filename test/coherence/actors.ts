/** Processes that run the tasks of `tasks.ts`, to make concurrent calls. */
import { fork } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import type { Tasks } from './tasks.js';

/** A process that runs tasks. */
export class Actor {
  private nextId = 1;
  private readonly waiting = new Map<number, (a: { result?: unknown; error?: string }) => void>();
  private readonly child: ChildProcess;

  constructor() {
    this.child = fork(fileURLToPath(new URL('./actor.js', import.meta.url)), [],
      { execArgv: [] });
    this.child.on('message', (m: { id: number; result?: unknown; error?: string }) => {
      this.waiting.get(m.id)?.(m);
      this.waiting.delete(m.id);
    });
    this.child.on('exit', () => {
      for (const done of this.waiting.values()) done({ error: 'the actor has ended' });
      this.waiting.clear();
    });
  }

  run<K extends keyof Tasks>(task: K, ...args: Parameters<Tasks[K]>):
  Promise<ReturnType<Tasks[K]>> {
    const id = this.nextId++;
    return new Promise((resolve, reject) => {
      this.waiting.set(id, (a) => {
        if (a.error !== undefined) reject(new Error(`${task}: ${a.error}`));
        else resolve(a.result as ReturnType<Tasks[K]>);
      });
      this.child.send({ id, task, args });
    });
  }

  /** Resolves when it is gone, with everything that it had open. */
  async end(): Promise<void> {
    if (this.child.exitCode !== null || this.child.signalCode !== null) return;
    const gone = new Promise((resolve) => { this.child.once('exit', resolve); });
    this.child.kill('SIGKILL');
    await gone;
  }
}
