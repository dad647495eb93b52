/**
 * The daemon's side of the process that holds the loop device of `super/sync_page.ts`.
 *
 * The daemon must not open that device itself. Closing it waits for the device's writes, which the
 * daemon serves, so a killed daemon could not exit.
 *
 * Protocol: the helper prints the device's path, and then one line for each command byte that it
 * has run. It exits when its input ends.
 */
import { spawn } from 'node:child_process';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { errnoError } from '../../observe/errors.js';
import { programUrl } from '../paths.js';

/** One sector, so that each writeback is exactly one write to the backing file. */
export const SYNC_DEVICE_BYTES = 512;
const FLUSH = 'f';
export const DIRTY = 'd';

export interface SyncHelper {
  /** The loop device. */
  readonly device: string;
  readonly exited: Promise<void>;
  /** Writes the page back. It does nothing once the helper has exited, nor does `dirty`. */
  flush(): Promise<void>;
  dirty(): Promise<void>;
  kill(): void;
}

/**
 * There is no time limit, because a loaded host only delays the start.
 * @param path a loop device, or a file to attach one to
 * @throws an error that names what the host lacks
 */
export async function startSyncHelper(path: string): Promise<SyncHelper> {
  const main = fileURLToPath(programUrl('env/fuse/sync_helper_main.js'));
  const child = spawn(process.execPath, [main, path], { detached: true, env: {} });
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  let failure = '';
  child.stdin.on('error', () => undefined);
  child.stderr.on('data', (bytes: Buffer) => { failure += bytes.toString(); });
  const exited = new Promise<void>((done) => {
    child.on('error', (e) => { failure = e.message; }).on('close', () => { done(); });
  });

  const first = await lines.next();
  if (first.done === true) {
    await exited;
    throw errnoError('EIO', failure.trim() || 'the process scoutfs-sync has exited');
  }

  const run = async (command: string): Promise<void> => {
    child.stdin.write(command);
    await lines.next();
  };
  return {
    device: first.value,
    exited,
    flush: () => run(FLUSH),
    dirty: () => run(DIRTY),
    kill: () => { child.kill('SIGKILL'); },
  };
}
