/**
 * Captures item changes for the sync log, as finished entries in a buffer of the host.
 *
 * Invariants
 *   - `itemSetDirty` is the only way to dirty an item, and it calls `captureItem`
 *   - the buffer has every change since `captureStart`, or capture has stopped. It stops at a full
 *     buffer, and at any zone that is not known to be safe to replay.
 *
 * Spec: sync-log.md 4.
 */
import { keyCopy, keyZone } from './key';

// Why capture has stopped; the same as in host/mount/sync_log/capture.ts.
// @ts-ignore: decorator
@inline const STOPPED: i32 = -1;
// @ts-ignore: decorator
@inline const FULL: i32 = -2;

// @ts-ignore: decorator
@inline const KIND_ITEM: u32 = 1;
// @ts-ignore: decorator
@inline const KIND_TOMBSTONE: u32 = 2;
// @ts-ignore: decorator
@inline const KIND_FORGET: u32 = 3;

// @ts-ignore: decorator
@inline const INODE_INDEX_ZONE: u8 = 4;
// @ts-ignore: decorator
@inline const ORPHAN_ZONE: u8 = 8;
// @ts-ignore: decorator
@inline const FS_ZONE: u8 = 16;

let buffer: usize = 0;
let capacity: i32 = 0;
let used: i32 = STOPPED;

/** Starts with an empty buffer. */
export function captureStart(at: usize, lenBytes: i32): void {
  buffer = at;
  capacity = lenBytes;
  used = 0;
}

/** @returns the bytes in the buffer, STOPPED or FULL */
export function captureUsed(): i32 {
  return used;
}

// @ts-ignore: decorator
@inline
export function isCapturing(): bool {
  return used >= 0;
}

/** Appends an entry up to its key. @returns the address after the key; 0 if capture has stopped */
function append(kind: u32, key: usize, payloadBytes: i32): usize {
  const zone = keyZone(key);
  const bytes = 8 + ((payloadBytes + 7) & ~7);
  if (zone != FS_ZONE && zone != INODE_INDEX_ZONE && zone != ORPHAN_ZONE) used = STOPPED;
  else if (used + bytes > capacity) used = FULL;
  if (used < 0) return 0;
  const entry = buffer + <usize>used;
  used += bytes;
  store<u64>(entry + <usize>bytes - 8, 0);
  store<u32>(entry, kind);
  store<u32>(entry, payloadBytes, 4);
  keyCopy(entry + 8, key);
  // The key's padding.
  store<u64>(entry, load<u64>(entry, 32) & 0xffffff, 32);
  return entry + 40;
}

/** Only while `isCapturing`. A tombstone has no value. */
export function captureItem(key: usize, seq: u64, isTombstone: bool, val: usize, len: i32): void {
  const rest = append(isTombstone ? KIND_TOMBSTONE : KIND_ITEM, key, 40 + len);
  if (rest == 0) return;
  store<u64>(rest, seq);
  memory.copy(rest + 8, val, <usize>len);
}

/** A dirty item that is in no tree has been removed. Only while `isCapturing`. */
export function captureForget(key: usize): void {
  append(KIND_FORGET, key, 32);
}
