/**
 * How one program of a daemon starts the next. The successor gets the daemon's configuration, as at
 * the mount, and a second argument that says where the state is.
 *
 * Invariants
 *   - the previous program is run again once at most, and only before the greeting. Afterwards the
 *     state's sequence numbers are stale.
 *   - a successor that fails neither says farewell nor unmounts: its exit is an ordinary crash
 */
import type { Clock } from '../../env/clock.js';
import {
  closeMemoryFile, execSelf, lifelongFds, readMemoryFile, setCloseOnExec,
} from '../../env/os/exec_self.js';
import type { DaemonProgram, RestartProgress } from '../../env/os/restart_record.js';
import { recordRestart } from '../../env/os/restart_record.js';
import { nowMs } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { mountIdent } from '../../observe/log.js';
import type { RestartState } from './state.js';
import { decodeState, descriptorsOf } from './state.js';

/** The second argument, as JSON. All releases share it, so fields may only be added. */
export interface Handover {
  stateFd: number;
  /** A child only tries the state. */
  isRehearsal?: boolean;
  /** Why the new program has not taken over. The previous one then gets the state back. */
  failure?: string | undefined;
  /** A signal has requested an unmount. */
  isStopping?: boolean;
}

/** The last line of a successful rehearsal's standard error. */
export const REHEARSED = 'ready to take over';

/** The process that serves a mount. */
export interface Daemon {
  readonly program: DaemonProgram;
  /** Its first argument. */
  readonly config: string;
  /** Whether a signal has requested an unmount. */
  isStopping(): boolean;
  /** Ends the process as a crash does. */
  crash(): never;
}

export function commandOf(daemon: Daemon, { node, main }: DaemonProgram, handover: Handover):
string[] {
  return [node, main, daemon.config, JSON.stringify(handover)];
}

/** A full run directory must not end the mount. */
export function tryRecord(log: Log, ident: string, progress: RestartProgress): void {
  try {
    recordRestart(ident, progress);
  } catch (e) {
    log.warn(`restart: cannot record the progress: ${asScoutfsError(e).message}`);
  }
}

/** A restart from its cut on, in the old program or in a later one. */
export class Succession {
  private mayFallBack: boolean;
  private readonly ident: string;

  constructor(private readonly daemon: Daemon, private readonly log: Log,
    readonly state: RestartState, private readonly handover: Handover) {
    this.mayFallBack = handover.failure === undefined;
    this.ident = mountIdent(state.volume.fsid, state.volume.rid);
  }

  /** Takes over the state and the descriptors of the previous program. */
  static inherit(daemon: Daemon, log: Log, handover: Handover): Succession {
    const state = decodeState(readMemoryFile(handover.stateFd));
    setCloseOnExec([handover.stateFd, ...descriptorsOf(state)]);
    for (const fd of state.process.lifelongFds) lifelongFds.add(fd);
    log.setLevel(state.process.logLevel);
    return new Succession(daemon, log, state, handover);
  }

  record(progress: Omit<RestartProgress, 'id'>): void {
    tryRecord(this.log, this.ident, { id: this.state.process.id, ...progress });
  }

  exec(program: DaemonProgram): never {
    this.record({ step: 'exec' });
    this.fail(this.run(program));
  }

  /** Call before anything is sent to the leader, or any request is answered. */
  beginGreeting(): void {
    this.mayFallBack = false;
    closeMemoryFile(this.handover.stateFd);
    this.record({ step: 'greet' });
  }

  finish(clock: Clock): void {
    const { failure } = this.handover;
    const pauseMs = Math.round(nowMs(clock) - this.state.process.pausedMs);
    this.log.info(`restart: serving with ${this.daemon.program.main} after ${pauseMs} ms`);
    this.record(failure === undefined ? { step: 'done', pauseMs }
      : { step: 'fell_back', pauseMs, reason: failure });
  }

  /** Runs the previous program if that is still possible. */
  fail(e: unknown): never {
    const error = asScoutfsError(e);
    this.log.error(`restart: ${error.stack ?? error.message}`);

    const reasons = [this.handover.failure, error.message];
    if (this.mayFallBack) reasons.push(this.run(this.state.process.program, error.message).message);

    this.record({ step: 'failed', reason: reasons.filter(Boolean).join('; then: ') });
    this.daemon.crash();
  }

  private run(program: DaemonProgram, failure?: string): Error {
    const { daemon, state, handover: { stateFd } } = this;
    const words = commandOf(daemon, program, { stateFd, failure, isStopping: daemon.isStopping() });
    return execSelf(words, [stateFd, ...descriptorsOf(state)]);
  }
}
