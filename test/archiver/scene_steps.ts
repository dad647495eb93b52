/** Commands and per-file fault injection for tests on a `Scene`. */
import type { Adopted } from '../../host/archiver/recovery/adopt.js';
import { adoptArchive } from '../../host/archiver/recovery/adopt.js';
import { runAgent } from '../../host/archiver/agent/agent.js';
import type { OnlineVerdict } from '../../host/archiver/stage/conflict.js';
import { verifyOnline } from '../../host/archiver/stage/conflict.js';
import type { Context } from '../../host/archiver/store/context.js';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { containerOfKey, ledgerPath } from '../../host/archiver/state/ledger.js';
import type { ReleaseResult } from '../../host/archiver/reclaim/release.js';
import { releaseFile } from '../../host/archiver/reclaim/release_all.js';
import { Evidence } from '../../host/archiver/reclaim/release_evidence.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { Stop } from '../../host/archiver/stop.js';
import type { Inode } from '../../host/archiver/volume/volume.js';
import type { ErrnoName } from '../../host/observe/errors.js';
import { errnoError } from '../../host/observe/errors.js';
import { memoryScratch } from './catalogue/oracle.js';
import { Scene, bytesOf } from './scene.js';
import type { SimVolume } from './sim_volume.js';
import { simRootOf } from './sim_tree.js';

/** A scene after one run over the file `a`. */
export async function archived(policy: string, size?: number): Promise<Scene> {
  const s = await Scene.start(policy);
  await s.mount.write('a', bytesOf('a', size));
  await s.once();
  return s;
}

/** A process that has to open `path`, and passes each descriptor to `patch`. */
export function patched(s: Scene, path: string, patch: (file: Inode) => void): SimVolume {
  const [volume, { ino }] = [s.mount.volume(), s.mount.find(path)];
  if (volume.batch !== null) volume.batch.refuses = (other) => other === ino;
  const apply = (file: Inode | null): Inode | null => {
    if (file?.ino === ino) patch(file);
    return file;
  };
  const [open, openPath] = [volume.open.bind(volume), volume.openPath.bind(volume)];
  volume.open = (other) => open(other).then(apply);
  volume.openPath = (other) => openPath(other).then(apply);
  return volume;
}

/** A process in which one call fails for `path`, if it is opened while `isActive`. */
export function failing(s: Scene, path: string,
  call: 'stat' | 'read' | 'extents' | 'release' | 'stage' | 'punch' | 'getXattr', errno: ErrnoName,
  isActive = (): boolean => true): SimVolume {
  return patched(s, path, (file) => {
    if (!isActive()) return;
    file[call] = (): Promise<never> => Promise.reject(errnoError(errno, `injected ${errno}`));
  });
}

/** Another process has a write lease. As on a mount, xattr calls work after the first refusal. */
export function leased(s: Scene, path: string): SimVolume {
  return patched(s, path, (file) => {
    const getXattr = file.getXattr.bind(file);
    file.stat = file.getXattr = (): Promise<never> => {
      file.getXattr = getXattr;
      return Promise.reject(errnoError('EAGAIN'));
    };
  });
}

/** Changes a block on the data device, without a new data version. */
export function corruptBlock(s: Scene, path: string, nr = 0): void {
  s.mount.find(path).blocks.set(nr, { bytes: Buffer.alloc(4096, '!'), state: 'online' });
}

export function firstLedger(s: Scene): string {
  return ledgerPath(containerOfKey(s.containers()[0] ?? '') ?? 0n);
}

export function startAgent(s: Scene, volume: SimVolume): void {
  void runAgent(s.effects(volume), new Stop(s.clock));
}

export async function runDays(s: Scene, days: number, volume?: SimVolume): Promise<void> {
  for (let day = 0; day < days; day++) {
    await s.clock.advance(DAY_MS);
    await s.once(volume);
  }
}

export function release(s: Scene, path: string, volume?: SimVolume): Promise<ReleaseResult> {
  return s.with(async (ctx) =>
    releaseFile(ctx, new StageService(ctx), s.mount.find(path).ino, await Evidence.gather(ctx)), volume);
}

export function stage(s: Scene, path: string, volume?: SimVolume): Promise<string | undefined> {
  const { ino } = s.mount.find(path);
  return s.with(async (ctx) => (await new StageService(ctx).stageFiles([ino])).get(ino)?.outcome, volume);
}

export function verifyFile(s: Scene, path: string, volume?: SimVolume): Promise<OnlineVerdict> {
  return s.with((ctx) => verifyOnline(ctx, new StageService(ctx), s.mount.find(path).ino), volume);
}

export function recover<T>(s: Scene, fn: (recovery: Recovery, ctx: Context) => Promise<T>):
Promise<T> {
  return s.with(async (ctx) => {
    await using recovery = await Recovery.open(
      { ...ctx.effects, scratch: memoryScratch, err: () => undefined }, ctx.policy, ctx.archive.id,
      {});
    return await fn(recovery, ctx);
  });
}

export function adopt(s: Scene, allowGaps = false): Promise<Adopted> {
  return recover(s, (recovery, ctx) =>
    adoptArchive(ctx, recovery,
      { root: simRootOf(ctx), allowGaps, onLoss: () => undefined }));
}
