/**
 * The entry point of the daemon's hash threads. They load none of the archive manager's tasks.
 */
import { serveTasks } from './serve.js';

serveTasks([]);
