/**
 * Runs the shell examples of the README and the manual exactly as they are written.
 *
 * Each page gets a disposable host (test/lib/example_host.ts). A new page in docs/ is covered
 * automatically. The markup is described in test/lib/doc_examples.ts.
 */
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { COMMANDS } from '../../host/cli/commands.js';
import { usageText } from '../../host/cli/help.js';
import { MAN_EXAMPLES } from '../../host/cli/man.js';
import { parseExamples } from '../lib/doc_examples.js';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';
import { skipUnlessNightly, skipWithout } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';

/**
 * Developer pages, whose commands run tests and benchmarks, the generated metrics page, and
 * the pages that need systemd (test/failover/deployment.test.ts, test/failover/setup.test.ts).
 */
const NOT_HOW_TO = new Set(['architecture.md', 'cluster.md', 'dependencies.md',
  'host-failure.md', 'metrics.md', 'performance.md', 'setup.md', 'testing.md']);

/** Slow pages whose main commands mounted/recover and archiver/mounted/rebuild also run. */
const NIGHTLY = new Set(['docs/recover.md', 'docs/reference/recovery-steps.md']);

const skip = skipWithoutHost();
// The pages run one after another.
t.setTimeout(1_800_000);

t.test('an example cannot escape the test', async (t) => {
  const errors = (markdown: string): number => parseExamples(markdown).errors.length;
  t.equal(errors('Text\n\n    ls\n'), 1, 'indented code');
  t.equal(errors('```\nls\n```\n'), 1, 'no language');
  t.equal(errors('```bash\nls\n```\n'), 1, 'another name for the shell');
  t.equal(errors(`<!-- not run: -->\n${block('ls')}`), 1, 'no reason');
  t.equal(errors(`<!-- not run: why -->\nText\n${block('ls')}`), 1, 'a stray directive');
  t.strictSame(parseExamples(`<!-- not run: why -->\n${block('a')}${block('b')}`).steps,
    [{ line: 5, shell: 'b' }], 'a reason skips one block only');
});

t.test('a failing example fails its page', { skip }, async (t) => {
  t.equal(runPage(block('true')).status, 0, 'success');
  t.equal(runPage(block('false\ntrue')).status, 1, 'a command in the middle');
  t.equal(runPage(`<!-- check: false && true -->\n${block('true')}`).status, 1, 'a check');
});

const pages = ['README.md', ...['docs', 'docs/reference'].flatMap((dir) =>
  readdirSync(join(repoDir, dir)).filter((name) => name.endsWith('.md') && !NOT_HOW_TO.has(name))
    .map((name) => `${dir}/${name}`))];

for (const page of pages) {
  t.test(page, { skip }, async (t) => {
    const markdown = readFileSync(join(repoDir, page), 'utf8');
    const { errors, blocks } = parseExamples(markdown);
    t.strictSame(errors, [], 'follows the convention');
    if (blocks === 0) return;

    await t.test('its examples', { skip: NIGHTLY.has(page) && skipUnlessNightly() }, async (t) => {
      const { status, output } = runPage(markdown);
      t.equal(status, 0, `${blocks} examples succeed`, { output });
    });
  });
}

t.test('scoutfs(8)', { skip }, async (t) => {
  const blocks = MAN_EXAMPLES.map((e) => block(e.commands.join('\n')));
  const { status, output } = runPage(blocks.join(''));
  t.equal(status, 0, `${MAN_EXAMPLES.length} examples succeed`, { output });
});

/** A project that was archived two days ago, and an agent. */
const PROJECT = `mounted
mkdir /dev/shm /mnt/archive/project
seq 10000 >/mnt/archive/project/report.txt
echo 'targets: {near: {folder: /archive}}' >policy
faketime -f -2d scoutfs archive init -p /mnt/archive policy
faketime -f -2d scoutfs archive copy /mnt/archive/project
scoutfs archive run -p /mnt/archive &
until grep 'running on 1 mount' <(scoutfs doctor /mnt/archive); do sleep 0.5; done`;

t.test('scoutfs --help', { skip: skip || skipWithout('faketime') }, async (t) => {
  const examples = (usageText(COMMANDS).match(/^ {2}scoutfs .*/gm) ?? []).map((line) => line
    // This host has no systemd, and its findings depend on the machine.
    .replace(/.* setup .*/, '$& --dry-run').replace(/.* doctor .*/, '$& || [ $? -le 2 ]')
    // It has no spare devices either; recover.test.ts covers that command.
    .replace(/.* recover .*/, '$& --help')
    .replace(/.* restore (.*)/, 'rm $1\n$&\nseq 10000 | cmp - $1'));
  const [setup = '', ...others] = examples;
  const { status, output } = runPage([setup, PROJECT, ...others].map(block).join(''));
  t.equal(status, 0, `${examples.length} examples succeed`, { output });
});
