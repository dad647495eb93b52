/**
 * A failure of a target, as the pool records it and heartbeats report it.
 */

export type Access = 'read' | 'write';

export interface TargetProblem {
  target: string;
  access: Access;
  /**
   * `corrupt`: an object that was just written did not read back correctly.
   * `unavailable`: the target works, but some objects are missing or need a key or a cartridge.
   */
  kind: 'down' | 'full' | 'refused' | 'corrupt' | 'unavailable';
  message: string;
  since: number;
}
