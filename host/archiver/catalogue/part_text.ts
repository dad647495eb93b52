/**
 * How messages name catalogue parts and their times.
 */
import { timeText } from '../../env/clock.js';
import type { Chain } from './chain.js';
import type { PartName } from './part.js';

export const utcText = (ms: number): string =>
  `${timeText({ sec: Math.floor(ms / 1000), nsec: 0 })} UTC`;

export function catalogueText({ chain }: { chain: Pick<Chain, 'head'> }): string {
  return `catalogue part ${chain.head.number} of ${utcText(chain.head.timeMs)}`;
}

/** The value of `--at` that selects a part. */
export const atText = ({ timeMs }: Pick<PartName, 'timeMs'>): string =>
  `@${(timeMs / 1000).toFixed(3)}`;

export function tipText(tip: Pick<PartName, 'number' | 'timeMs'>): string {
  return `the history up to catalogue part ${tip.number} of ${utcText(tip.timeMs)} (--at ${
    atText(tip)})`;
}
