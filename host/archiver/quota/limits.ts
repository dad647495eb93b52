/**
 * The limits of accounts, as the quota rules state them, and the rows of a usage report.
 */
import { lookUpIds } from '../../env/os/id_names.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Account, Limit, Resource, Usage } from '../state/quota_accounts.js';
import { ACCOUNT_KINDS, RESOURCES, accountKey, limitOf, ruleOf } from '../state/quota_accounts.js';
import type { MountedVolume } from '../volume/mounted_volume.js';
import type { Accounting } from './status.js';

export const SORT_KEYS = [...RESOURCES, 'id'] as const;
export type SortKey = (typeof SORT_KEYS)[number];

export type Maxima = Record<Resource, bigint | null>;

export async function readLimits(volume: MountedVolume):
Promise<{ limits: Limit[]; otherRules: number }> {
  const rules = await volume.quotaRules().catch((e: unknown) => {
    if (asScoutfsError(e).errno !== 'EOPNOTSUPP') throw e;
    throw errnoError('EOPNOTSUPP', 'quotas need format version 2: unmount the volume everywhere '
      + "and run 'scoutfs change-format-version --offline META-DEVICE DATA-DEVICE'");
  });
  const limits = rules.flatMap((rule) => limitOf(rule) ?? []);
  return { limits, otherRules: rules.length - limits.length };
}

/** Of several rules for one resource the largest applies. */
function maximaOf(limits: readonly Limit[]): Maxima {
  const maxima: Maxima = { files: null, bytes: null };
  for (const { resource, max, isExceeded } of limits) {
    if (!isExceeded && max > (maxima[resource] ?? -1n)) maxima[resource] = max;
  }
  return maxima;
}

interface QuotaRow extends Account {
  name: string | null;
  used: Record<Resource, bigint>;
  max: Maxima;
  /** the resources whose limit is reached */
  exceeded: Resource[];
}

/** What a report shows. */
export interface QuotaFigures {
  limits: Limit[];
  otherRules: number;
  usage: Map<string, Usage>;
  /** null for a user, who cannot read the agents' state */
  accounting: Accounting | null;
}

/** Users, groups and projects; within each kind the largest usage first, or the lowest id. */
export function rowsOf({ limits, usage }: QuotaFigures, only: Account | null, sort: SortKey):
QuotaRow[] {
  const byAccount = Map.groupBy(limits, accountKey);
  const accounts = only !== null ? [only]
    : [...new Map([...usage.values(), ...limits].map((a) => [accountKey(a), a])).values()];
  return ACCOUNT_KINDS.flatMap((kind) => {
    const ids = accounts.filter((a) => a.kind === kind).map((a) => a.id)
      .sort((a, b) => (a < b ? -1 : 1));
    const names = new Map(lookUpIds(kind, ids.map(String)).map(({ id, name }) => [id, name]));
    const rows = ids.map((id) => {
      const used = usage.get(accountKey({ kind, id })) ?? { files: 0n, bytes: 0n };
      const max = maximaOf(byAccount.get(accountKey({ kind, id })) ?? []);
      return { kind, id, name: names.get(id) ?? null, used, max,
        exceeded: RESOURCES.filter((r) => max[r] !== null && used[r] >= max[r]) };
    });
    return sort === 'id' ? rows : rows.sort((a, b) => Number(b.used[sort] - a.used[sort]));
  });
}

/** Sets or removes limits, and commits. @returns the account's limits afterwards */
export async function changeLimits(volume: MountedVolume, account: Account,
  changes: Partial<Maxima>): Promise<Maxima> {
  const own = (await readLimits(volume)).limits
    .filter((l) => accountKey(l) === accountKey(account));
  for (const resource of RESOURCES) {
    const max = changes[resource];
    if (max === undefined) continue;
    // Adding comes first, so that there is a limit at every moment.
    if (max !== null) {
      await volume.addQuotaRule(ruleOf({ ...account, resource, max, isExceeded: false }));
    }
    for (const old of own.filter((l) => l.resource === resource && l.max !== max)) {
      await volume.deleteQuotaRule(ruleOf(old));
    }
  }
  await volume.sync();
  return { ...maximaOf(own), ...changes };
}
