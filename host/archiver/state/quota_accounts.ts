/**
 * Quota accounts: the names of their totals, and the rules that limit them.
 *
 * An inode is charged to its user, group and project by one xattr each. The total of an account
 * therefore has the bytes as its sum and the inodes as its count:
 *
 *   scoutfs.hide.totl.quota.KIND.ID.0 = BYTES
 *   100 KIND,L,- ID,U,S 0,L,- I FILES C         100 KIND,L,- ID,U,S 0,L,- D BYTES -
 *
 * Only the matching rule with the highest priority is evaluated, so a limit that is reached gets a
 * copy of its rule with a higher one.
 *
 * A limit applies after the user's mount has committed (10 s), an agent has charged the inode (2 s)
 * and the mount has reread the total (10 s). Adding that copy takes the agent up to 7 s.
 *
 * Id 0 is no account: project 0 means none, and a limit on root would stop the agent itself.
 * Spec: quota.md 1 and 2; xattr.md 8.
 */
import type { QuotaRule } from '../../api/quota.js';
import { quotaRuleText } from '../../api/quota.js';
import type { Volume } from '../volume/volume.js';
import { CHARGE_PREFIX } from './charge_names.js';

export const ACCOUNT_KINDS = ['user', 'group', 'project'] as const;
export type AccountKind = (typeof ACCOUNT_KINDS)[number];
export const RESOURCES = ['files', 'bytes'] as const;
export type Resource = (typeof RESOURCES)[number];

/** The first number of a total's name. 7435631 is "quo" in ASCII. */
const KIND_IDS: Readonly<Record<AccountKind, bigint>> =
  { user: 7435631n, group: 7435632n, project: 7435633n };

const LIMIT_PRIORITY = 100;
const EXCEEDED_PRIORITY = 101;

export interface Account {
  kind: AccountKind;
  id: bigint;
}

export interface Limit extends Account {
  resource: Resource;
  max: bigint;
  /** This is the agent's copy of a limit that has been reached; see `quota/exceeded.ts`. */
  isExceeded: boolean;
}

export type Usage = Account & Record<Resource, bigint>;

export function accountKey({ kind, id }: Account): string {
  return `${kind} ${id}`;
}

export function chargeName({ kind, id }: Account): string {
  return `${CHARGE_PREFIX}${KIND_IDS[kind]}.${id}.0`;
}

export function ruleOf({ kind, id, resource, max, isExceeded }: Limit): QuotaRule {
  return {
    priority: isExceeded ? EXCEEDED_PRIORITY : LIMIT_PRIORITY,
    names: [
      { value: KIND_IDS[kind], source: 'literal', select: false },
      { value: id, source: kind, select: true }, { value: 0n, source: 'literal', select: false },
    ],
    operation: resource === 'files' ? 'inode' : 'data', limit: max, count: resource === 'files',
  };
}

/** @returns null for a rule that `ruleOf` does not produce */
export function limitOf(rule: QuotaRule): Limit | null {
  const kind = ACCOUNT_KINDS.find((k) => KIND_IDS[k] === rule.names[0].value);
  if (kind === undefined) return null;
  const limit: Limit = {
    kind, id: rule.names[1].value, resource: rule.operation === 'inode' ? 'files' : 'bytes',
    max: rule.limit, isExceeded: rule.priority === EXCEEDED_PRIORITY,
  };
  return quotaRuleText(ruleOf(limit)) === quotaRuleText(rule) ? limit : null;
}

/** The usage of every account that has an inode, by `accountKey`. Up to 10 s old. */
export async function readUsage(volume: Pick<Volume, 'totals'>): Promise<Map<string, Usage>> {
  const usage = new Map<string, Usage>();
  for (const kind of ACCOUNT_KINDS) {
    for await (const { id, total, count } of volume.totals(KIND_IDS[kind])) {
      usage.set(accountKey({ kind, id }), { kind, id, files: BigInt(count), bytes: BigInt(total) });
    }
  }
  return usage;
}
