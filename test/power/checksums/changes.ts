/**
 * Every kind of change of an archived file: as scripts, and as a random workload.
 *
 * The kernel serializes most changes of a file, but not after their caller was killed. The
 * concurrent cases therefore overlap any two calls.
 */
import { simRestart } from '../../lib/simrestart.js';
import { BLOCK } from '../model.js';
import type { SimFile } from './files.js';
import type { Files, Scene } from './trial.js';
import { SIZE } from './trial.js';

export type Script = (files: Files) => Promise<unknown>;
type Step = (file: SimFile, files: Files) => Promise<unknown>;

const LAST_BLOCK = Math.floor(SIZE / BLOCK);
const INSIDE = 2 * BLOCK + 500;
const BOUNDARY = 2 * BLOCK;
const RESTART_WITHIN_MS = 100;

const inOrder = (...steps: Step[]): Script => async (files) => {
  for (const step of steps) await step(files.file, files);
};

/**
 * Starts `second` as soon as `first` has changed the size of a file, before any time has passed.
 * The read checks the file, and caches its metadata.
 */
const overlapping = (watched: keyof Files, first: Step, second: Step): Script => async (files) => {
  await files.file.read();
  const size = await files[watched].size();
  const running = first(files.file, files);
  await files[watched].sizeLeaves(size);
  await Promise.all([running, second(files.file, files)]);
};

const overwrite: Step = (f) => f.write(100, 200);
const append: Step = (f) => f.append(BLOCK + 10);
const archive: Step = (f) => f.archive();
const fsync: Step = (f) => f.fsync();
const extend: Step = (f) => f.truncate(2 * SIZE);
const grow: Step = (f) => f.fallocate('grow', 0, 2 * SIZE);
const shrinkInside: Step = (f) => f.truncate(INSIDE);
const shrinkToBoundary: Step = (f) => f.truncate(BOUNDARY);
const releaseEnd: Step = (f) => f.release(3);
const zeroLastBlock: Step = (f) => f.fallocate('zeroKeepSize', LAST_BLOCK * BLOCK, BLOCK);
const moveOut: Step = (f, { empty }) => f.moveTo(empty, 1, 0, 2);
const writeTarget: Step = (_, { empty }) => empty.write(100, 200);

/** These overwrite no archived byte, so they must not wait for a commit or a log record. */
export const FREE_SCRIPTS = {
  'appends': inOrder((f) => f.append(10), append, append),
  'write past EOF': inOrder((f) => f.write(2 * SIZE, 100)),
  'O_TRUNC, writes': inOrder((f) => f.truncate(0), (f) => f.write(0, SIZE), overwrite),
  'truncate to a block boundary, append': inOrder(shrinkToBoundary, append),
} satisfies Record<string, Script>;

export const SCRIPTS = {
  ...FREE_SCRIPTS,
  'overwrite': inOrder(overwrite),
  'O_DIRECT overwrite': inOrder((f) => f.write(BLOCK, 2 * BLOCK, true)),
  'overwrite across EOF': inOrder((f) => f.write(SIZE - 1, BLOCK)),
  'writeback': inOrder((f) => f.writeBack(LAST_BLOCK), (f) => f.writeBack(0)),
  'append, overwrite': inOrder(append, overwrite),
  'overwrite, new record, fsync, overwrite': inOrder(overwrite, archive, fsync, overwrite),
  'append, new record, overwrite of the new bytes':
    inOrder(append, archive, fsync, (f) => f.write(SIZE + 10, 100)),
  'release, overwrite': inOrder((f) => f.release(0), overwrite),

  'truncate inside a block': inOrder(shrinkInside),
  'truncate inside a block, append': inOrder(shrinkInside, append),
  'truncate inside a block, extend': inOrder(shrinkInside, extend),
  'truncate to a block boundary, extend, writes':
    inOrder(shrinkToBoundary, extend, (f) => f.write(INSIDE, 100), overwrite),
  'truncate of a partly offline file inside a block, append':
    inOrder(releaseEnd, fsync, shrinkInside, append),
  'truncate of a partly offline file to a block boundary, overwrite':
    inOrder(releaseEnd, fsync, shrinkToBoundary, overwrite),
  'append during a truncate': overlapping('file', shrinkInside, append),
  'extend during a truncate': overlapping('file', shrinkInside, extend),
  'write past the old EOF during a truncate inside the last block':
    overlapping('file', (f) => f.truncate(SIZE - 500), (f) => f.write(SIZE + 100, 100)),

  'punch with edges': inOrder((f) => f.fallocate('punch', 500, 3 * BLOCK)),
  'punch of the last block, append':
    inOrder((f) => f.fallocate('punch', LAST_BLOCK * BLOCK, BLOCK), append),
  'zero range with edges': inOrder((f) => f.fallocate('zero', 500, 3 * BLOCK)),
  'zero range of blocks, overwrite': inOrder((f) => f.fallocate('zero', 0, BOUNDARY), overwrite),
  'zero range of the last block, append': inOrder(zeroLastBlock, append),
  'zero range across EOF': inOrder((f) => f.fallocate('zero', SIZE - 500, BLOCK)),

  'fallocate, overwrite': inOrder(grow, overwrite),
  'fallocate, fsync, overwrite': inOrder(grow, fsync, overwrite),
  'move, write to the target': inOrder(moveOut, writeTarget),
  'write to the target during a move': overlapping('empty', moveOut, writeTarget),
  'move into an archived file, overwrite':
    inOrder((f, { other }) => other.moveTo(f, 0, LAST_BLOCK + 1, 2), overwrite),
} satisfies Record<string, Script>;

/** One random call. Offsets cluster at EOF and at block boundaries. */
async function randomStep({ w: { below }, files: ofMounts }: Scene): Promise<void> {
  const pick = <T>(list: readonly T[]): T => list[below(list.length)] as T;
  const { file, other, empty } = pick(ofMounts);
  const f = pick([file, file, file, other, empty]);
  const to = pick([file, other, empty].filter((each) => each !== f));

  const size = await f.size();
  const anywhere = below(size + BLOCK);
  const block = Math.floor(anywhere / BLOCK);
  const offset = pick([anywhere, block * BLOCK, Math.max(0, size - 600 + below(1200))]);
  const lenBytes = pick([1 + below(300), BLOCK, 1 + below(3 * BLOCK)]);

  await pick<() => Promise<unknown>>([
    () => f.write(offset, lenBytes),
    () => f.write(block * BLOCK, BLOCK, true),
    () => f.writeBack(block),
    () => f.append(lenBytes),
    () => f.append(lenBytes),
    () => f.truncate(offset),
    () => f.truncate(offset),
    () => f.truncate(0).then(() => f.write(0, SIZE)),
    () => f.fallocate('punch', offset, lenBytes),
    () => f.fallocate(pick(['zero', 'zeroKeepSize']), offset, lenBytes),
    () => f.fallocate(pick(['grow', 'keepSize']), offset, lenBytes),
    async () => f.tryMoveTo(to, block, Math.ceil(await to.size() / BLOCK), 1 + below(3)),
    () => f.release(pick([0, block])),
    () => f.read(),
    () => f.fsync(),
  ])();

  // Otherwise only the first change of each file would meet a record.
  if (below(2) === 0) await f.archive();
  if (below(4) === 0) await f.fsync();
}

export interface RandomWork {
  steps: number;
  workers: number;
  /** The daemon of the last mount restarts meanwhile. */
  restarts: boolean;
}

export async function randomWork(scene: Scene, o: RandomWork): Promise<void> {
  const { w, mounts } = scene;
  let left = o.steps;
  const work = async (): Promise<void> => {
    while (left-- > 0) await randomStep(scene);
  };

  const restart = async (): Promise<void> => {
    const m = mounts.at(-1);
    if (!o.restarts || m === undefined) return;

    await w.clock.sleep(w.below(RESTART_WITHIN_MS));
    await simRestart(m);
  };
  await Promise.all([restart(), ...Array.from({ length: o.workers }, work)]);
}
