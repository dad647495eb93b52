/**
 * Turns the shell examples of a Markdown page into one script.
 *
 * Every fenced block names its language, and every `sh` block runs unless the comment directly
 * before it gives a reason. Indented code is rejected, so no example escapes unnoticed.
 *
 *   <!-- not run: REASON -->     skips the next block
 *   <!-- setup: SHELL -->        hidden commands that prepare the next examples
 *   <!-- check: SHELL -->        hidden commands that verify the previous ones
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { repoDir } from './shared.js';

export interface Examples {
  /** The commands in page order, each step with the line on which it starts. */
  steps: { line: number; shell: string }[];
  /** Number of visible blocks among the steps. */
  blocks: number;
  /** Violations of the convention. */
  errors: string[];
}

const DIRECTIVE = /^<!-- (not run|setup|check): (\S.*?) -->$/;
const FENCE = /^( *)```(.*)$/;
/** Shell code under one of these names would silently not run. */
const OTHER_SHELLS = new Set(['bash', 'shell', 'console', 'zsh']);

export function parseExamples(markdown: string): Examples {
  const found: Examples = { steps: [], blocks: 0, errors: [] };
  const lines = markdown.split('\n');
  let skipNext = false;
  for (let i = 0; i < lines.length; i++) {
    const text = lines[i] ?? '';
    const line = i + 1;
    const error = (what: string): void => { found.errors.push(`line ${line}: ${what}`); };
    const [, kind, argument = ''] = DIRECTIVE.exec(text.trim()) ?? [];
    const [, indent, language = ''] = FENCE.exec(text) ?? [];
    if (indent !== undefined) {
      const end = lines.indexOf(`${indent}\`\`\``, i + 1);
      if (end < 0) {
        error('unterminated block');
        break;
      }
      if (language === '' || OTHER_SHELLS.has(language)) error('use sh, text or another language');
      if (language === 'sh' && !skipNext) {
        const shell = lines.slice(i + 1, end).map((l) => l.slice(indent.length)).join('\n');
        found.steps.push({ line, shell });
        found.blocks++;
      }
      skipNext = false;
      i = end;
    } else if (kind === 'not run') {
      skipNext = true;
    } else if (kind !== undefined) {
      found.steps.push({ line, shell: argument });
    } else if (/^\s*<!--\s*(not run|setup|check)/.test(text)) {
      error('a directive needs an argument and must fit on one line');
    } else if (text.trim() !== '') {
      if (skipNext) error('"not run" is not followed by a block');
      if (/^( {4}|\t)/.test(text) && lines[i - 1] === '') error('indented code; use a fence');
      skipNext = false;
    }
  }
  return found;
}

/**
 * A bash script that stops at the first failure. `set -e` ignores a failure on the left of `&&`,
 * so the status of each step is checked as well.
 */
export function scriptOf({ steps }: Examples): string {
  return ['set -e -o pipefail', ...steps.map(({ line, shell }) =>
    `echo '== line ${line}'\n${shell}\n[ $? = 0 ]`), ''].join('\n');
}

/** The first fenced block of a page in docs/ that contains `text`, with its last newline. */
export function manualBlock(page: string, text: string): string {
  const markdown = readFileSync(join(repoDir, 'docs', page), 'utf8');
  const found = [...markdown.matchAll(/^```\w+\n([^]*?)^```$/gm)]
    .map(([, body = '']) => body).find((body) => body.includes(text));

  if (found === undefined) throw new Error(`docs/${page} has no block with ${text}`);
  return found;
}
