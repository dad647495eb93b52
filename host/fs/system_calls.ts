/**
 * Tells an operation which system call has caused it, where the request does not say enough.
 * The kernel shows that only while the caller sleeps, so the operation may have to wait briefly.
 */
import type { Clock } from '../env/clock.js';
import type { SystemCall } from '../env/os/system_call.js';
import type { Op } from '../mount/op.js';
import { Wait } from '../mount/op.js';
import type { Caller } from './vfs.js';

const CALLER_POLL_MS = 1;

export type SystemCallOf = (tid: number) => SystemCall | 'running';

export class SystemCalls {
  constructor(private readonly clock: Clock,
    private readonly systemCallOf: SystemCallOf = () => 'unknown') {}

  /** @throws Wait until the caller sleeps */
  of(op: Op, caller: Caller): SystemCall {
    const call = this.systemCallOf(caller.pid);
    if (call !== 'running') return call;

    op.unlockAll();
    throw new Wait(this.clock.sleep(CALLER_POLL_MS));
  }
}
