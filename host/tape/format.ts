/**
 * The format of a cartridge (docs/reference/tape-format.md).
 *
 *   file 0         1        2      3         4        5      6
 *   │ volume label │ header │ data │ trailer │ header │ data │ trailer │ ...
 *
 * Invariants
 *   - the file number alone decides what a file is, so data can never be taken for a label
 *   - every label names its cartridge and its own file number, so one label proves a position
 *   - a record counts only with its trailer
 */
import { isKey } from '../archiver.js';
import { Failure } from './errors.js';

export const RECORD_FILES = 3;
const FORMAT = 1;
const LABEL_BYTES = 1024;
const MAGIC = 'scoutfs-tape';

export interface VolumeLabel {
  type: 'volume';
  /** Random, and new whenever the cartridge is labelled. */
  cartridge: string;
  file: number;
  name: string;
  pool: string;
}

export interface Contents {
  /** Null for a journal. */
  key: string | null;
  size: number;
  sha256: string;
}

export interface RecordLabel extends Contents {
  type: 'header' | 'trailer';
  cartridge: string;
  file: number;
  /** Orders the records of all cartridges. A copy by `reclaim` keeps that of its original. */
  sequence: number;
}

export type Label = VolumeLabel | RecordLabel;

/** What `scan` cannot learn from the objects on the cartridges at hand. */
export interface Journal {
  cartridges: { name: string; id: string | null; isFull: boolean }[];
  /** Each deletes the versions of its key up to its sequence number. */
  deleted: { key: string; sequence: number }[];
}

export function roleOf(file: number): Label['type'] | 'data' {
  return file === 0 ? 'volume' : (['trailer', 'header', 'data'] as const)[file % 3] ?? 'data';
}

/** Names of cartridges, pools and targets are safe in paths and terminals. */
export function isName(name: unknown): name is string {
  return typeof name === 'string' && /^\w[\w-]{0,31}$/.test(name);
}

/** Everything but containers is small and read often, so a copy stays on disk. */
export function isCached(key: string): boolean {
  return !key.startsWith('c/');
}

export function encodeLabel(label: Label): Buffer {
  return Buffer.from(`${JSON.stringify({ [MAGIC]: FORMAT, ...label }).padEnd(LABEL_BYTES - 1)}\n`);
}

function parseObject(bytes: Uint8Array): Record<string, unknown> {
  try {
    return Object(JSON.parse(Buffer.from(bytes).toString())) as Record<string, unknown>;
  } catch {
    return {};
  }
}

const isCount = (n: unknown): n is number => Number.isSafeInteger(n) && (n as number) >= 0;
const isHex = (text: unknown, digits: number): text is string =>
  typeof text === 'string' && text.length === digits && /^[0-9a-f]+$/.test(text);
const isKeyText = (key: unknown): key is string => typeof key === 'string' && isKey(key);

/** Null if the block is not a label. @throws refused for a later format */
export function decodeLabel(block: Uint8Array): Label | null {
  if (block.length !== LABEL_BYTES) return null;
  const { [MAGIC]: format, type, cartridge, file, name, pool, key, size, sha256, sequence } =
    parseObject(block);
  if (isCount(format) && format > FORMAT && type === 'volume') {
    throw new Failure('refused', `tape format ${format} is not supported; upgrade scoutfs`);
  }
  if (format !== FORMAT || !isHex(cartridge, 32) || !isCount(file)) return null;
  if (type !== roleOf(file)) return null;
  if (type === 'volume') {
    return isName(name) && isName(pool) ? { type, cartridge, file, name, pool } : null;
  }
  return (type === 'header' || type === 'trailer') && (key === null || isKeyText(key)) &&
    isCount(size) && isHex(sha256, 64) && isCount(sequence)
    ? { type, cartridge, file, key, size, sha256, sequence } : null;
}

/** Leaves out what is malformed. */
export function decodeJournal(bytes: Uint8Array): Journal {
  const { cartridges, deleted } = parseObject(bytes);
  const items = (list: unknown): Record<string, unknown>[] =>
    Array.isArray(list) ? list.map((item) => Object(item) as Record<string, unknown>) : [];
  return {
    cartridges: items(cartridges).flatMap(({ name, id, isFull }) =>
      isName(name) ? [{ name, id: isHex(id, 32) ? id : null, isFull: isFull === true }] : []),
    deleted: items(deleted).flatMap(({ key, sequence }) =>
      isKeyText(key) && isCount(sequence) ? [{ key, sequence }] : []),
  };
}
