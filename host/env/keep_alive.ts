/**
 * Keeps the process alive for work that may wait only for unreferenced timers (`Clock.after`).
 */
const TIMER_MS_MAX = 2 ** 31 - 1;

export async function keepingAlive<T>(work: () => Promise<T>): Promise<T> {
  const timer = setInterval(() => undefined, TIMER_MS_MAX);
  try {
    return await work();
  } finally {
    clearInterval(timer);
  }
}
