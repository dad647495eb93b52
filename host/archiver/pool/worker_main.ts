/**
 * The entry point of the pipeline's worker threads, with the tasks that they can run.
 */
import { BODY_DIGEST, HTTP_EXCHANGE } from '../../env/http_threads.js';
import { COMPARE_ENTRIES } from '../../env/os/entry_comparison.js';
import { serveTasks } from '../../env/pipeline/serve.js';
import { CODEC_TASKS } from '../codec/tasks.js';
import { FIND_DATA, HASH_MEMBERS } from '../format/tasks.js';

serveTasks([BODY_DIGEST, HTTP_EXCHANGE, ...CODEC_TASKS, FIND_DATA, HASH_MEMBERS, COMPARE_ENTRIES]);
