/**
 * The number of files that this process may have open. Node raises it to the hard limit.
 */
import { readFileSync } from 'node:fs';

export function descriptorLimit(): number {
  const limits = readFileSync('/proc/self/limits', 'latin1');
  return Number(/^Max open files +(\d+)/m.exec(limits)?.[1] ?? Infinity);
}
