/**
 * The catalogue parts on the simulated targets, as `zgrep` shows them, and the faults that have hit
 * them. A fault counts only until its target has the part intact again.
 */
import { gunzipSync } from 'node:zlib';
import type { MemoryTarget } from '../memory_target.js';
import type { Process } from './site.js';

export const SHA256 = /[0-9a-f]{64}/g;

interface SentPart {
  /** Every object that it was sent as. */
  replicas: { target: MemoryTarget; key: string; bytes: Buffer }[];
  /** `TARGET:KEY` of the copies in its ledgers. */
  copies: Set<string>;
  /** It was sent after a part with a higher number, so no chain includes it. */
  isInterim: boolean;
  /** An agent has deleted an intact replica. */
  isExpired: boolean;
}

/** What the keys of all replicas of a part begin with. */
function partOf(key: string): string {
  return key.split('.').slice(0, 2).join('.');
}

function isIntactOn({ replicas }: SentPart, names: readonly string[]): boolean {
  return replicas.some(({ target, key, bytes }) =>
    names.includes(target.name) && target.objects.get(key)?.bytes.equals(bytes) === true);
}

function wasSentTo({ replicas }: SentPart, name: string): boolean {
  return replicas.some(({ target }) => target.name === name);
}

export class StoredParts {
  /** Parts that a target has stored with a flipped bit. */
  miswritten: { target: MemoryTarget; key: string; by: Process; atMs: number }[] = [];
  /** Targets that were sent a part while another one failed or had left the policy. */
  readonly soleWriters = new Set<string>();
  /** The checksums in all parts that were sent. */
  readonly checksums = new Set<string>();
  private faults: { name: string; part: SentPart }[] = [];
  private readonly parts = new Map<string, SentPart>();

  get hasFaults(): boolean {
    return this.faults.length + this.miswritten.length > 0;
  }

  /** @returns `TARGET:KEY` of the copies that a recovery learns from the part */
  add(target: MemoryTarget, key: string, bytes: Buffer, decoded: Buffer): ReadonlySet<string> {
    // Before a replacement can expire.
    this.faults = this.faults.filter(({ name, part }) => !isIntactOn(part, [name]));
    let part = this.parts.get(partOf(key));
    if (part === undefined) {
      const text = String(gunzipSync(decoded));
      part = { replicas: [], isExpired: false,
        isInterim: [...this.parts].some(([id, other]) =>
          id > partOf(key) && wasSentTo(other, target.name)),
        copies: new Set(text.match(/(?<=arc\.copy\.)\w+:c\/[\w.]+/g)) };
      this.parts.set(partOf(key), part);
      for (const checksum of text.match(SHA256) ?? []) this.checksums.add(checksum);
    }
    part.replicas.push({ target, key, bytes });
    return part.isInterim ? new Set() : part.copies;
  }

  noteFault(name: string, key: string): void {
    const part = this.parts.get(partOf(key));
    if (part !== undefined) this.faults.push({ name, part });
  }

  noteExpired(key: string): void {
    const part = this.parts.get(partOf(key));
    if (part !== undefined) part.isExpired = true;
  }

  isIntact(target: MemoryTarget, key: string): boolean {
    return this.parts.get(partOf(key))?.replicas.some((each) => each.target === target &&
      each.key === key && target.objects.get(key)?.bytes.equals(each.bytes)) === true;
  }

  /** Whether a fault has hit a part on one of `hit`, and none of `readable` has it intact. */
  isLost(hit: readonly string[], readable = hit): boolean {
    return this.faults.some(({ name, part }) => hit.includes(name) && !isIntactOn(part, readable) &&
      (!part.isExpired || readable.every((each) => this.isLagging(each))));
  }

  /** One of these targets that has lost a part which another still has. */
  unrepaired(names: readonly string[]): string | undefined {
    return this.faults.find(({ name, part }) => names.includes(name) && !part.isExpired &&
      !isIntactOn(part, [name]) && isIntactOn(part, names))?.name;
  }

  /** Whether an intact part on one of these targets names the copy `TARGET:KEY`. */
  knows(names: readonly string[], copy: string, { withInterim = false } = {}): boolean {
    return [...this.parts.values()].some((part) =>
      (withInterim || !part.isInterim) && part.copies.has(copy) && isIntactOn(part, names));
  }

  /** Whether a target lacks a part that has not expired. */
  isLagging(name: string): boolean {
    return [...this.parts.values()].some((part) => !part.isExpired && !isIntactOn(part, [name]));
  }

  /** Whether `other` was sent a part that `name` was not, and that has not expired. */
  hasMissedPartOf(name: string, other: string): boolean {
    return [...this.parts.values()]
      .some((part) => !part.isExpired && wasSentTo(part, other) && !wasSentTo(part, name));
  }

  /** After a new base has replaced the parts that were lost everywhere. */
  forgetFaults(): void {
    this.faults = [];
    this.miswritten = [];
    this.soleWriters.clear();
  }
}
