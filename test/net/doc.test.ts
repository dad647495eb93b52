/**
 * docs/spec/net.md against the code: every command with its number, its sender, the sizes, and
 * files that exist.
 */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { COMMANDS } from '../../host/net/messages.js';
import { repoDir } from '../lib/shared.js';

const page = readFileSync(join(repoDir, 'docs', 'spec', 'net.md'), 'utf8');

/** Bytes of a payload cell: `none`, `name 40`, or one whose size varies. */
function sizeOf(cell: string): number {
  return cell === 'none' ? 0 : Number(/^\w+ (\d+)$/.exec(cell)?.[1] ?? -1);
}

t.test('the table of commands', async (t) => {
  const section = /^### 2\.2 .*?(?=^#)/ms.exec(page)?.[0] ?? '';
  const rows = section.split('\n').filter((l) => /^\| \d+ \|/.test(l))
    .map((l) => l.split('|').slice(1, 6).map((cell) => cell.trim()));
  t.strictSame(rows.map(([nr, name, from = '', request = '', response = '']) =>
    ({ nr: Number(nr), name, fromClient: /mount(;|:|$)/.test(from),
      fromServer: from.includes('server'), requestBytes: sizeOf(request),
      responseBytes: sizeOf(response) })),
  COMMANDS.map(({ name, fromClient, fromServer, requestBytes, responseBytes }, nr) =>
    ({ nr, name, fromClient, fromServer, requestBytes, responseBytes })));
});

t.test('the files that the document names exist', async (t) => {
  const names = [...page.matchAll(/`([a-z_]+\/[^`]+\.ts)`/g)].map((m) => m[1] ?? '')
    .map((name) => /^(host|test)\//.test(name) ? name : join('host', name));
  t.ok(names.length > 20, `${names.length} names`);
  for (const name of names) t.ok(existsSync(join(repoDir, name)), name);
});
