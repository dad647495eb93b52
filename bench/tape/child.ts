/**
 * A simulated tape program as the child process of a command target. Its start and its pipes take
 * simulated time, and a writer blocks until the other side reads.
 */
import { PassThrough } from 'node:stream';
import type { Child } from '../../host/env/archive_io.js';
import type { TapeSite } from '../../test/archiver/tape/site.js';

const START_MS = 100;
/** The owner has to see a spool file grow. */
const PIECE_MS = 500;
const BROKEN_PIPE = new Error('broken pipe');

/** @param bytesPerMs the rate of each pipe */
export function spawnOn(site: TapeSite, host: string, args: readonly string[], bytesPerMs: number):
Child {
  const [stdin, stdout] = [newPipe(), newPipe()];
  const pieceBytes = Math.ceil(PIECE_MS * bytesPerMs);
  // Only containers are scaled down.
  const isPaced = args[0] !== 'list' && args[1]?.startsWith('c/') === true;
  const send = async (pipe: PassThrough, bytes: Buffer): Promise<void> => {
    if (!isPaced) return write(pipe, bytes);
    for (let at = 0; at < bytes.length; at += pieceBytes) {
      const piece = bytes.subarray(at, at + pieceBytes);
      await write(pipe, piece);
      await site.clock.sleep(piece.length / bytesPerMs);
    }
  };
  let onKeepAlive = (): void => undefined;
  const program = site.start(args, { host, startMs: START_MS, input: stdin,
    output: (chunk) => send(stdout, Buffer.from(chunk)), keepAlive: () => { onKeepAlive(); } });
  const exit = program.exit.then(({ status, stderr }) => {
    stdout.end();
    return { status, signal: null, stderr };
  });
  return {
    stdout, exit,
    write: (bytes) => Promise.race([send(stdin, Buffer.from(bytes)),
      exit.then(() => Promise.reject(BROKEN_PIPE))]),
    endInput: () => { stdin.end(); },
    onKeepAlive: (listener) => { onKeepAlive = listener; },
    kill: () => { program.process.kill(); },
  };
}

function newPipe(): PassThrough {
  return new PassThrough({ objectMode: true, highWaterMark: 1 });
}

function write(pipe: PassThrough, bytes: Buffer): Promise<void> {
  return new Promise((resolve) => { pipe.write(bytes, () => { resolve(); }); });
}
