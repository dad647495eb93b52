/**
 * Decides when the next job starts.
 *
 * Jobs start in the given order, and each occupies some of the slots. While CPUs are idle because
 * the running tests wait, one more job starts per sample. The decision uses measured idle time
 * rather than recorded CPU shares: load lowers those shares, which would admit yet more load.
 */
import { availableParallelism, cpus, getPriority } from 'node:os';
import { readIfExists } from './checkout.js';

/** The slots that keep two cores busy. A job that needs more than there are runs alone. */
export const SLOTS = 12;
/** Tests on real mounts have timeouts, which must hold when all jobs become busy at once. */
const SLOTS_WHILE_IDLE = 18;
const SAMPLE_MS = 2000;
const IDLE_CORES_MIN = 0.3;

const QUOTA_FILES = ['/sys/fs/cgroup/cpu.max', '/sys/fs/cgroup/cpu/cpu.cfs_quota_us'];
/** Under a cpuset or a CPU quota, the idle time of the host is not available to the tests. */
const IS_CONFINED = availableParallelism() < cpus().length ||
  QUOTA_FILES.some((path) => /^\d/.test(readIfExists(path) ?? ''));

/** Work of a low priority, such as lint in `.ci/run`, yields to tests that have the normal one. */
function hostIdleMs() {
  const isNiceIdle = getPriority() <= 0;
  return cpus().reduce((sum, { times }) => sum + times.idle + (isNiceIdle ? times.nice : 0), 0);
}

/**
 * Calls `run` for each job, and resolves when all have ended.
 * @param isWanted a job for which it returns false when its turn comes is left out
 */
export async function schedule(jobs, run, isWanted = () => true) {
  const running = new Map();
  let wake = () => {};
  let isIdle = false;

  let idleMs = hostIdleMs();
  const sampler = setInterval(() => {
    const earlierMs = idleMs;
    idleMs = hostIdleMs();
    isIdle = !IS_CONFINED && idleMs - earlierMs >= IDLE_CORES_MIN * SAMPLE_MS;
    wake();
  }, SAMPLE_MS);

  const fits = (job) => {
    const slots = [...running.keys()].reduce((sum, other) => sum + other.slots, job.slots);
    return running.size === 0 || slots <= (isIdle ? SLOTS_WHILE_IDLE : SLOTS);
  };

  for (const job of jobs) {
    while (isWanted(job) && !fits(job)) await new Promise((resolve) => { wake = resolve; });
    if (!isWanted(job)) continue;

    isIdle = false;
    running.set(job, run(job).then(() => {
      running.delete(job);
      wake();
    }));
  }

  clearInterval(sampler);
  await Promise.all(running.values());
}
