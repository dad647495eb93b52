/**
 * Writes the pages of docs/man from the registered commands, docs/reference/metrics.md from the registered
 * metrics, the tables of stored state in docs/reference/archive-format.md from their declarations,
 * and the example configuration of the fencing daemon. Run after a build.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { COMMANDS } from '../dist/host/cli/commands.js';
import { fencedConfigExample } from '../dist/host/admin/fencing/config.js';
import { withStateTables } from '../dist/host/archiver/state/reference.js';
import { manPages } from '../dist/host/cli/man.js';
import { metricsPage } from '../dist/host/super/metrics/page.js';

mkdirSync(new URL('../docs/man/', import.meta.url), { recursive: true });
for (const [name, text] of Object.entries(manPages(COMMANDS))) {
  writeFileSync(new URL(`../docs/man/${name}`, import.meta.url), text);
}
writeFileSync(new URL('../packaging/scoutfs-fenced.conf.example', import.meta.url),
  fencedConfigExample());
writeFileSync(new URL('../docs/reference/metrics.md', import.meta.url), metricsPage());

const formatPage = new URL('../docs/reference/archive-format.md', import.meta.url);
writeFileSync(formatPage, withStateTables(readFileSync(formatPage, 'utf8')));
