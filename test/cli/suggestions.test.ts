/**
 * Every `scoutfs` command in a message, an example or an alert is accepted by the real program,
 * and gets the mount point, devices or tape target of the invocation that prints it.
 */
import { execFileSync } from 'node:child_process';
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import ts from 'typescript';
import { findingLines } from '../../host/admin/doctor/lines.js';
import type { CommandSpec } from '../../host/cli/command.js';
import { withSubcommands } from '../../host/cli/command.js';
import { COMMANDS } from '../../host/cli/commands.js';
import { main } from '../../host/cli/frame.js';
import { realEnv } from '../../host/env/env.js';
import { pathText, quotedPath } from '../../host/env/os/path_bytes.js';
import { completeSuggestions } from '../../host/util/suggestions.js';
import { shellWord } from '../../host/util/text.js';
import { repoDir, tempDir } from '../lib/shared.js';

/** Stands for an interpolated expression. */
const VALUE = 'VALUE';
const SAMPLES: Partial<Record<string, string>> = {
  'SIZE': '1G', 'NR,ADDR,PORT': '0,127.0.0.1,1', 'INODE': '1', 'SIDE': 'disk', '-': 'FILE',
  'TIME': '1h', '--keep=VALUE': '--keep=2', 'VALUE,VALUE,VALUE': '0,127.0.0.1,1',
};
/** Phrases that name a command without suggesting it. */
const MENTIONS = [
  /(output of|locked by|created by|written by|Made by|file from|file that) [`"']?scoutfs/g,
  /\b([Aa]|the|no) scoutfs mount\b/g, /scoutfs check finds/g, /until `scoutfs archive resolve`/g,
  // Stored in tape indexes; `tape status` adds the cartridge.
  /finish with scoutfs tape forget( --target far)?$/g,
];
const SPECS = withSubcommands(COMMANDS);

const { dir, remove } = tempDir('suggestions');
process.chdir(dir);
process.env['SCOUTFS_MOUNT_PATH'] = join(dir, 'missing');
t.teardown(remove);

async function run(words: string[], commands: readonly CommandSpec[]):
Promise<{ out: string; err: string }> {
  const printed = { out: '', err: '' };
  await main(words, commands, realEnv, {
    out: (text) => { printed.out += text.toString(); }, err: (text) => { printed.err += text; } });
  return printed;
}

/**
 * Some options are required by a command's own code. A command that needs a mount or a device
 * therefore really runs, until it finds that its paths do not exist. The others are only parsed.
 */
function harmless(spec: CommandSpec): CommandSpec {
  const runs = spec.args.includes('META-DEVICE') || spec.options.some((o) => o.long === 'path');
  return { ...spec, ...!runs && { run: () => Promise.resolve(0) },
    ...spec.subcommands && { subcommands: spec.subcommands.map(harmless) } };
}

/** The words after `scoutfs` up to the first that is prose; null if they name no command. */
function commandOf(clause: string, isSuggested: boolean): string[] | null {
  const words = clause.trim().split(/ +/);
  const spec = SPECS.findLast(({ name }) => `${words.join(' ')} `.startsWith(`${name} `));
  if (spec === undefined) return isSuggested && /^[a-z]/.test(clause) ? words : null;
  if (spec.subcommands !== undefined) return words[1] === VALUE ? null : words;
  const withValue = spec.options.filter((o) => o.value !== undefined)
    .flatMap((o) => [`--${o.long}`, `-${o.short ?? o.long}`]);
  const start = spec.name.split(' ').length + Number(/^ACTION|^[a-z]/.test(spec.args[0] ?? ''));
  const end = words.findIndex((word, i) =>
    i >= start && /^[a-z]+$/.test(word) && !withValue.includes(words[i - 1] ?? ''));
  return end < 0 ? words : words.slice(0, end);
}

function commandsIn(message: string): string[][] {
  const text = MENTIONS.reduce((rest, mention) => rest.replace(mention, ''), message)
    .replace(/\\\n/g, '');
  return [...text.matchAll(/([Rr]un |['`])?(?<![\w./-]|-t )scoutfs (?=(.*))/g)]
    .map(([, lead, rest = '']) =>
      commandOf(rest.split(/['"`;()#&|<>]|[,.:](?: |$)/)[0] ?? '', lead !== undefined))
    .filter((words) => words !== null);
}

async function usageErrors(message: string): Promise<string[]> {
  const errors: string[] = [];
  for (const words of commandsIn(message)) {
    const { err } = await run(words.map((word, i) => words[i - 1] === '--at' ? '1h'
      // No path may lead out of the empty directory.
      : SAMPLES[word] ?? word.replace(/(^|=)\//, '$1missing/')), COMMANDS.map(harmless));
    if (err.includes('--help')) errors.push(`${words.join(' ')}: ${err.split('\n')[0] ?? ''}`);
  }
  return errors;
}

function textOf(node: ts.Node): string | null {
  if (ts.isStringLiteralLike(node)) return node.text;
  if (ts.isTemplateExpression(node)) {
    return [node.head, ...node.templateSpans.map((s) => s.literal)].map((s) => s.text).join(VALUE);
  }
  return ts.isBinaryExpression(node) && node.operatorToken.kind === ts.SyntaxKind.PlusToken
    ? (textOf(node.left) ?? VALUE) + (textOf(node.right) ?? VALUE) : null;
}

/** The strings of a source file, with concatenations joined. */
function stringsIn(source: string): string[] {
  const strings: string[] = [];
  const visit = (node: ts.Node, isPart: boolean): void => {
    const text = textOf(node);
    if (text !== null && !isPart) strings.push(text);
    node.forEachChild((child) => { visit(child, text !== null); });
  };
  visit(ts.createSourceFile('', source, ts.ScriptTarget.Latest), false);
  return strings;
}

t.test('incomplete and mistyped commands are detected', async (t) => {
  for (const source of ["'then run scoutfs ' + 'repair'", '`see scoutfs quota-list; ${x}`',
    "'run scoutfs resize-devices -m'", "'run scoutfs archive stauts now'", "'run scoutfs fsck'",
    "'scoutfs doctor --fix helps'", '`scoutfs change-format-version ${meta} ${data}`']) {
    t.equal((await usageErrors(stringsIn(source).join('\n'))).length, 1, source);
  }
});

t.test('the program accepts every command that it suggests', async (t) => {
  const read = (path: string): string => readFileSync(join(repoDir, path), 'utf8');
  const messages = readdirSync(join(repoDir, 'host'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.ts') && !/^cli\/(man|completion)\.ts$/.test(path))
    .flatMap((path) => {
      const source = read(`host/${path}`);
      return source.includes('scoutfs ') ? stringsIn(source).map((text) => ({ path, text })) : [];
    }).concat({ path: 'alerts', text: read('packaging/prometheus-rules.yml') });
  const errors: string[] = [];
  for (const { path, text } of messages) {
    const completed = completeSuggestions(text, { mount: '/mount', tapeTarget: 'far' });
    for (const form of new Set([text, completed])) {
      errors.push(...(await usageErrors(form)).map((error) => `${path}: ${error}`));
    }
  }
  t.strictSame(errors, []);
  t.ok(messages.flatMap(({ text }) => commandsIn(text)).length > 150, 'the search finds them');
  t.strictSame(readdirSync(dir), [], 'no command has created a file');
});

t.test('a suggestion is about the same volume as the command', async (t) => {
  const print = (message: string, ...words: string[]): ReturnType<typeof run> => {
    const printing = (spec: CommandSpec): CommandSpec => ({ ...spec,
      ...spec.subcommands && { subcommands: spec.subcommands.map(printing) },
      run: async (_, io) => { io.out(message); io.err(message); return 0; } });
    return run(words, COMMANDS.map(printing));
  };
  const status = ['archive', 'status', '-p', '/m'];
  type Case = [words: string[], message: string, printed?: string];
  const cases: Case[] = [
    [status, "run 'scoutfs archive run --once'", "run 'scoutfs archive run --once -p /m'"],
    [status, "'scoutfs resize-devices -m SIZE'", "'scoutfs resize-devices -p /m -m SIZE'"],
    ...['scoutfs archive ls MOUNT', "a: run 'scoutfs archive ls'", "a 'b"].flatMap((name) =>
      [pathText(Buffer.from(name)), quotedPath(Buffer.from(name))]).map((name): Case =>
      [status, `${name}: run 'scoutfs archive ls'`, `${name}: run 'scoutfs archive ls -p /m'`]),
    [status, "'scoutfs archive rebuild -p NEW-MOUNT POLICY', or scoutfs cluster"],
    [status, "'/m/my scoutfs archive notes': it's lost; run 'scoutfs archive verify'",
      "'/m/my scoutfs archive notes': it's lost; run 'scoutfs archive verify -p /m'"],
    [['archive', 'status'], "run 'scoutfs archive verify'"],
    [['check', 'a $&', 'b'], 'run scoutfs repair META-DEVICE DATA-DEVICE',
      "run scoutfs repair 'a $&' b"],
    [['tape', 'status', '-t', 'far'], 'run scoutfs tape forget --force A1 and scoutfs tape scan.',
      'run scoutfs tape forget --force A1 --target far and scoutfs tape scan --target far.'],
  ];
  for (const [words, message, printed = message] of cases) {
    t.strictSame(await print(message, ...words), { out: `${printed}\n`, err: `${printed}\n` });
  }
  t.equal((await print('scoutfs archive run', 'archive', 'ls', '-p', '/m')).out,
    'scoutfs archive run\n', 'a file name in a listing stays as it is');
});

t.test('a shell reads a quoted path back', async (t) => {
  const paths = ['/a/b', '', "it's", 'a b', '$HOME `true` *', '~', "\x1b[2J\n1'\\\u202e"];
  const line = paths.map(shellWord).join(' ');
  t.match(line, /^[ -~]+$/, 'no control character reaches the terminal');
  t.equal(execFileSync('bash', ['-c', `printf '%s|' ${line}`], { encoding: 'utf8' }),
    `${paths.join('|')}|`);
});

t.test('doctor does not wrap a command', async (t) => {
  const command = 'scoutfs repair --crashed /dev/mapper/meta /dev/mapper/data';
  const lines = findingLines({ check: 'c', level: 'note', subject: '', text: 't',
    advice: `unmount on all hosts, then run ${command}` }, { style: (_, text) => text }, 80);
  t.equal(lines.at(-1)?.trim(), command);
});
