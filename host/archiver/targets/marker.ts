/**
 * The marker object, which ties a target to one archive.
 *
 * Invariant: without its marker a target is down, never empty. An unmounted directory or a wrong
 * bucket must not look like lost data, and must not receive copies. `withMarker` therefore reads
 * the marker around every write and listing, and before it reports an object as missing. Only a
 * routine call can use a recent check instead (`marker_cache.ts`).
 *
 * The marker also fixes the target's form. Encryption could not protect what a plain target already
 * holds, and a policy that has lost its `encrypt` must not send plain data to an off-site bucket.
 */
import type { TargetSpec } from '../policy/policy.js';
import type { MarkerCheck } from './marker_cache.js';
import { RoutineCalls } from './marker_cache.js';
import type { Target, Versions } from './target.js';
import { TargetError, collect, failureOf } from './target.js';

export const MARKER_KEY = 'scoutfs-archive.json';
export const README_KEY = 'README.txt';
/** Identifies the README of every release, so it must not change. */
export const README_TITLE =
  'This is an archive of a scoutfs file system, written by "scoutfs archive".';
const MARKER_BYTES_MAX = 4096;
const README_BYTES_MAX = 65_536;

/** A plain target has format 1, and the others format 2. */
export type Form = 'plain' | 'compressed' | 'encrypted';

const FORM_ADVICE: Readonly<Record<Form, string>> = {
  plain: `use a new target with another name and location, unless ${MARKER_KEY} was altered`,
  compressed: `it needs 'compress: gzip' and cannot be encrypted, unless ${MARKER_KEY} was altered`,
  encrypted: 'give it encrypt and identity in the policy',
};

export function formOf(spec: Pick<TargetSpec, 'compress' | 'encrypt'>): Form {
  return spec.encrypt !== undefined ? 'encrypted'
    : spec.compress !== undefined ? 'compressed' : 'plain';
}

/** The id of the archive that owns a target; null if it has no marker. @throws TargetError */
export async function readMarker(target: Target): Promise<string | null> {
  return (await readFields(target))?.archive ?? null;
}

export async function readFields(target: Target): Promise<{ archive: string; form: Form } | null> {
  type Fields = Partial<Record<'format' | 'archive' | 'encrypted', unknown>> | null;
  let marker: Fields = null;
  try {
    marker = JSON.parse((await collect(target.get(MARKER_KEY), MARKER_BYTES_MAX)).toString()) as
      Fields;
  } catch (e) {
    if (failureOf(e) === 'missing') return null;
    if (failureOf(e) === 'cold') {
      await target.thaw(MARKER_KEY);
      throw new TargetError('refused', target.name, `${MARKER_KEY} is in cold storage and is being `
        + "thawed, which takes hours; limit the bucket's transitions to the target's prefix c/");
    }
    if (failureOf(e) !== null) throw e;
  }
  if (typeof marker?.archive !== 'string' || typeof marker.format !== 'number') {
    throw new TargetError('down', target.name,
      `${MARKER_KEY} is corrupt; copy it from another target of this archive`);
  }
  if (marker.format !== 1 && marker.format !== 2) {
    throw new TargetError('refused', target.name,
      `archive format ${marker.format} is not supported; upgrade scoutfs`);
  }
  return { archive: marker.archive,
    form: marker.format === 1 ? 'plain' : marker.encrypted === true ? 'encrypted' : 'compressed' };
}

function foreign(target: Target, owner: string): TargetError {
  return new TargetError('refused', target.name,
    `belongs to another archive (${owner}); give each archive its own directory or prefix`);
}

/**
 * An interrupted claim leaves a README of scoutfs.
 * @returns its text, if there is one @throws TargetError if there is another README
 */
export async function checkReadme(target: Target): Promise<string | null> {
  try {
    const text = String(await collect(target.get(README_KEY), README_BYTES_MAX));
    if (text.startsWith(README_TITLE)) return text;
  } catch (e) {
    if (failureOf(e) === 'missing') return null;
    // That of scoutfs is neither large nor cold.
    if (failureOf(e) !== null && failureOf(e) !== 'cold') throw e;
  }
  throw new TargetError('refused', target.name, `${README_KEY} exists, and the archive would `
    + 'overwrite it; move it away, or give the archive its own directory or prefix');
}

/**
 * Claims a target for an archive. Does nothing if it has this archive's marker already.
 * @returns a warning about the target
 */
export async function writeMarker(target: Target, archiveId: string, readme: string,
  form: Form = 'plain'): Promise<string | null> {
  if (await readMarker(target) !== null) {
    await checkMarker(target, archiveId, form);
    return null;
  }
  await checkReadme(target);
  const marker = `${JSON.stringify(form === 'plain' ? { format: 1, archive: archiveId }
    : { format: 2, archive: archiveId, encrypted: form === 'encrypted' })}\n`;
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
  await checkMarker(target, archiveId, form);
  return warning;
}

/** A health probe. @throws TargetError unless the target is reachable and is this archive's */
export async function checkMarker(target: Target, archiveId: string, form: Form = 'plain'):
Promise<void> {
  const marker = await readFields(target);
  if (marker === null) {
    throw new TargetError('down', target.name,
      `${MARKER_KEY} not found; check that the storage is mounted and the location is correct`);
  }
  if (marker.archive !== archiveId) throw foreign(target, marker.archive);
  if (marker.form !== form) {
    throw new TargetError('refused', target.name,
      `it was created ${marker.form}, which cannot change; ${FORM_ADVICE[marker.form]}`);
  }
}

/** The target as the agent must use it. Successful reads cost no extra request. */
export function withMarker(target: Target, archiveId: string, form: Form = 'plain',
  cached?: MarkerCheck): Target {
  const check = (): Promise<void> => {
    const checking = checkMarker(target, archiveId, form);
    return cached?.record(checking) ?? checking;
  };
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
  const routine = cached && new RoutineCalls(target, cached, check);
  return {
    name: target.name,
    cold: target.cold,
    put: (key, data, options) => (routine && options?.isRoutine === true
      ? routine.put(key, data, options) : write(() => target.put(key, data, options))),
    async *get(...request) {
      try {
        yield* target.get(...request);
      } catch (e) {
        await rethrow(e);
      }
    },
    stat: (key) => target.stat(key).catch(rethrow),
    list: (prefix, after, options) => (routine && options?.isRoutine === true
      ? routine.list(prefix, after) : listing(() => target.list(prefix, after))),
    delete: (key, options) => (routine && options?.isRoutine === true
      ? routine.delete(key) : write(() => target.delete(key))),
    thaw: (key, purpose) => target.thaw(key, purpose).catch(rethrow),
    unfinished: (prefix) => listing(() => target.unfinished(prefix)),
    abort: (upload) => write(() => target.abort(upload)),
    locate: (key) => target.locate(key).catch(rethrow),
    close: () => { target.close(); },
  };
}

/** The versions of a target, with a marker check before each call. Null if it never keeps any. */
export function versionsWithMarker(target: Target, archiveId: string, form: Form): Versions | null {
  const { versions } = target;
  if (versions === undefined) return null;
  return {
    async *list(prefix) {
      await checkMarker(target, archiveId, form);
      yield* versions.list(prefix);
    },
    async erase(key) {
      await checkMarker(target, archiveId, form);
      await versions.erase(key);
    },
  };
}
