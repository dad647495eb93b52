/**
 * Parses the `thaw` key of an S3 target: how objects are restored from a cold storage class.
 */
import { parseBytes } from './values.js';
import type { Value } from './yaml.js';

/** As S3 spells them. */
const TIERS = ['Standard', 'Bulk', 'Expedited'] as const;
type Tier = (typeof TIERS)[number];
const DAYS_MAX = 365;

export interface ThawSpec {
  tier: Tier;
  /** For filling another target. */
  repairTier: Tier;
  /** How long a thawed object stays readable. */
  days: number;
  /** The most data that is thawed ahead of its transfer; null to derive it from the throughput. */
  windowBytes: number | null;
}

export const DEFAULT_THAW: ThawSpec =
  { tier: 'Standard', repairTier: 'Standard', days: 7, windowBytes: null };

function tierOf(value: Value | undefined, storageClass: Value | undefined): Tier | undefined {
  if (value === undefined) return undefined;
  const tier = value.choice(TIERS, 'standard, bulk or expedited');
  if (tier === 'Expedited' && /^deep.archive$/i.test(storageClass?.text() ?? '')) {
    throw value.error('DEEP_ARCHIVE has no expedited tier; use standard or bulk');
  }
  return tier;
}

/** @param section a mapping, or only the tier */
export function parseThaw(section: Value, storageClass: Value | undefined): ThawSpec {
  const f = section.isMapping() ? section.fields(['tier', 'repair_tier', 'days', 'window'])
    : { tier: section };
  const tier = tierOf(f.tier, storageClass) ?? DEFAULT_THAW.tier;
  return {
    tier, repairTier: tierOf(f.repair_tier, storageClass) ?? tier,
    days: f.days?.parse((text) => (/^[1-9]\d*d?$/.test(text) && parseInt(text, 10) <= DAYS_MAX
      ? parseInt(text, 10) : null), `a number from 1 to ${DAYS_MAX}`) ?? DEFAULT_THAW.days,
    windowBytes: f.window?.parse((text) => (parseBytes(text) === 0 ? null : parseBytes(text)),
      'a size above 0, such as 4T') ?? null,
  };
}
