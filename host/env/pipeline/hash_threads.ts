/**
 * The threads that hash file data for the daemon. They start on demand.
 */
import { availableParallelism } from 'node:os';
import { programUrl } from '../paths.js';
import { Pipeline } from '../pipeline.js';
import { Workers } from './workers.js';

/** The main thread cannot serve more. */
const THREADS_MAX = 4;

export const hashThreads = new Pipeline({
  workers: new Workers(programUrl('env/pipeline/hash_main.js'), {
    threadsMax: Math.min(THREADS_MAX, availableParallelism()),
    jobBytesMin: (64 << 10) + 1,
    startBytes: 8 << 20,
  }),
});
