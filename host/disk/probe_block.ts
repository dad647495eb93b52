/**
 * The liveness probe: how one host asks through a device whether another has it mounted.
 *
 *   small block 15 of either device, which the format does not use
 *  ╒══════════╤═════════╤═══════════════════════════════════════════╤═══════╕
 *  │ magic 24 │ nonce 8 │ questions: rid 8, nonce 4, answered 4 ... │ zeros │
 *  ╘══════════╧═════════╧═══════════════════════════════════════════╧═══════╛
 *
 * A probe without questions is for every mount (broadcast_probe.ts), which replies by zeroing the
 * block. A question is for one mount (mount_probe.ts), which marks it as answered. Mounts of 0.4.0
 * zero both kinds. A tag in a question's nonce gives its scope, which mounts of 0.5.0 ignore.
 *
 * Invariant: a mount writes the block only after it has read a probe there, so an idle volume is
 * not written to.
 */
import { BLOCK_SM_SIZE, SUPER_BLKNO } from '../core/format.js';
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { viewOf } from '../util/bytes.js';
import { newBlock } from './block.js';

export const PROBE_OFFSET = (SUPER_BLKNO - 1) * BLOCK_SM_SIZE;
/** A mount reads the block at least this often. */
export const PROBE_POLL_MS = 1000;
/**
 * Upstream's module ignores probes, but rewrites the super block about every 10 s. Heavy write-back
 * delays that, so the wait covers two rewrites.
 */
export const MODULE_SILENCE_MS = 24_000;
/** Out of step with a mount of 0.4.0, which could otherwise erase every question just before. */
const REPLY_POLL_MS = 870;
const MAGIC = Buffer.from('scoutfs liveness probe 1');
const QUESTIONS_OFFSET = 32;
const QUESTION = { rid: 0, nonce: 8, answered: 12, bytes: 16 };
export const QUESTIONS_MAX = (BLOCK_SM_SIZE - QUESTIONS_OFFSET) / QUESTION.bytes;

/** The upper half of the nonce of a question with the scope `running`. */
const RUNNING_TAG = 0x7275;

/**
 * Which mounts answer a question. A mount is outdated while it has not joined a later leader.
 *
 *   current   not an outdated one, which cannot write and must not block its own replacement
 *   running   also an outdated one, whose host is not off
 */
export type ProbeScope = 'current' | 'running';

export interface Question {
  rid: bigint;
  /** Identifies the asker, so that an old answer does not count. */
  nonce: number;
  isAnswered: boolean;
}

function scopeOf(nonce: number): ProbeScope {
  return nonce >>> 16 === RUNNING_TAG ? 'running' : 'current';
}

/** @param random 32 random bits */
export function questionNonce(scope: ProbeScope, random: number): number {
  if (scope === 'running') return (RUNNING_TAG << 16) | (random & 0xffff);
  return scopeOf(random) === 'current' ? random : ~random >>> 0;
}

/** Of too many questions, the first are dropped. */
export function probeBlock(nonce: bigint, questions: readonly Question[] = []): Uint8Array {
  const block = newBlock('small');
  const view = viewOf(block);
  block.set(MAGIC);
  view.setBigUint64(MAGIC.length, nonce, true);

  let at = QUESTIONS_OFFSET;
  for (const question of questions.slice(-QUESTIONS_MAX)) {
    view.setBigUint64(at + QUESTION.rid, question.rid, true);
    view.setUint32(at + QUESTION.nonce, question.nonce, true);
    view.setUint32(at + QUESTION.answered, Number(question.isAnswered), true);
    at += QUESTION.bytes;
  }
  return block;
}

export function isProbe(block: Uint8Array): boolean {
  return MAGIC.equals(block.subarray(0, MAGIC.length));
}

export function questionsIn(block: Uint8Array): Question[] {
  if (!isProbe(block)) return [];

  const view = viewOf(block);
  const questions: Question[] = [];
  for (let at = QUESTIONS_OFFSET; at < BLOCK_SM_SIZE; at += QUESTION.bytes) {
    const rid = view.getBigUint64(at + QUESTION.rid, true);
    if (rid === 0n) break;
    questions.push({
      rid, nonce: view.getUint32(at + QUESTION.nonce, true),
      isAnswered: view.getUint32(at + QUESTION.answered, true) !== 0,
    });
  }
  return questions;
}

/** The rid under which a mount answers the questions of a scope; null for none. */
type AnsweringRid = (scope: ProbeScope) => bigint | null;

/** What a mount writes after it has read `block`; null for nothing. */
function replyTo(block: Uint8Array, rid: AnsweringRid): Uint8Array | null {
  if (!isProbe(block)) return null;

  const questions = questionsIn(block);
  if (questions.length === 0) return newBlock('small');

  const open = questions.filter((q) => q.rid === rid(scopeOf(q.nonce)) && !q.isAnswered);
  if (open.length === 0) return null;
  for (const question of open) question.isAnswered = true;
  return probeBlock(0n, questions);
}

/**
 * Replies to probes on a mount's device while `mayWrite`.
 * @returns a function that stops it
 */
export function replyToProbes(clock: Clock, dev: Device, mayWrite: () => boolean,
  rid: AnsweringRid = () => null): () => void {
  const block = newBlock('small');
  let isStopped = false;
  const isActive = (): boolean => !isStopped && mayWrite();
  const reply = async (): Promise<void> => {
    await dev.read(PROBE_OFFSET, block);
    const bytes = replyTo(block, rid);
    if (bytes !== null && isActive()) await dev.write(PROBE_OFFSET, bytes);
  };
  const poll = (): void => {
    if (!isActive()) return;
    // The mount's own I/O reports a failed device.
    void reply().catch(() => undefined).then(() => { clock.after(REPLY_POLL_MS, poll); });
  };
  clock.after(REPLY_POLL_MS, poll);
  return () => { isStopped = true; };
}
