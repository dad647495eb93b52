/**
 * Quota rules: listing, adding, deleting.
 *
 *  20 GET_QUOTA_RULES  rules in stored form and order; the iterator is the position to resume at
 *  21 ADD_QUOTA_RULE   EEXIST if an equal rule exists
 *  22 DEL_QUOTA_RULE   ENOENT if no equal rule exists
 *     GET_OWN_QUOTA    ours, unprivileged: one rule that applies to the caller, with its total
 *
 * A rule is changed under the QUOTA lock in WRITE mode, which invalidates every mount's cached
 * rules. The next create or write on any mount therefore uses the new ones. Spec: quota.md 5.
 */
import { FORMAT_VERSION_FEAT_QUOTA, QuotaRuleVal } from '../../core/format.js';
import { NO_ID } from '../../env/os/caller_ids.js';
import { MODE_READ } from '../../mount/op.js';
import { errnoError } from '../../observe/errors.js';
import type { Inodes } from '../inode.js';
import type { Quotas, RulePos } from '../quota.js';
import { mayBeAdded } from '../quota_rule.js';
import type { Caller } from '../vfs.js';
import type { Handlers, Step } from './frame.js';
import { GetQuotaRules, IOCTLS, QuotaRule } from './table.js';
import type { ArgOf } from './table.js';

/** Rules per batch. */
const BATCH = 1000;
/** The iterator is the first field of the struct. */
const ITERATOR_BYTES = 16;
/** The largest result of a system call. */
const RESULT_MAX = BigInt(2 ** 31 - 1);

export interface QuotaDeps {
  quotas: Pick<Quotas, 'list' | 'change' | 'applying'>;
  inodes: Inodes;
  groups(caller: Caller): readonly number[];
  formatVersion: number;
}

export function quotaIoctls(d: QuotaDeps): Handlers {
  const checkFormat = (): void => {
    if (d.formatVersion < FORMAT_VERSION_FEAT_QUOTA) throw errnoError('EOPNOTSUPP');
  };
  const change = (arg: ArgOf<'ADD_QUOTA_RULE'>, add: boolean): Step => {
    checkFormat();
    const rule = QuotaRuleVal.read(new DataView(QuotaRule.encode(arg).buffer), 0);
    if (!mayBeAdded(rule)) throw errnoError('EINVAL');
    return (op) => {
      d.quotas.change(op, rule, add);
      return { result: 0 };
    };
  };

  return {
    GET_QUOTA_RULES: ({ arg }) => {
      if (arg.rulesNr === 0n) return () => ({ result: 0 });
      checkFormat();
      const max = Number(arg.rulesNr > RESULT_MAX ? RESULT_MAX : arg.rulesNr);
      let at: RulePos = [arg.iterator[0] ?? 0n, arg.iterator[1] ?? 0n];
      let result = 0;
      return (op) => {
        const { rules, next } = d.quotas.list(op, at, Math.min(max - result, BATCH));
        const bytes = new Uint8Array(rules.length * QuotaRuleVal.size);
        const v = new DataView(bytes.buffer);
        rules.forEach((r, i) => { QuotaRuleVal.write(v, i * QuotaRuleVal.size, r); });
        const addr = arg.rulesPtr + BigInt(result * QuotaRuleVal.size);
        result += rules.length;
        at = next;
        return {
          result, stores: [{ addr, bytes }], more: rules.length === BATCH && result < max,
          reply: GetQuotaRules.encode({ iterator: [...next] }).subarray(0, ITERATOR_BYTES),
        };
      };
    },
    ADD_QUOTA_RULE: ({ arg }) => change(arg, true),
    DEL_QUOTA_RULE: ({ arg }) => change(arg, false),
    GET_OWN_QUOTA: ({ arg: { index }, call, ino }) => {
      checkFormat();
      if (call.uid === NO_ID) throw errnoError('EPERM');
      const gids = [call.gid, ...d.groups(call)].map(BigInt);
      return (op) => {
        const { projHi, projLo } = d.inodes.read(op.lockInode(ino, MODE_READ), ino);
        const who = { uid: BigInt(call.uid), proj: (BigInt(projHi) << 32n) | BigInt(projLo) };
        const found = d.quotas.applying(op, who, gids, index);
        op.unlockAll();
        return found?.then(({ rule, total, count }) => {
          const reply = IOCTLS.GET_OWN_QUOTA.arg.encode({ total, count, index });
          QuotaRuleVal.write(new DataView(reply.buffer, reply.byteOffset), 0, rule);
          return { result: 1, reply };
        }) ?? { result: 0 };
      };
    },
  };
}
