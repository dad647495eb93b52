/**
 * What one process of the tape program works with.
 */
import type { Clock } from '../env/clock.js';
import type { Random } from '../env/random.js';
import type { TapeDevices } from '../env/tape.js';
import type { TapeConfig } from './config.js';
import type { Locks } from './files.js';
import type { ObjectIndex } from './object_index.js';

export interface TapeContext {
  config: TapeConfig;
  index: ObjectIndex;
  devices: TapeDevices;
  clock: Clock;
  random: Random;
  hostname: string;
  locks: Locks;
  /** Explains a long wait to the user. */
  notify(message: string): void;
  /** @throws if the caller has exited */
  keepAlive(): void;
  /**
   * Starts the owner of a drive, and resolves at its exit with null or the cause of its failure.
   * Without it, a client acts as the owner until its own request is answered.
   */
  startOwner: ((drive: number, logPath: string) => Promise<string | null>) | null;
}
