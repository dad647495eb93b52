/**
 * Quota enforcement for inode creation and data writes.
 *
 * Rules are exact: the whole set is read under QUOTA R and dropped when that lock can no longer be
 * read. Totals are approximate: they are read without locks, so that creates on different mounts do
 * not wait for each other, and results are cached for five seconds.
 *
 *   unknown --read under QUOTA R, in one tick--> empty | rules
 *   empty | rules --lock lost, rules changed--> unknown, and all results discarded
 *
 * Upstream has one more state, "being read", because its reader sleeps. Here a reader
 * that has to wait for items starts over, and publishes in the tick in which it has
 * found everything cached under the lock; so no stale set can be published and a
 * change of rules on this mount only has to call `drop` in its own tick.
 *
 * With a set that is known to be empty a check is one comparison. Volumes of version 1
 * have no rules. Source: quota.md 2 to 4.
 */
import {
  FORMAT_VERSION_FEAT_QUOTA, QUOTA_RULE_TYPE, QUOTA_ZONE, QuotaRuleVal, SQ_NS_GID, SQ_OP_DATA,
} from '../core/format.js';
import type { Items, LockPtr, WideKey } from '../core/items.js';
import { ABSENT } from '../core/items.js';
import type { Clock } from '../env/clock.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import { ScoutfsError, errnoError } from '../observe/errors.js';
import { U64_MAX } from '../util/bytes.js';
import type { InodeRec } from './inode_item.js';
import {
  compareRules, isOver, ruleKey, ruleMatches, ruleState, totalName,
} from './quota_rule.js';
import type { QuotaAttrs } from './quota_rule.js';

/** Lifetime of a cached result. */
const RESULT_AGE_MAX_MS = 5000;
/** Cached results; there is one per combination of attributes in use. */
const RESULTS_MAX = 10_000;
/** Far above any real rule set. */
export const RULES_MAX = 100_000;
const FIRST: WideKey = {
  zone: QUOTA_ZONE, first: 0n, type: QUOTA_RULE_TYPE, second: 0n, third: 0n, fourth: 0,
};
const LAST: WideKey = { ...FIRST, second: U64_MAX, third: U64_MAX, fourth: 255 };

/** Sums of xattrs, weakly consistent; implemented by `host/mount/totl.ts`. */
export interface TotalSource {
  read(name: readonly [bigint, bigint, bigint]):
  Promise<{ total: bigint; count: bigint } | null>;
}

/** What checks need of the file system. */
interface QuotaContext {
  readonly items: Items;
  readonly clock: Clock;
  readonly formatVersion: number;
  readonly isUnrestricted: boolean;
}

/** A rule's place in the order of storage: its hash, and its number among equal hashes. */
export type RulePos = readonly [hash: bigint, collision: bigint];

interface StoredRule {
  key: WideKey;
  rule: QuotaRuleVal;
}

interface Result {
  over: boolean;
  atMs: number;
}

export class Quotas {
  readonly stats = { ruleReads: 0, totalReads: 0 };
  /** In descending order; null if not loaded. */
  private rules: readonly QuotaRuleVal[] | null = null;
  private empty = false;
  private readonly results = new Map<string, Result>();
  private readonly pending = new Map<string, Promise<void>>();
  private generation = 0;

  constructor(private readonly cx: QuotaContext, private readonly totals: TotalSource) {
    this.drop();
  }

  /** Invalidates the rules: the lock is being released, or this mount changed them in this tick. */
  drop(): void {
    this.rules = null;
    this.empty = this.cx.formatVersion < FORMAT_VERSION_FEAT_QUOTA;
    this.dropResults();
  }

  /** Discards cached results but keeps the rules. */
  dropResults(): void {
    this.results.clear();
    this.pending.clear();
    this.generation += 1;
  }

  /**
   * Whether `inode`, which is being created or written to, is within its quota. Call it in the read
   * phase, under the I() locks. `quotaOp`: SQ_OP_INODE or SQ_OP_DATA. @throws Wait, EDQUOT, EIO
   */
  check(op: Op, quotaOp: number, inode: InodeRec): void {
    if (this.isExceeded(op, quotaOp, inode)) throw errnoError('EDQUOT');
  }

  /**
   * Whether mmap writeback may allocate blocks. A lock that is being revoked waits for its
   * writeback, so that does not wait for the QUOTA lock in turn. @throws Wait, EIO
   */
  allowsWriteback(op: Op, inode: InodeRec): boolean {
    if (op.duringDrain === true && this.rules === null) return true;
    return !this.isExceeded(op, SQ_OP_DATA, inode);
  }

  /**
   * The rule number `index` among those that match a user, any of their groups and a project, with
   * the total that it compares. @returns null after the last one @throws Wait, EIO
   */
  applying(op: Op, who: Omit<QuotaAttrs, 'gid'>, gids: readonly bigint[], index: number):
  Promise<{ rule: QuotaRuleVal; total: bigint; count: bigint }> | null {
    const groups = new Set(gids);
    let found = 0;
    for (const rule of this.rules ?? this.readRules(op)) {
      const selected = rule.nameVal.find((value, i) =>
        rule.nameSource[i] === SQ_NS_GID && rule.nameFlags[i] !== 0 && groups.has(value));
      const attrs = { ...who, gid: selected ?? gids[0] ?? 0n };
      if (!ruleMatches(rule, rule.op, attrs) || found++ < index) continue;
      return this.totals.read(totalName(rule, attrs))
        .then((sum) => ({ rule, total: sum?.total ?? 0n, count: sum?.count ?? 0n }));
    }
    return null;
  }

  /** `check` without the error. @throws Wait, EIO */
  isExceeded(op: Op, quotaOp: number, inode: InodeRec): boolean {
    if (this.empty || this.cx.isUnrestricted) return false;
    const { projHi, projLo, uid, gid } = inode;
    const name = `${quotaOp} ${projHi} ${projLo} ${uid} ${gid}`;
    const known = this.results.get(name);
    if (known !== undefined && this.age(known) < RESULT_AGE_MAX_MS) return known.over;
    const rules = this.rules ?? this.readRules(op);
    if (rules.length === 0) return false;
    const attrs = {
      proj: (BigInt(projHi) << 32n) | BigInt(projLo), uid: BigInt(uid), gid: BigInt(gid),
    };
    const rule = rules.find((r) => ruleMatches(r, quotaOp, attrs));
    if (rule !== undefined) throw new Wait(this.fetchTotal(name, rule, attrs));
    this.keep(name, false);
    return false;
  }

  private age(r: Result): number {
    return this.cx.clock.monotonicMs() - r.atMs;
  }

  private keep(name: string, over: boolean): void {
    this.results.delete(name);
    const [oldest] = this.results.keys();
    if (this.results.size >= RESULTS_MAX && oldest !== undefined) this.results.delete(oldest);
    this.results.set(name, { over, atMs: this.cx.clock.monotonicMs() });
  }

  /** Reads the total and caches the result, unless the rules were invalidated meanwhile. */
  private fetchTotal(name: string, rule: QuotaRuleVal, attrs: QuotaAttrs): Promise<void> {
    const running = this.pending.get(name);
    if (running !== undefined) return running;
    const { generation } = this;
    this.stats.totalReads += 1;
    const p = this.totals.read(totalName(rule, attrs)).then((total) => {
      if (this.generation === generation) this.keep(name, isOver(rule, total));
    }).finally(() => { if (this.pending.get(name) === p) this.pending.delete(name); });
    this.pending.set(name, p);
    return p;
  }

  /** @throws Wait, EIO for a corrupt rule */
  private readRules(op: Op): readonly QuotaRuleVal[] {
    const { rules: stored, next } = this.stored(op.lockQuota(), FIRST, RULES_MAX);
    if (next !== null) throw errnoError('ENOMEM', 'too many quota rules');
    const rules = stored.filter(({ key, rule }) => {
      const state = ruleState(rule);
      if (state === 'invalid') throw corrupt(key, 'is not valid');
      return state === 'valid';
    }).map(({ rule }) => rule).sort((a, b) => compareRules(b, a));
    this.stats.ruleReads += 1;
    this.rules = rules;
    this.empty = rules.length === 0;
    return rules;
  }

  /** At most `max` rules as they are stored, from a key on; `next`: there may be more. */
  private stored(lock: LockPtr, from: WideKey, max: number, last = LAST):
  { rules: StoredRule[]; next: WideKey | null } {
    const { items } = this.cx;
    const rules: StoredRule[] = [];
    let at: WideKey | null = from;
    while (at !== null && rules.length < max) {
      const len = items.nextWide(lock, at, last);
      if (len === ABSENT) return { rules, next: null };
      const key = items.found.wide();
      if (len !== QuotaRuleVal.size) throw corrupt(key, `has ${len} bytes`);
      rules.push({ key, rule: QuotaRuleVal.read(items.val, 0) });
      at = after(key);
    }
    return { rules, next: at };
  }

  /**
   * Rules in storage order, starting at (hash, collision), and the position to continue from.
   * @throws Wait, EIO
   */
  list(op: Op, [hash, collision]: RulePos, max: number): { rules: QuotaRuleVal[]; next: RulePos } {
    const from = { ...FIRST, second: hash, third: collision };
    const { rules } = this.stored(op.lockQuota(), from, max);
    const end = rules.at(-1);
    const next = end === undefined ? null : after(end.key) ?? LAST;
    return {
      rules: rules.map(({ rule }) => rule),
      next: next === null ? [hash, collision] : [next.second, next.third],
    };
  }

  /** Adds or removes a rule. @throws Wait, EEXIST, ENOENT, ENOSPC, EIO */
  change(op: Op, rule: QuotaRuleVal, add: boolean): void {
    const { items } = this.cx;
    const value = new Uint8Array(QuotaRuleVal.size);
    QuotaRuleVal.write(new DataView(value.buffer), 0, rule);
    const lock = op.lockQuota(MODE_WRITE);
    const key = ruleKey(value);
    // the collision number distinguishes rules with the same hash
    const { rules } = this.stored(lock, key, RULES_MAX, { ...key, third: U64_MAX, fourth: 255 });
    const same = rules.find((r) => compareRules(r.rule, rule) === 0);
    if (add && same !== undefined) throw errnoError('EEXIST');
    if (!add && same === undefined) throw errnoError('ENOENT');
    op.hold(true);
    if (same !== undefined) {
      items.deleteWide(lock, same.key);
    } else {
      const third = (rules.at(-1)?.key.third ?? -1n) + 1n;
      items.valBytes.set(value);
      items.createWide(lock, { ...key, third }, value.length);
    }
    this.drop();
  }
}

/** The next key: the collision number counts up, and carries into the hash. */
function after(key: WideKey): WideKey | null {
  if (key.third < U64_MAX) return { ...FIRST, second: key.second, third: key.third + 1n };
  return key.second < U64_MAX ? { ...FIRST, second: key.second + 1n } : null;
}

function corrupt(key: WideKey, what: string): ScoutfsError {
  return new ScoutfsError('QUOTA_RULE', 'EIO', {
    message: `the quota rule with hash ${key.second}, number ${key.third} ${what}`,
  });
}
