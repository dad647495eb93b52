/**
 * Finds a later copy of a version. When the only copy of an online file goes bad, the file is
 * copied again, and the parts before that still name the bad container.
 *
 * Invariants
 *   - a result has the same crtime, data version and SHA-256 as the wanted version
 *   - the parts after `--at` are read once, and only after some copy has failed
 */
import { PartLines, decoded } from '../catalogue/earlier.js';
import type { InodeLine } from '../catalogue/line.js';
import { currentRecord } from '../catalogue/records.js';
import { replay } from '../catalogue/replay.js';
import type { FileRecord } from '../state/record.js';
import { CONFLICT, hasSameBytes } from '../state/record.js';
import type { Holdings } from './holdings.js';
import type { Recovery } from './recovery.js';

/** Bounds memory. */
const LINES_MAX = 200_000;
/** The name of a record with a generation. */
const RECOPY = /"scoutfs\.hide\.arc\.\d+\.\d+"/;

const keyOf = ({ crtime }: InodeLine, { version, segments }: FileRecord): string =>
  `${crtime} ${version} ${segments[0]?.sha256 ?? ''}`;

export class Recopies {
  private lines: Promise<Map<string, string>> | null = null;

  constructor(private readonly recovery: Recovery, private readonly holdings: Holdings) {}

  /** @returns null unless a later line has these contents within reach */
  async of(inode: InodeLine, wanted: FileRecord):
  Promise<{ line: InodeLine; record: FileRecord } | null> {
    const line = decoded((await (this.lines ??= this.read())).get(keyOf(inode, wanted)) ?? '');
    const record = line && currentRecord(line);
    if (line === null || record === null || record.generation <= wanted.generation ||
      !hasSameBytes(record, wanted)) return null;
    await this.holdings.examine([record]);
    const { reach } = await this.holdings.availability(record);
    return reach === 'reachable' ? { line, record } : null;
  }

  private async read(): Promise<Map<string, string>> {
    const { atMs = Infinity, store, warn } = this.recovery;
    const lines = new Map<string, string>();
    const later = store.parts.filter(({ timeMs }) => timeMs > atMs);
    const parts = replay(store, { order: 'oldestFirst', parts: later, onUnreadable: 'skip', warn });
    for await (const { contents } of parts) {
      for (const { text } of new PartLines(contents).files) {
        const line = RECOPY.test(text) && !text.includes(CONFLICT) ? decoded(text) : null;
        const record = line && currentRecord(line);
        if (line === null || record === null) continue;
        // A slice would keep the text of its whole part in memory.
        lines.set(keyOf(line, record), Buffer.from(text).toString());
        if (lines.size === LINES_MAX) return lines;
      }
    }
    return lines;
  }
}
