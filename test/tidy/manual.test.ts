/** The manual's reference covers every mount option and every corruption id. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { coreCorruption } from '../../host/core/corruption.js';
import { KINDS } from '../../host/tools/check/report.js';
import { FLAG_OPTIONS, NUMBER_OPTIONS, TEXT_OPTIONS } from '../../host/mount/options.js';
import { repoDir } from '../lib/shared.js';

/** The cells of a page's table rows, by each code span in the first cell, without `=VALUE`. */
function rowsOf(page: string): Map<string, string[]> {
  const rows = readFileSync(join(repoDir, 'docs', 'reference', page), 'utf8').split('\n')
    .filter((line) => line.startsWith('|'))
    .map((line) => line.split('|').slice(1, -1).map((cell) => cell.trim()));
  return new Map(rows.flatMap((cells) => [...(cells[0] ?? '').matchAll(/`([^`=]+)[^`]*`/g)]
    .map((m) => [m[1] ?? '', cells] as const)));
}

t.test('mount options', async (t) => {
  const rows = rowsOf('mount-options.md');
  t.strictSame([...TEXT_OPTIONS, ...FLAG_OPTIONS].map((o) => o.name).filter((n) => !rows.has(n)),
    [], 'options that are missing');
  for (const o of NUMBER_OPTIONS) {
    t.strictSame(rows.get(o.name)?.slice(1, 3), [String(o.def ?? 'none'), o.live ? 'yes' : ''],
      `${o.name}: default, and whether it is live`);
  }
});

t.test('corruption ids', async (t) => {
  const ids = Object.keys(KINDS);
  for (let nr = 1; coreCorruption(nr).id !== 'CORE_UNKNOWN'; nr++) ids.push(coreCorruption(nr).id);
  const listed = [...rowsOf('corruption-ids.md').keys()];
  const covers = (pattern: string, id: string): boolean =>
    pattern.endsWith('*') ? id.startsWith(pattern.slice(0, -1)) : id === pattern;
  t.strictSame(ids.filter((id) => !listed.some((p) => covers(p, id))), [], 'ids that are missing');
});
