/**
 * The demo also runs where a mount cannot have a loop device: without root, and in containers.
 */
import { attachEmptyLoop, checkMayMountLoop } from '../env/fuse/loop_device.js';

/** @returns the mount option that this host allows */
export async function demoSyncOption(): Promise<string> {
  try {
    checkMayMountLoop();
    await (await attachEmptyLoop()).close();
    return 'syncfs';
  } catch {
    return 'nosyncfs';
  }
}
