/**
 * The file data on the simulated targets, as `tar` shows it, and the faults that were injected into
 * it. Data is identified by its bytes, so neither records nor ledgers are needed.
 */
import assert from 'node:assert';
import type { MemoryTarget } from '../memory_target.js';
import type { Blocks } from './history.js';
import { BLOCK, blockId } from './history.js';
import { StoredParts } from './stored_parts.js';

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
  /** Until then reads of it fail, although its target answers. */
  unreadableUntilMs: number;
  /** When a verification of it has failed. */
  failedMs: number;
}

interface ObjectFault {
  object: SentObject;
  kind: 'missing' | 'corrupt';
}

/** The part of a key that all objects of a container share. */
export function containerOf(key: string): string {
  return key.split('.')[0] as string;
}

export function nameOfObject({ target, key }: SentObject): string {
  return `${target.name}:${key}`;
}

export function isWhole({ target, key, bytes }: SentObject): boolean {
  return target.objects.get(key)?.bytes.equals(bytes) === true;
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

/** Limit 9: all members of an encoded container share its only frame. */
function isIntact({ target, key, bytes, tar }: SentObject, { at, length }: Member): boolean {
  const [start, end] = tar === bytes ? [at, at + length] : [0, bytes.length];
  return target.objects.get(key)?.bytes.subarray(start, end).equals(bytes.subarray(start, end))
    === true;
}

export class StoredData {
  /** by `TARGET:KEY` */
  readonly objects = new Map<string, SentObject>();
  readonly parts = new StoredParts();
  /** Until when each target has delivered wrong bytes for intact objects. */
  readonly wrongBytesUntilMs = new Map<string, number>();
  /** By block id: the faults that the agents have not repaired yet. */
  private readonly faults = new Map<string, ObjectFault[]>();
  private readonly createdMs = new Map<string, number>();
  /** By block id. */
  private readonly places = new Map<string, { object: SentObject; member: Member }[]>();

  add(target: MemoryTarget, key: string, bytes: Buffer, tar: Buffer, nowMs: number): SentObject {
    assert(tar === bytes || tar.length <= FRAME_BYTES, 'an encoded container has one frame');
    const createdMs = this.createdMs.get(containerOf(key)) ?? nowMs;
    this.createdMs.set(containerOf(key), createdMs);
    const object = { target, key, bytes, tar, members: tarMembers(tar), isConfirmed: false,
      isDeleted: false, lostMs: Infinity, createdMs, unreadableUntilMs: 0, failedMs: Infinity };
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

  /** A fault ends once the target has a replacement, and a part that names it. */
  addPart(target: MemoryTarget, key: string, bytes: Buffer, decoded: Buffer): void {
    const copies = this.parts.add(target, key, bytes, decoded);
    for (const [id, faults] of target.corruptPuts || target.unmounted ? [] : this.faults) {
      const sent = this.places.get(id)?.map(({ object }) => object) ?? [];
      this.faults.set(id, faults.filter(({ object }) => object.target !== target ||
        !this.alternatives(object, id, [target.name]).some((other) =>
          copies.has(nameOfObject(other)) && sent.indexOf(other) > sent.indexOf(object))));
    }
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

  /** Whether one of these blocks has an unrepaired fault on one of the targets. */
  hasFault(targets: readonly string[], blocks: Blocks, kind?: ObjectFault['kind']): boolean {
    return blocks.some((id) => this.hit(targets, id, kind).length > 0);
  }

  /** The same, and `readable` has no other copy of that container which `isKnown` accepts. */
  isLost(targets: readonly string[], blocks: Blocks, readable: readonly string[],
    kind?: ObjectFault['kind'],
    isKnown = (o: SentObject): boolean => this.parts.knows(readable, nameOfObject(o))): boolean {
    return blocks.some((id) => this.hit(targets, id, kind)
      .some((object) => !this.alternatives(object, id, readable).some(isKnown)));
  }

  /** The objects with which a target has lost blocks that a whole object on `sources` still has. */
  repairable(target: string, blocks: Blocks, sources: readonly string[]): SentObject[] {
    return blocks.filter((id) => !this.has(target, [id])).flatMap((id) =>
      this.hit([target], id).filter((object) => this.alternatives(object, id, sources)
        .some((other) => isWhole(other) && this.parts.knows(sources, nameOfObject(other)))));
  }

  get hasFaults(): boolean {
    return this.faults.size + this.wrongBytesUntilMs.size > 0 || this.parts.hasFaults;
  }

  /** After the agents have replaced the bad copies, and the lost files were deleted. */
  forgetFaults(): void {
    this.faults.clear();
    this.wrongBytesUntilMs.clear();
    this.parts.forgetFaults();
  }

  /** Removes an object, as a careless administrator or a lifecycle rule does. */
  lose(target: MemoryTarget, key: string, nowMs: number): void {
    target.objects.delete(key);
    this.parts.noteFault(target.name, key);
    const object = this.objects.get(`${target.name}:${key}`);
    if (object === undefined) return;
    object.lostMs = nowMs;
    this.noteFault({ object, kind: 'missing' }, object.members);
  }

  /** @param offset within the member, so that any of its pieces can be hit */
  corrupt(object: SentObject, member: Member, offset = 0): void {
    const { target, key, bytes, tar } = object;
    target.corrupt(key, Math.floor((member.at + offset) * bytes.length / tar.length));
    // Limit 9.
    this.noteFault({ object, kind: 'corrupt' }, tar === bytes ? [member] : object.members);
  }

  private noteFault(fault: ObjectFault, members: readonly Member[]): void {
    for (const id of members.flatMap(({ blocks }) => blocks)) {
      this.faults.set(id, [...this.faults.get(id) ?? [], fault]);
    }
  }

  private hit(targets: readonly string[], id: string, only?: ObjectFault['kind']): SentObject[] {
    return (this.faults.get(id) ?? []).flatMap(({ object, kind }) =>
      (targets.includes(object.target.name) && kind === (only ?? kind) ? object : []));
  }

  /** The other objects of the same container that have a block intact. */
  private alternatives(of: SentObject, id: string, targets: readonly string[]): SentObject[] {
    return (this.places.get(id) ?? []).filter(({ object, member }) => object !== of &&
      targets.includes(object.target.name) && containerOf(object.key) === containerOf(of.key) &&
      object.isConfirmed && isIntact(object, member)).map(({ object }) => object);
  }
}
