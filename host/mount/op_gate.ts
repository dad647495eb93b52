/**
 * The gate at which operations wait during a restart of the daemon.
 *
 * Invariant: an operation at a gate holds no lock, and can run again from its start in another
 * process. A gate that has opened stays open.
 */
import { Wait } from './op.js';

export class OpGate {
  private isOpen = false;
  private wake = (): void => undefined;
  readonly wait = new Wait(new Promise<void>((resolve) => { this.wake = resolve; }));

  /** @throws Wait while it is closed */
  pass(): void {
    if (!this.isOpen) throw this.wait;
  }

  open(): void {
    this.isOpen = true;
    this.wake();
  }
}
