/**
 * The marker object, which ties a target to one archive.
 *
 * Invariant: without its marker a target is down, never empty. An unmounted directory or a wrong
 * bucket must not look like lost data, and must not receive copies. `withMarker` therefore reads
 * the marker around every write and listing, and before it reports an object as missing.
 */
import type { Target } from './target.js';
import { TargetError, collect, failureOf } from './target.js';

export const MARKER_KEY = 'scoutfs-archive.json';
export const README_KEY = 'README.txt';
const MARKER_BYTES_MAX = 4096;
const FORMAT = 1;

/** The id of the archive that owns a target; null if it has no marker. @throws TargetError */
export async function readMarker(target: Target): Promise<string | null> {
  let marker: { format?: unknown; archive?: unknown } | null = null;
  try {
    marker = JSON.parse((await collect(target.get(MARKER_KEY), MARKER_BYTES_MAX)).toString()) as
      { format?: unknown; archive?: unknown } | null;
  } catch (e) {
    if (failureOf(e) === 'missing') return null;
    if (failureOf(e) !== null) throw e;
  }
  if (typeof marker?.archive !== 'string' || typeof marker.format !== 'number') {
    throw new TargetError('down', target.name,
      `${MARKER_KEY} is corrupt; copy it from another target of this archive`);
  }
  if (marker.format !== FORMAT) {
    throw new TargetError('refused', target.name,
      `archive format ${marker.format} is not supported; upgrade scoutfs`);
  }
  return marker.archive;
}

function foreign(target: Target, owner: string): TargetError {
  return new TargetError('refused', target.name,
    `belongs to another archive (${owner}); give each archive its own directory or prefix`);
}

/**
 * Claims a target for an archive. Does nothing if it has this archive's marker already.
 * @returns a warning about the target
 */
export async function writeMarker(target: Target, archiveId: string, readme: string):
Promise<string | null> {
  const owner = await readMarker(target);
  if (owner === archiveId) return null;
  if (owner !== null) throw foreign(target, owner);
  const marker = `${JSON.stringify({ format: FORMAT, archive: archiveId })}\n`;
  // A target that cannot take large objects is refused now, not at the first large file.
  const warning = await (target.putAsLarge?.(README_KEY, Buffer.from(readme)) ??
    target.put(README_KEY, [Buffer.from(readme)], { warm: true }).then(() => null));
  const stored = await collect(target.get(README_KEY), 2 * readme.length).catch((e: unknown) => {
    if (failureOf(e) !== null) throw e;
    return null;
  });
  if (stored?.toString() !== readme) {
    throw new TargetError('refused', target.name,
      `${README_KEY} does not read back as it was written; check the server or program`);
  }
  await target.put(MARKER_KEY, [Buffer.from(marker)], { warm: true });
  await checkMarker(target, archiveId);
  return warning;
}

/** A health probe. @throws TargetError unless the target is reachable and is this archive's */
export async function checkMarker(target: Target, archiveId: string): Promise<void> {
  const owner = await readMarker(target);
  if (owner === null) {
    throw new TargetError('down', target.name,
      `${MARKER_KEY} not found; check that the storage is mounted and the location is correct`);
  }
  if (owner !== archiveId) throw foreign(target, owner);
}

/** The target as the agent must use it. Successful reads cost no extra request. */
export function withMarker(target: Target, archiveId: string): Target {
  const check = (): Promise<void> => checkMarker(target, archiveId);
  const rethrow = async (e: unknown): Promise<never> => {
    if (failureOf(e) === 'missing') await check();
    throw e;
  };
  const write = async (action: () => Promise<void>): Promise<void> => {
    await check();
    await action();
    await check();
  };
  async function* listing<T>(entries: () => AsyncIterable<T>): AsyncGenerator<T> {
    await check();
    yield* entries();
    await check();
  }
  return {
    name: target.name,
    cold: target.cold,
    put: (key, data, options) => write(() => target.put(key, data, options)),
    async *get(key, range) {
      try {
        yield* target.get(key, range);
      } catch (e) {
        await rethrow(e);
      }
    },
    stat: (key) => target.stat(key).catch(rethrow),
    list: (prefix, after) => listing(() => target.list(prefix, after)),
    delete: (key) => write(() => target.delete(key)),
    thaw: (key) => target.thaw(key).catch(rethrow),
    unfinished: (prefix) => listing(() => target.unfinished(prefix)),
    abort: (upload) => write(() => target.abort(upload)),
    locate: (key) => target.locate(key).catch(rethrow),
    close: () => { target.close(); },
  };
}
