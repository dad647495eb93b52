/**
 * The portable mount options: those that describe how a site uses its volume, and so also apply on
 * a host that replaces a lost one. The recovery kit carries them.
 *
 * Invariant: `portableOptions` returns only valid elements without white space, commas or quotes,
 * whatever its input, so that they can be written to fstab.
 */
import { AMPLE_CAPACITY, FLAG_OPTIONS, KERNEL_OPTIONS, NUMBER_OPTIONS, TEXT_OPTIONS, parseOptions,
  splitElement } from './options.js';

/** The portable options that `setup` chooses by default. */
export const SETUP_OPTIONS = [`capacity=${AMPLE_CAPACITY}`, 'data_wait=hard', 'syncfs'];

/** They name a device, slot, file or network of one host, or the role of one mount. */
const HOST_OPTIONS = new Set(['metadev_path', 'meta_reuse', 'quorum_slot_nr', 'cluster_key',
  'peer_networks', 'metrics_file', 'ro', 'rw', 'norecovery', 'nostage', 'nosyncfs', '_netdev']);

/** SELinux contexts and the options of fstab and systemd are in none of these tables. */
const PORTABLE_NAMES = new Set([...NUMBER_OPTIONS, ...TEXT_OPTIONS, ...FLAG_OPTIONS]
  .map(({ name }) => name).concat(...KERNEL_OPTIONS).filter((name) => !HOST_OPTIONS.has(name)));

/** Metrics need no authentication, and a wildcard address would open them to any new network. */
const PORTABLE_METRICS = /^(?:(?:127\.0\.0\.1|\[::1\]):)?\d+$/;

function isPortable(element: string): boolean {
  const { name, value } = splitElement(element);
  if (!PORTABLE_NAMES.has(name) || !/^[\w=.:[\]]+$/.test(element)) return false;
  if (name === 'metrics' && !PORTABLE_METRICS.test(value ?? '')) return false;

  try {
    parseOptions(element);
    return true;
  } catch {
    return false;
  }
}

/** The same for all elements that override each other, such as `suid` and `nosuid`. */
export function settingOf(element: string): string {
  const { name } = splitElement(element);
  if (/^(?:no|rel|strict)atime$/.test(name)) return 'atime mode';
  return name === 'async' ? 'sync' : name.replace(/^no/, '');
}

/** The portable elements that take effect, sorted so that equal settings give equal lists. */
export function portableOptions(elements: readonly string[]): string[] {
  const last = new Map(elements.map((element) => [settingOf(element), element]));
  return [...last.values()].filter(isPortable).sort();
}
