/**
 * Policies that are valid but probably mistaken: their warnings, and the refusal of a new one.
 */
import t from 'tap';
import { refuseNewMistakes } from '../../host/archiver/policy/mistakes.js';
import { compileRules } from '../../host/archiver/policy/policy.js';
import { policyWarnings } from '../../host/archiver/policy/warnings.js';
import type { PolicyFile } from '../../host/archiver/commands/setup.js';
import { readPolicy } from '../../host/archiver/commands/setup.js';
import { Scene } from './scene.js';

const MOUNTS = [{ dir: '/mnt/a', root: '/' }, { dir: '/data', root: '/' },
  { dir: '/mnt/a/bound', root: '/home/ann' }];

const s = new Scene(false);
for (const path of ['index', 'data', 'home', 'home/ann', 'home/ann/cache', 'Smith, J']) {
  s.mount.mkdir(path);
}
await s.write('notes');

function policyWith(match: string, more = ''): PolicyFile {
  return readPolicy(Buffer.from('targets: {a: {folder: /a}}\nrules:\n  - {uid: 5, copies: []}\n'
    + `  - copies: []\n    match: ${match}\n  - {copies: [a]}\n${more}`), 'policy');
}

function warningsOf(match: string, more = ''): Promise<string[]> {
  return s.clock.until(policyWarnings(policyWith(match, more), s.mount.volume(), MOUNTS));
}

/** @returns the message, or 'accepted' */
function verdictOn(file: PolicyFile, stored?: PolicyFile): Promise<string> {
  return s.clock.until(refuseNewMistakes(file, stored?.policy ?? null, s.mount.volume(), MOUNTS))
    .then(() => 'accepted', (e: unknown) => (e as Error).message);
}

t.test('a suspicious pattern is named, with what to write instead', async (t) => {
  const mount = (dir: string, fix: string): string => `starts with the mount point '${dir}', but `
    + `patterns start at the root of the volume: write '${fix}'`;
  const directory = (path: string, fix: string): string => `names the directory '${path}', but `
    + `matches only files: write '${fix}' for the files below it`;
  const list = (fix: string): string =>
    `is one pattern, not a list: write ${fix}, or \\, for a comma in a name`;
  const table: [pattern: string, warning: string][] = [
    ['/mnt/a/index/**', mount('/mnt/a', 'index/**')],
    ['mnt/a/index/', `${mount('/mnt/a', 'index/**')}, or './mnt/a/index/' for a directory of `
      + 'that name'],
    ['/mnt/a', mount('/mnt/a', '**')],
    ['/data/*.db', mount('/data', '*.db')],
    ['/mnt/a/bound/cache/', mount('/mnt/a/bound', 'home/ann/cache/**')],
    ['index', directory('index', 'index/')],
    ['/home/ann', directory('home/ann', '/home/ann/')],
    ['{tmp,index}', directory('index', '{tmp,index}/')],
    ['home/*/cache', directory('home/ann/cache', 'home/*/cache/')],
    ['**/cache', directory('home/ann/cache', '**/cache/')],
    ['“x/**”', 'has typographic quotes; use straight ones (")'],
    ['*.tmp,*.bak', list("['*.tmp', '*.bak']")],
    ['index/, **/*.{a,b},', list("['index/', '**/*.{a,b}']")],
  ];
  for (const [pattern, warning] of table) {
    t.strictSame(await warningsOf(`["ok/", "${pattern}"]`),
      [`rule 2: pattern '${pattern}' ${warning}`]);
  }
  t.match(await warningsOf('tmp/, scratch/'), [/not a list/], 'a list without brackets');
});

t.test('intended patterns cause no warning', async (t) => {
  for (const pattern of ['index/', 'index/**', '/index/*', 'home/*', '**', 'notes', 'absent',
    '**/core', '**/*.{tmp,bak}', 'a[,.]b', 'a\\,b', 'Smith, J/', 'data/*.db', '/mnt/ab/',
    './mnt/a/', './', './notes', '**/.git/', '{a/b,c}/', 'a{/b,/c}', '{a/,}b']) {
    t.equal(await verdictOn(policyWith(`'${pattern}'`)), 'accepted', pattern);
    t.strictSame(await warningsOf(`'${pattern}'`), [], pattern);
  }
  const file = { paths: [Buffer.from('a,b')], size: 1, uid: 0, gid: 0, project: 0 };
  t.strictSame(compileRules(policyWith("'a\\,b'").policy)(file).rules, [1], 'an escaped comma');
});

t.test('a keep under a day', async (t) => {
  for (const keep of ['0', '6m', '23h']) {
    t.match(await warningsOf('x', `keep: ${keep}`), [/^keep is less than a day.*forever/], keep);
  }
  for (const keep of ['1d', 'never', 'forever']) {
    t.strictSame(await warningsOf('x', `keep: ${keep}`), [], keep);
  }
});

t.test('a new pattern that can never match is refused', async (t) => {
  for (const pattern of ['/mnt/a/index/**', 'mnt/a/index/', 'index', '“x/**”', '*.tmp,*.bak',
    '.', 'home/./ann/', '{index/,data/}', 'home/{ann/,bob}', '{/index,/data}/**']) {
    const file = policyWith(`["ok/", "${pattern}"]`);
    t.match(await verdictOn(file), `rule 2: pattern '${pattern}' `);
    t.match(await verdictOn(file, policyWith('other')), 'rule 2: ', 'in a change');
    t.equal(await verdictOn(policyWith(`["${pattern}", "new/"]`, 'keep: 9d'), file), 'accepted',
      'the stored policy has it');
  }
  t.equal(await verdictOn(policyWith('"**/cache"')), 'accepted', 'it can match files too');
});

t.test('a new after above keep is refused', async (t) => {
  const policy = (text: string): PolicyFile =>
    readPolicy(Buffer.from(`targets: {a: {folder: /a}}\n${text}`), 'policy');
  const slow = (after: string, copies = 'a'): string =>
    `rules: [{uid: 1, copies: [${copies}], after: ${after}}, {copies: [a]}]\n`;
  const table: [wanted: string, stored: string | null, isAccepted: boolean][] = [
    ['after: 30d', null, true],
    ['after: 31d', null, false],
    ['after: 9y\nkeep: forever', null, true],
    ['keep: 60s', null, false],
    [slow('31d'), null, false],
    [slow('31d', ''), null, true],
    ['rules: [{copies: []}]\nkeep: 60s', null, true],
    [slow('31d'), '', false],
    [slow('31d'), `${slow('31d')}keep: forever`, false],
    [`${slow('40d')}recall: range`, slow('40d'), true],
    [`${slow('40d')}keep: 35d`, slow('40d'), true],
    [`${slow('40d')}keep: 20d`, slow('40d'), false],
    [slow('50d'), slow('40d'), false],
  ];
  for (const [wanted, stored, isAccepted] of table) {
    t.match(await verdictOn(policy(wanted), stored === null ? undefined : policy(stored)),
      isAccepted ? /^accepted$/ : /^after \(\w+\) is longer than keep \(\w+\)/,
      JSON.stringify([wanted, stored]));
  }
});

t.test('a new keep in minutes that reads as months is refused', async (t) => {
  for (const keep of ['6m', '"12 m"', '1y6m']) {
    const file = policyWith('x', `keep: ${keep}`);
    t.match(await verdictOn(file), /^keep: .* m is minutes.*month/, keep);
    t.match(await verdictOn(file, policyWith('x')), /m is minutes/, 'in a change');
    t.equal(await verdictOn(policyWith('y', `keep: ${keep}`), file), 'accepted', 'it is stored');
  }
  for (const keep of ['360s', '6min', '6months', '1h30m', 'forever']) {
    t.equal(await verdictOn(policyWith('x', `keep: ${keep}`)), 'accepted', keep);
  }
});
