/**
 * Limits how many tasks run at once, and decides which waiting task is next. Each admission
 * scans a user's queue, so use `Gate` (async.ts) as a mutex and wherever FIFO order is enough.
 *
 * Invariant: at most `limit` tasks run, and no user or place starves.
 */

/** The order in which a semaphore admits tasks. */
export interface Turn {
  /** A process is waiting for the result. */
  urgent?: boolean;
  /** Tasks are admitted in ascending cycles of this key, like an elevator, so none starves. */
  place?: string;
  /** Users take turns, each with an elevator of its own. */
  user?: number | string;
  /** `Semaphore.turnAway` applies to this task. */
  hasAlternative?: boolean;
}

interface Queued {
  place: string;
  hasAlternative: boolean;
  admit: () => void;
  reject: (error: Error) => void;
}

/** The tasks of one priority. */
class FairQueue {
  /** In the order of their turns. */
  private readonly users = new Map<number | string, { tasks: Queued[]; lastPlace: string }>();

  push(user: number | string, task: Queued, lastPlace: string): void {
    const queue = this.users.getOrInsert(user, { tasks: [], lastPlace });
    queue.tasks.push(task);
  }

  shift(): Queued | undefined {
    const [first] = this.users;
    if (first === undefined) return undefined;
    const [user, { tasks, lastPlace }] = first;
    const next = tasks.reduce((a, b) => {
      const isAhead = b.place >= lastPlace;
      return (isAhead === a.place >= lastPlace ? b.place < a.place : isAhead) ? b : a;
    });
    tasks.splice(tasks.indexOf(next), 1);
    this.users.delete(user);
    if (tasks.length > 0) this.users.set(user, { tasks, lastPlace: next.place });
    return next;
  }

  turnAway(error: Error): void {
    for (const [user, queue] of this.users) {
      for (const task of queue.tasks) if (task.hasAlternative) task.reject(error);
      queue.tasks = queue.tasks.filter((task) => !task.hasAlternative);
      if (queue.tasks.length === 0) this.users.delete(user);
    }
  }
}

export class Semaphore {
  private used = 0;
  private lastPlace = '';
  private readonly urgent = new FairQueue();
  private readonly others = new FairQueue();

  constructor(private limit: number) {}

  /** After a reduction, the tasks that are running continue. */
  resize(limit: number): void {
    this.limit = limit;
    this.admit();
  }

  async run<T>(task: () => Promise<T>, turn?: Turn): Promise<T> {
    const queued = this.acquire(turn);
    if (queued !== null) await queued;
    try {
      return await task();
    } finally {
      this.release();
    }
  }

  /** @returns null if the caller was admitted at once */
  acquire({ urgent = false, place = this.lastPlace, user = -1, hasAlternative = false }: Turn = {}):
  Promise<void> | null {
    if (this.used < this.limit) {
      this.used++;
      this.lastPlace = place;
      return null;
    }
    return new Promise((admit, reject) => {
      (urgent ? this.urgent : this.others)
        .push(user, { place, hasAlternative, admit, reject }, this.lastPlace);
    });
  }

  release(): void {
    this.used--;
    this.admit();
  }

  private admit(): void {
    for (; this.used < this.limit; this.used++) {
      const next = this.urgent.shift() ?? this.others.shift();
      if (next === undefined) return;
      this.lastPlace = next.place;
      next.admit();
    }
  }

  /** Fails the queued tasks that have an alternative. */
  turnAway(error: Error): void {
    this.urgent.turnAway(error);
    this.others.turnAway(error);
  }
}
