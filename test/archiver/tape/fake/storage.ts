/**
 * Keeps the state and the trace of a fake library: in files that processes share, or in memory.
 *
 * Invariant: library.json is replaced atomically, under an flock on the directory, so a process
 * can be killed at any moment.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { lazyBindings, restarting } from '../../../../host/env/ffi.js';
import type { FakeState, TraceEntry } from './state.js';

const LOCK_EX = 2;
const flock = lazyBindings((ffi) => restarting(ffi, ffi.func('int flock(int fd, int operation)')));

interface Memory {
  state: FakeState;
  trace: TraceEntry[];
  /** Of the cartridges (medium.ts). */
  indexes: Map<string, number[]>;
}

const memories = new Map<string, Memory>();
export const memoryOf = (dir: string): Memory | undefined => memories.get(dir);
const statePath = (dir: string): string => join(dir, 'library.json');
const tracePath = (dir: string): string => join(dir, 'trace.jsonl');

export function createLibrary(dir: string, state: FakeState, inMemory: boolean): void {
  fs.mkdirSync(dir, { recursive: true });
  memories.delete(dir);
  if (inMemory) memories.set(dir, { state, trace: [], indexes: new Map() });
  else fs.writeFileSync(statePath(dir), JSON.stringify(state));
}

/** @returns a copy */
export function readState(dir: string): FakeState {
  return structuredClone(memoryOf(dir)?.state) ??
    JSON.parse(fs.readFileSync(statePath(dir), 'utf8')) as FakeState;
}

/** Keeps the changes even if `change` throws. Calls must not nest. */
export function changeState<T>(dir: string, change: (state: FakeState) => T): T {
  const memory = memoryOf(dir);
  if (memory !== undefined) return change(memory.state);
  const lock = fs.openSync(dir, 'r');
  try {
    if (flock()?.(lock, LOCK_EX) !== 0) throw new Error(`cannot lock ${dir}`);
    const before = fs.readFileSync(statePath(dir), 'utf8');
    const state = JSON.parse(before) as FakeState;
    try {
      return change(state);
    } finally {
      const after = JSON.stringify(state);
      if (after !== before) {
        fs.writeFileSync(`${statePath(dir)}.new`, after);
        fs.renameSync(`${statePath(dir)}.new`, statePath(dir));
      }
    }
  } finally {
    fs.closeSync(lock);
  }
}

export function appendTrace(dir: string, entry: TraceEntry): void {
  const memory = memoryOf(dir);
  if (memory === undefined) fs.appendFileSync(tracePath(dir), `${JSON.stringify(entry)}\n`);
  else memory.trace.push(entry);
}

export function clearTrace(dir: string): void {
  memoryOf(dir)?.trace.splice(0);
  fs.rmSync(tracePath(dir), { force: true });
}

/** Consecutive reads or writes of a drive become one entry. */
export function readTrace(dir: string): TraceEntry[] {
  const entries = memoryOf(dir)?.trace ??
    fs.readFileSync(tracePath(dir), { encoding: 'utf8', flag: 'a+' }).split('\n').slice(0, -1)
      .map((line) => JSON.parse(line) as TraceEntry);
  const merged: TraceEntry[] = [];
  for (const entry of entries) {
    const last = merged.findLast(({ drive }) => drive === entry.drive);
    if (last?.kind === entry.kind && ['read', 'write'].includes(last.kind)) last.seconds += entry.seconds;
    else merged.push({ ...entry });
  }
  return merged;
}
