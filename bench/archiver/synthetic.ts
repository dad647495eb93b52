/**
 * Shared by the benchmarks that write a catalogue without a volume. They use the product's encoders
 * and its indexer, on a folder target named `near`.
 */
import { updateIndex } from '../../host/archiver/catalogue/index/indexer.js';
import type { InodeLine } from '../../host/archiver/catalogue/line.js';
import { encodeLine } from '../../host/archiver/catalogue/line.js';
import type { PartStore } from '../../host/archiver/catalogue/part_store.js';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { Stop } from '../../host/archiver/stop.js';
import { openTarget } from '../../host/archiver/targets/open.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { realClock as clock } from '../../host/env/clock.js';
import { realRandom as random } from '../../host/env/random.js';
import type { Scratch } from '../../host/env/scratch.js';
import { makeLog } from '../../host/observe/log.js';

export const [FILE, DIR] = [0o100644, 0o40755];

/** @param dir 0 for the root */
export function lineOf(ino: number, mode: number, dir: number, name: string,
  more: Partial<InodeLine> = {}): string {
  const time = 1_700_000_000_000_000_000n + BigInt(ino) * 1_234_567n;
  return encodeLine({
    ino, mode, uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0, size: 0n, rdev: 0n,
    atime: time, mtime: time, ctime: time, crtime: time, version: 0n, dataSeq: 0n, project: 0n,
    retention: false, xattrs: [], target: Buffer.alloc(0), holes: [],
    links: dir === 0 ? [] : [{ dir, name: Buffer.from(name) }], ...more,
  });
}

export function openFolder(folder: string, scratch: Scratch): Promise<Recovery> {
  const policy = `targets: {near: {folder: ${JSON.stringify(folder)}}}\nrules: [{copies: [near]}]`;
  return Recovery.open({ clock, random, scratch, err: console.error,
    openTarget: (spec) => openTarget(spec, { clock, random, io: realTargetIo }),
  }, parsePolicy(Buffer.from(policy), 'policy'), null);
}

/** Runs one update of the index, as an agent would. */
export async function indexParts(store: PartStore, scratch: Scratch): Promise<void> {
  const nowMs = Date.now();
  const outcome = await updateIndex({
    random, stop: new Stop(clock), now: () => nowMs, checkOwner: () => Promise.resolve(),
    log: makeLog('warn', (_, text) => { console.error(text); }),
    catalogue: { list: () => Promise.resolve(store), fullTargets: () => Promise.resolve([]) },
  }, scratch, false, { ageMs: 0 });
  if (outcome === 'failed') throw new Error('the index could not be written');
}
