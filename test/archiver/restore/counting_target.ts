/**
 * Counts the transfers of containers and catalogue parts on a target, and how many run at once.
 * Each takes a turn of the event loop, so that concurrent ones overlap.
 */
import { setImmediate as nextTurn } from 'node:timers/promises';
import { MARKER_KEY } from '../../../host/archiver/targets/marker.js';
import type { Target } from '../../../host/archiver/targets/target.js';

export class CountingTarget {
  readonly io: Target;
  /** The key of each `get`. */
  gets: string[] = [];
  mostAtOnce = 0;
  private running = 0;

  constructor(target: Target, pause: () => Promise<unknown> = nextTurn) {
    const begin = async (key: string): Promise<() => void> => {
      const weight = Number(key !== MARKER_KEY);
      this.mostAtOnce = Math.max(this.mostAtOnce, this.running += weight);
      await pause();
      return () => { this.running -= weight; };
    };
    const note = (key: string): void => { this.gets.push(key); };
    this.io = {
      name: target.name,
      cold: target.cold,
      async put(key, data, options) {
        const end = await begin(key);
        await target.put(key, data, options).finally(end);
      },
      async *get(key, range) {
        note(key);
        const end = await begin(key);
        try {
          yield* target.get(key, range);
        } finally {
          end();
        }
      },
      stat: (key) => target.stat(key),
      list: (prefix) => target.list(prefix),
      delete: (key) => target.delete(key),
      thaw: (key) => target.thaw(key),
      unfinished: (prefix) => target.unfinished(prefix),
      abort: (upload) => target.abort(upload),
      locate: (key) => target.locate(key),
      close: () => { target.close(); },
    };
  }

  get containerGets(): number {
    return this.gets.filter((key) => key.startsWith('c/')).length;
  }

  reset(): void {
    [this.gets, this.mostAtOnce] = [[], 0];
  }
}
