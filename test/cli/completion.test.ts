/**
 * Completion in the shells themselves: bash always, zsh and fish where they are installed.
 */
import { spawnSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { COMMANDS } from '../../host/cli/commands.js';
import { completionScripts } from '../../host/cli/completion.js';
import { skipWithout } from '../lib/mounted.js';
import { tempDir } from '../lib/shared.js';

const { dir: folder, remove } = tempDir('completion');
t.teardown(remove);
for (const [shell, text] of Object.entries(completionScripts(COMMANDS))) {
  writeFileSync(join(folder, `scoutfs.${shell}`), text);
}

/** What a shell's program says. @throws when it complains */
function say(shell: string, args: readonly string[]): string[] {
  const r = spawnSync(shell, args, { encoding: 'utf8', env: { ...process.env, TERM: 'dumb' } });
  if (r.status !== 0 || r.stderr !== '') throw new Error(`${shell}: ${r.status}: ${r.stderr}`);
  return r.stdout.split('\n').filter((line) => line !== '');
}

/** Completes a line as bash does, which takes "=" for a word of its own. */
function inBash(line: string): string[] {
  const words = line.split(/( |=)/).filter((word) => word !== ' ' && word !== '');
  if (/[ =]$/.test(line)) words.push('');
  const script = `source '${folder}/scoutfs.bash'; compopt() { :; }; COMP_LINE=$1 COMP_POINT=\${#1}
    shift; COMP_WORDS=("$@") COMP_CWORD=$(($#-1)); _scoutfs; printf '%s\\n' "\${COMPREPLY[@]}"`;
  return say('bash', ['--norc', '-c', script, 'bash', line, ...words]);
}

t.test('bash', async (t) => {
  t.strictSame(inBash('scoutfs moun'), ['mount']);
  t.strictSame(inBash('scoutfs help mk'), ['mkfs']);
  t.strictSame(inBash('scoutfs mkfs --quor'), ['--quorum-slot=']);
  t.ok(inBash('scoutfs ').includes('doctor'));
  t.strictSame(inBash('scoutfs watch --index='), ['data', 'meta']);
  t.strictSame(inBash('scoutfs watch -i m'), ['meta']);
  t.strictSame(inBash('scoutfs completion z'), ['zsh']);
  t.strictSame(inBash('scoutfs mount -o quorum_s'), ['quorum_slot_nr=']);
  t.strictSame(inBash('scoutfs mount -o metadev_path=/dev/x,ro,noa'), ['/dev/x,ro,noacl']);
  t.strictSame(inBash('scoutfs mount -o metadev_path=/de'), [], 'then bash offers files');
  t.strictSame(inBash('scoutfs nonsense --x'), []);
  t.strictSame(inBash('scoutfs archive sta'), ['status', 'stage']);
  t.strictSame(inBash('scoutfs archive run --o'), ['--once']);
});

t.test('fish', { skip: skipWithout('fish') }, async (t) => {
  const inFish = (line: string): string[] => say('fish', ['--no-config', '-c',
    `source '${folder}/scoutfs.fish'; complete -C ${JSON.stringify(line)}`]);
  t.match(inFish('scoutfs moun'), [/^mount\tMount a volume/]);
  t.match(inFish('scoutfs mkfs --quor'), [/^--quorum-slot\t/]);
  t.strictSame(inFish('scoutfs watch --index=m').map((word) => word.split('\t')[0]),
    ['--index=meta']);
  t.strictSame(inFish('scoutfs completion z'), ['zsh']);
  t.match(inFish('scoutfs archive ini'), [/^init\t/]);
  t.strictSame(inFish('scoutfs archive stage --').map((word) => word.split('\t')[0]).sort(),
    ['--help', '--json', '--no-wait', '--path', '--usage']);
  t.ok(inFish('scoutfs mount -o ro,noa').some((word) => word.startsWith('ro,noacl')));
});

t.test('zsh', { skip: skipWithout('zsh') }, async (t) => {
  // A terminal of its own, in which TAB is pressed.
  // What it runs is printed between marks that are not in the lines themselves.
  const lines = ['scoutfs moun', 'scoutfs mkfs --quor', 'scoutfs watch --index m',
    'scoutfs archive ru', 'scoutfs archive run --onc'];
  const out = say('zsh', ['-f', '-c', `zmodload zsh/zpty; zpty z zsh -f -i
    zpty -w z 'PS1=; autoload -U compinit; compinit -u -D'
    zpty -w z "source '${folder}/scoutfs.zsh'"
    zpty -w z 'scoutfs() { printf "\\100%s\\100" "$*" }'
    ${lines.map((line) => `zpty -w z $'${line}\\t'; zpty -r -m z out '*@*@*'; print -r -- "$out"`)
      .join('\n')}`]).join('\n');
  t.strictSame([...out.matchAll(/@([^@]*)@/g)].map((m) => m[1]?.trim()),
    ['mount', 'mkfs --quorum-slot', 'watch --index meta', 'archive run', 'archive run --once']);
});
