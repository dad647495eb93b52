/**
 * The checks of the versions within `keep`: each copy reaches the catalogue, a bad one is replaced,
 * and no target leaves with the last one.
 */
import type { SimNode } from '../sim_cluster.js';
import type { Entry, Version } from './history.js';
import { blockId, dataOf, nameOf, since, writtenBlocks } from './history.js';
import { mayBeUnlocated } from './limits.js';
import type { Site } from './site.js';
import type { SentObject } from './stored.js';
import { containerOf } from './stored.js';
import { SHA256 } from './stored_parts.js';

/** The versions that were archived on a target, and have not expired. */
function keptOn(site: Site, name: string): (Version & { entry: Entry })[] {
  const oldestMs = site.nowMs - site.keepMs;
  return [...site.history.entries.values()].flatMap((entry) => since(entry.versions, oldestMs)
    .filter(({ data }) => data.archivedOn.has(name) && (data.unreferencedMs ?? Infinity) > oldestMs)
    .map((version) => ({ ...version, entry })));
}

/** Limit 2: the other copy can be corrupt. */
function isElsewhere({ stored, survivors }: Site, name: string, id: string): boolean {
  return survivors.some((other) => other !== name &&
    stored.wasSent(other, [id], (o) => o.isConfirmed && o.target.objects.has(o.key)));
}

/** A copy that a fault has hit, although another target has its container intact. */
export function unhealed(site: Site): string | undefined {
  const { history, stored, survivors } = site;
  for (const name of survivors) {
    for (const { entry, data, fromMs } of keptOn(site, name)) {
      const blocks = writtenBlocks(data);
      if (!history.placements(entry, fromMs).every(({ copies }) => copies.includes(name))) continue;
      const [object] = stored.repairable(name, blocks, survivors);
      if (object !== undefined) return `${name}:${object.key} with ${nameOf(entry)} is still bad`;
    }
  }
  return undefined;
}

/** After any `forget`. */
export function checkReleasedFiles(site: Site, name: string, isConfirmed: boolean): void {
  for (const entry of site.history.files) {
    const offline = [...entry.node.blocks]
      .flatMap(([nr, { bytes, state }]) => (state === 'offline' ? blockId(nr, bytes) : []));
    // After `resolve --keep copy`, the model's offline blocks still have the corrupt bytes.
    const needed = offline.filter((id) => dataOf(entry).good.every((each) => each.includes(id)));
    // Limit 1: nothing leads to its copies any more.
    if (isConfirmed && mayBeUnlocated(site, needed)) continue;
    if (needed.every((id) => !site.stored.has(name, [id]) || isElsewhere(site, name, id))) continue;
    site.violate('read', `forgot ${name}, which has the only data of ${nameOf(entry)}`);
  }
}

/** After `forget` without `--confirm`. */
export function checkForgotten(site: Site, name: string): void {
  const { stored } = site;
  // Limit 3: without its line, nothing leads to an earlier version.
  if (site.hasLostParts) return;
  for (const { entry, data, untilMs } of keptOn(site, name)) {
    const blocks = writtenBlocks(data);
    // The present contents of an online file need no copy.
    if (entry.node !== null && dataOf(entry) === data) continue;
    // Limit 1: a ledger was lost before any part had it.
    const isHidden = ({ key }: SentObject): boolean => site.lostLedgers.has(containerOf(key)) &&
      blocks.some((id) => site.uncatalogued.has(id));
    if (!stored.has(name, blocks, (object) => !isHidden(object))) continue;
    site.count('versions checked after forget');
    if (data.good.some((each) => each.every((id) => isElsewhere(site, name, id)))) continue;
    site.violate('retention', `forgot ${name}, which has the only copy of ${nameOf(entry)} as it `
      + `was ${site.nowMs - untilMs} ms ago`);
  }
}

/** Follows each committed record until a catalogue part has its checksums. */
export class Records {
  private uncommitted: { node: SimNode; name: string; value: Buffer }[] = [];
  private committed: { entry: Entry; checksum: string; atMs: number }[] = [];
  /** By the id of its first container: when a batch was stored. A stall can delay its records. */
  private readonly journalledMs = new Map<string, number>();

  constructor(private readonly site: Site) {}

  noteJournal(name: string): void {
    const id = /\.arc\.copied\.\d+\.\d+\.(\d+)\./.exec(name)?.[1];
    if (id === undefined) return;
    this.journalledMs.set(String(BigInt.asUintN(64, BigInt(id))), this.site.nowMs);
  }

  noteSet(node: SimNode, name: string, value: Buffer): void {
    this.uncommitted.push({ node, name, value });
  }

  noteCommit(): void {
    if (this.uncommitted.length === 0) return;
    const { cluster, history, nowMs } = this.site;
    const nodes = cluster.committedNodes();
    this.uncommitted = this.uncommitted.filter(({ node, name, value }) => {
      const isIn = (each?: SimNode): boolean => each?.xattrs.get(name)?.equals(value) === true;
      if (!isIn(nodes.get(node.ino))) return isIn(cluster.nodes.get(node.ino));
      const container = /"segments":\[\[\d+,\d+,"(\d+)"/.exec(String(value))?.[1];
      const atMs = this.journalledMs.get(container ?? '') ?? nowMs;
      for (const checksum of String(value).match(SHA256) ?? []) {
        this.committed.push({ entry: history.of(node), checksum, atMs });
      }
      return false;
    });
  }

  uncatalogued(): string | undefined {
    const { journalLostMs, stored: { parts } } = this.site;
    // Limit 1: the journal was lost before the next part.
    this.committed = this.committed
      .filter(({ checksum, atMs }) => atMs > journalLostMs && !parts.checksums.has(checksum));
    const [first] = this.committed;
    return first && `no part has the copy of ${nameOf(first.entry)} from ${first.atMs} ms`;
  }
}
