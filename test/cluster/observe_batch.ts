/**
 * Validates RECORD_INODES and DESCRIBE_INODES against the model. The transactions of a batch
 * release or stage go to `observe_archive.ts`, like those of the single calls.
 *
 * A record's value starts with the data version that its request expects. A description must match
 * the model in one of the ticks in which the daemon has read the inode.
 */
import type { InodeDescription } from '../../host/api/batch.js';
import { dataContextOf } from '../lib/archive_steps.js';
import { batchesOf } from '../lib/simarchive.js';
import type { SimMount } from '../lib/simmount.js';
import type { Model, ModelInode, ModelMount } from './model.js';
import { restore } from './model_archive.js';
import type { ArchiveChecks } from './observe_archive.js';

/** What the model had while one call ran. `since` is the start of a read of the model. */
type Seen = Map<number, { inode: ModelInode; since: number; states: Set<string> }>;

export function watchRecords(model: Model, m: SimMount, life: ModelMount, checks: ArchiveChecks):
void {
  const { xattrs } = dataContextOf(m);
  const setMany = xattrs.setMany.bind(xattrs);
  xattrs.setMany = (op, lock, stored, changes, keepsCtime) => {
    setMany(op, lock, stored, changes, keepsCtime);
    if (!m.process.alive()) return;

    checks.recorded += 1;
    const inode = model.get(stored.ino);
    for (const change of changes) {
      const [name, value] = [textOf(change.name), textOf(change.value)];
      const what = `record ${value} of inode ${stored.ino}`;
      if (inode === undefined || !value.startsWith(`${inode.version} `)) {
        model.violated(`${life.name}: ${what}, which has data version ${inode?.version}`);
        return;
      }

      const old = inode.xattrs.get(name);
      inode.xattrs.set(name, value);
      model.changed(life, m.client.trans.seq, what, [inode], () => {
        restore(inode.xattrs, name, old);
      });
    }
  };
}

export function watchDescriptions(model: Model, m: SimMount, life: ModelMount,
  checks: ArchiveChecks): void {
  const calls = new Set<Seen>();
  const { xattrs } = dataContextOf(m);
  const copyValues = xattrs.copyValues.bind(xattrs);
  xattrs.copyValues = (lock, ino, out, place) => {
    const isComplete = copyValues(lock, ino, out, place);
    const inode = m.process.alive() ? model.get(ino) : undefined;
    if (inode === undefined) return isComplete;

    model.observed(life, inode);
    const state = stateOf(inode.version, inode.data.length, inode.offline.size, [...inode.xattrs]);
    for (const seen of calls) {
      if (!seen.has(ino)) seen.set(ino, { inode, since: model.beginRead(inode), states: new Set() });
      seen.get(ino)?.states.add(state);
    }
    return isComplete;
  };

  const check = (found: InodeDescription, seen: Seen): void => {
    const { ino, dataVersion, size, offlineBlocks, data } = found;
    const want = seen.get(Number(ino));
    const state = stateOf(dataVersion, size, offlineBlocks,
      found.xattrs.map(({ name, value }) => [textOf(name), textOf(value)]));
    checks.described += 1;
    if (want?.states.has(state) !== true) {
      model.violated(`${life.name}: inode ${ino} is described with ${state} instead of ${
        [...want?.states ?? []].join(' or ')}`);
    } else if (data !== null) {
      seen.delete(Number(ino));
      if (model.endRead(want.inode, want.since, 0, data.length, data)) return;
      model.violated(`${life.name}: inode ${ino} is described with wrong data`);
    }
  };

  const { client } = m;
  const batches = batchesOf(m);
  const describe = batches.describe.bind(batches);
  batches.describe = async (inos, options) => {
    const seen: Seen = new Map();
    calls.add(seen);
    try {
      const all = await describe(inos, options);
      // After a restart, another client has served the call.
      if (!m.process.alive() || m.client !== client) return all;
      for (const { inode } of all) if (inode !== null) check(inode, seen);
      return all;
    } finally {
      calls.delete(seen);
      for (const { inode } of seen.values()) inode.readers -= 1;
    }
  };
}

function textOf(bytes: Uint8Array | null): string {
  return Buffer.from(bytes ?? []).toString();
}

function stateOf(version: number | bigint, size: number | bigint, offlineBlocks: number | bigint,
  xattrs: [string, string][]): string {
  const pairs = xattrs.map((pair) => pair.join('=')).sort().join(' ');
  return `data version ${version}, size ${size}, ${offlineBlocks} offline blocks, xattrs [${pairs}]`;
}
