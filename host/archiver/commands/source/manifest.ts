/**
 * Compares the entries of a manifest with the archive.
 *
 * Invariants
 *   - every entry is reported once
 *   - `same` is reported only by `evidence.ts`, after the SHA-256 has matched (`digests.ts`)
 */
import { mapAhead } from '../../../util/async.js';
import type { Context } from '../../store/context.js';
import type { Digest, FileDigests } from './digests.js';
import { confirmPages } from './evidence.js';
import type { SourceEntry } from './outcome.js';
import { changed } from './outcome.js';

const PAGES_AHEAD = 2;
const OTHER_SHA256 = changed('it has another SHA-256');

/** A line of the manifest with its inode, or with the reason why it has none. */
export type ManifestStep = { path: Buffer; ino: bigint; sha256: string } | SourceEntry;

async function comparePage(files: FileDigests, steps: readonly ManifestStep[]):
Promise<SourceEntry[]> {
  const digests = await files.of(steps.filter((step) => 'sha256' in step));
  return steps.map((step) => {
    if (!('sha256' in step)) return step;
    const { sha256, ...result } = digests.get(step.ino) as Digest;
    const differs = result.outcome === 'same' && sha256 !== step.sha256;
    return { path: step.path, ino: step.ino, ...differs ? OTHER_SHA256 : result };
  });
}

/** As `confirmPages`. */
export function compareManifest(ctx: Context, files: FileDigests,
  pages: AsyncIterable<ManifestStep[]> | Iterable<ManifestStep[]>,
  report: (entry: SourceEntry) => void, pace?: () => Promise<void>): Promise<string | null> {
  const compared = mapAhead(pages, PAGES_AHEAD, (steps) => comparePage(files, steps));
  return confirmPages(ctx, compared, report, pace);
}
