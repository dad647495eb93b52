/**
 * The file data on the simulated targets, as `tar` shows it, and the faults that were injected into
 * it. Data is identified by its bytes, so neither records nor ledgers are needed.
 */
import assert from 'node:assert';
import { gunzipSync } from 'node:zlib';
import type { MemoryTarget } from '../memory_target.js';
import type { Blocks } from './history.js';
import { BLOCK, blockId } from './history.js';
import type { Process } from './site.js';

const FRAME_BYTES = 256 << 10;

export interface Member {
  /** The position of its data in the tar file. */
  at: number;
  length: number;
  blocks: Blocks;
}

/** A container as an agent has sent it. */
export interface SentObject {
  target: MemoryTarget;
  key: string;
  /** As stored. */
  bytes: Buffer;
  /** The same buffer on a plain target. */
  tar: Buffer;
  members: Member[];
  /** An agent has read it back correctly. */
  isConfirmed: boolean;
  /** An agent has deleted it. */
  isDeleted: boolean;
  /** When the first object of its container was sent. */
  createdMs: number;
  /** When a fault removed it. */
  lostMs: number;
}

/** The part of a key that all objects of a container share. */
export function containerOf(key: string): string {
  return key.split('.')[0] as string;
}

/** Likewise for the copies of a catalogue part. */
export function partOf(key: string): string {
  return key.split('.').slice(0, 2).join('.');
}

function tarMembers(bytes: Buffer): Member[] {
  const members: Member[] = [];
  let offset: number | null = null;
  for (let at = 0; at + 512 <= bytes.length && bytes[at] !== 0;) {
    const length = parseInt(bytes.toString('latin1', at + 124, at + 135), 8);
    const data = bytes.subarray(at + 512, at + 512 + length);
    if (bytes.toString('latin1', at + 156, at + 157) === 'x') {
      const json = /\d+ comment=(.*)\n$/.exec(data.toString('latin1'))?.[1];
      offset = json === undefined ? null : (JSON.parse(json) as { offset: number }).offset;
    } else if (offset !== null) {
      const first = offset / BLOCK;
      const blocks = Array.from({ length: Math.ceil(length / BLOCK) }, (_, i) =>
        blockId(first + i, data.subarray(i * BLOCK, (i + 1) * BLOCK))).flat();
      members.push({ at: at + 512, length, blocks });
      offset = null;
    }
    at += 512 + Math.ceil(length / 512) * 512;
  }
  return members;
}

/** Limit 10: all members of an encoded container share its only frame. */
function isIntact({ target, key, bytes, tar }: SentObject, { at, length }: Member): boolean {
  const [start, end] = tar === bytes ? [at, at + length] : [0, bytes.length];
  return target.objects.get(key)?.bytes.subarray(start, end).equals(bytes.subarray(start, end))
    === true;
}

export class StoredData {
  /** by `TARGET:KEY` */
  readonly objects = new Map<string, SentObject>();
  /** Targets on which a fault has removed or corrupted a catalogue part. */
  readonly faultyCatalogues = new Set<string>();
  /** Catalogue parts that a target has stored with a flipped bit. */
  miswritten: { target: MemoryTarget; key: string; by: Process; atMs: number }[] = [];
  /** Targets that were sent a catalogue part while another one failed or had left the policy. */
  readonly soleWriters = new Set<string>();
  /** Targets that have delivered wrong bytes for intact objects. */
  readonly returnsWrongBytes = new Set<string>();
  /** `TARGET BLOCK-ID` of the blocks that a fault has hit, and how. */
  private readonly faults = new Map<string, Set<'missing' | 'corrupt'>>();
  /** As `zgrep` finds them in the parts. */
  readonly cataloguedContainers = new Set<string>();
  /** Catalogue parts that an agent has deleted although they were intact. */
  readonly expiredParts = new Set<string>();
  /** The catalogue parts that each target was sent. */
  private readonly parts = new Map<string, Set<string>>();
  private readonly createdMs = new Map<string, number>();
  /** By block id. */
  private readonly places = new Map<string, { object: SentObject; member: Member }[]>();

  add(target: MemoryTarget, key: string, bytes: Buffer, tar: Buffer, nowMs: number): SentObject {
    assert(tar === bytes || tar.length <= FRAME_BYTES, 'an encoded container has one frame');
    const createdMs = this.createdMs.get(containerOf(key)) ?? nowMs;
    this.createdMs.set(containerOf(key), createdMs);
    const object = { target, key, bytes, tar, members: tarMembers(tar), isConfirmed: false,
      isDeleted: false, lostMs: Infinity, createdMs };
    this.objects.set(`${target.name}:${key}`, object);
    for (const member of object.members) {
      for (const id of member.blocks) {
        this.places.set(id, [...this.places.get(id) ?? [], { object, member }]);
      }
    }
    return object;
  }

  /** Whether every block was sent to a target in an object that `accept` accepts. */
  wasSent(target: string, blocks: Blocks,
    accept: (object: SentObject, member: Member) => boolean = () => true): boolean {
    return blocks.every((id) => this.places.get(id)?.some(({ object, member }) =>
      object.target.name === target && accept(object, member)));
  }

  addPart(target: string, key: string, bytes: Buffer): void {
    const text = this.parts.get(target)?.has(partOf(key)) === true ? '' : String(gunzipSync(bytes));
    for (const [, id = ''] of text.matchAll(/arc\.copy\.\w+:(c\/\d+)/g)) {
      this.cataloguedContainers.add(id);
    }
    this.parts.set(target, (this.parts.get(target) ?? new Set<string>()).add(partOf(key)));
  }

  /** Whether `other` was sent a part that `target` was not, and that has not expired. */
  hasMissedPartOf(target: string, other: string): boolean {
    return [...this.parts.get(other) ?? []]
      .some((part) => this.parts.get(target)?.has(part) !== true && !this.expiredParts.has(part));
  }

  containersWith(id: string): number {
    return new Set(this.places.get(id)?.map(({ object }) => containerOf(object.key))).size;
  }

  /** Whether a target has these blocks now, in confirmed and intact members. */
  has(target: string, blocks: Blocks, accept: (object: SentObject) => boolean = () => true):
  boolean {
    return this.wasSent(target, blocks, (object, member) =>
      accept(object) && object.isConfirmed && isIntact(object, member));
  }

  noteFault(target: string, blocks: Blocks, kind: 'missing' | 'corrupt'): void {
    for (const name of blocks.map((id) => `${target} ${id}`)) {
      this.faults.set(name, (this.faults.get(name) ?? new Set<typeof kind>()).add(kind));
    }
  }

  /** Whether a fault has hit one of these blocks on one of the targets. */
  hasFault(targets: readonly string[], blocks: Blocks, kind?: 'missing' | 'corrupt'): boolean {
    return targets.some((target) => blocks.some((id) => {
      const kinds = this.faults.get(`${target} ${id}`);
      return kinds !== undefined && (kind === undefined || kinds.has(kind));
    }));
  }

  get hasFaults(): boolean {
    return this.faults.size + this.faultyCatalogues.size + this.returnsWrongBytes.size +
      this.miswritten.length > 0;
  }

  /** After `verify` has run and the agents have replaced the bad copies. */
  forgetFaults(): void {
    this.faults.clear();
    this.faultyCatalogues.clear();
    this.returnsWrongBytes.clear();
    this.miswritten = [];
    this.soleWriters.clear();
  }

  /** Removes an object, as a careless administrator or a lifecycle rule does. */
  lose(target: MemoryTarget, key: string, nowMs: number): void {
    target.objects.delete(key);
    if (key.startsWith('n/')) this.faultyCatalogues.add(target.name);
    const object = this.objects.get(`${target.name}:${key}`);
    if (object === undefined) return;
    object.lostMs = nowMs;
    this.noteFault(target.name, object.members.flatMap((member) => member.blocks), 'missing');
  }

  corrupt(object: SentObject, member: Member): void {
    const { target, key, bytes, tar } = object;
    target.corrupt(key, Math.floor(member.at * bytes.length / tar.length));
    // Limit 10.
    const hit = tar === bytes ? [member] : object.members;
    this.noteFault(target.name, hit.flatMap(({ blocks }) => blocks), 'corrupt');
  }
}
