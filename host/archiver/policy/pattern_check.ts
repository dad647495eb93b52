/**
 * Finds the patterns of a policy that do not match what their author meant. That is dangerous,
 * because the files silently fall under a later rule. The parser accepts them, because stored
 * policies can have them.
 *
 * Every finding names the pattern and what to write instead. The volume is only read, and the
 * search for directories is bounded, so a large volume can have a directory that is not found.
 */
import type { Volume } from '../volume/volume.js';
import { globMatcher } from './glob.js';
import { writtenPatterns } from './parser.js';
import { quote } from './yaml.js';

/** For all patterns together. Patterns without wildcards do not count. */
const ENTRIES_MAX = 2000;
const WILDCARD = /[*?[{\\]/;

export interface MountPoint {
  dir: string;
  /** The directory of the volume that is mounted there: `/`, unless it is a bind mount. */
  root: string;
}

interface PatternFinding {
  /** As the parser has normalized it. */
  pattern: string;
  /** Otherwise it matches a directory, but can match files too. */
  neverMatches: boolean;
  text: string;
}

/** Splits at the commas that are not escaped or in braces or brackets. */
function splitAtCommas(text: string): string[] {
  const parts = [''];
  let depth = 0;
  for (const [token] of text.matchAll(/\\.|\[[^\]]*\]|./gs)) {
    depth += token === '{' ? 1 : token === '}' ? -1 : 0;
    parts.push(...token === ',' && depth === 0 ? [''] : [(parts.pop() ?? '') + token]);
  }
  return parts.map((part) => part.trim());
}

/** The leading components of a pattern that have no wildcard. */
function literalPart(pattern: string): string[] {
  const names = pattern.split('/');
  const end = names.findIndex((name) => WILDCARD.test(name));
  return end < 0 ? names : names.slice(0, end);
}

/** Paths have no empty name and no `.`, and the parser handles slashes only outside braces. */
function checkSyntax(written: string, pattern: string): string | null {
  if (/^[“”„‘’]/.test(written)) return 'has typographic quotes; use straight ones (")';
  if (pattern.split('/').includes('.')) {
    return "has the name '.', which no path has: omit it, or write '**' for all files";
  }
  if (/^\{([^{}]*,)?\.?\/|\/(,[^{}]*)?\}$/.test(pattern)) {
    return "begins or ends with '/' inside braces: write a list of patterns instead";
  }
  return null;
}

class PatternChecker {
  private entriesLeft = ENTRIES_MAX;

  constructor(private readonly volume: Volume | null,
    private readonly mounts: readonly MountPoint[]) {}

  /** @param pattern `written` as the parser has normalized it */
  async whyNeverMatches(written: string, pattern: string): Promise<string | null> {
    const why = checkSyntax(written, pattern) ?? await this.checkCommas(written, pattern) ??
      await this.checkMountPoint(written, pattern);
    return why ?? (WILDCARD.test(pattern) ? null : this.checkDirectory(written, pattern));
  }

  async checkDirectory(written: string, pattern: string): Promise<string | null> {
    // A last component such as `*` or `*.d` is meant for files, whatever else it matches.
    if (/[*?][^/]*$/.test(pattern)) return null;
    const directory = await this.findDirectory(pattern);
    return directory === null ? null : `names the directory ${quote(directory)}, but matches only `
      + `files: write ${quote(`${written}/`)} for the files below it`;
  }

  private async checkCommas(written: string, pattern: string): Promise<string | null> {
    const parts = splitAtCommas(written);
    const literal = literalPart(pattern).join('/');
    if (parts.length === 1 || (literal.includes(',') && await this.typeOf(literal) !== null)) {
      return null;
    }
    return `is one pattern, not a list: write [${parts.filter((part) => part !== '').map(quote)
      .join(', ')}], or \\, for a comma in a name`;
  }

  private async checkMountPoint(written: string, pattern: string): Promise<string | null> {
    const [mount] = this.mounts.filter(({ dir }) => `/${pattern}/`.startsWith(`${dir}/`))
      .sort((a, b) => b.dir.length - a.dir.length);
    if (mount === undefined) return null;
    // A volume on /data can have a directory `data`.
    if (written.startsWith('./')) return null;
    const isRelative = !written.startsWith('/');
    if (isRelative && await this.typeOf(mount.dir.slice(1)) !== null) return null;

    const rest = pattern.slice(mount.dir.length) || '**';
    const other = isRelative ? `, or ${quote(`./${written}`)} for a directory of that name` : '';
    return `starts with the mount point ${quote(mount.dir)}, but patterns start at the root of `
      + `the volume: write ${quote(`${mount.root}/${rest}`.replace(/^\/+/, ''))}${other}`;
  }

  /** Breadth first, from the literal part of the pattern. */
  private async findDirectory(pattern: string): Promise<string | null> {
    const start = literalPart(pattern).join('/');
    if (start === pattern) return await this.typeOf(start) === 'directory' ? start : null;
    const matches = globMatcher(pattern);
    const depthMax = pattern.includes('**') ? Infinity : pattern.split('/').length;
    const queue = [start];
    for (const parent of queue) {
      if (this.entriesLeft <= 0) break;
      await using directory = await this.volume?.openPath(parent || '.').catch(() => null);
      if (directory?.posix.type !== 'directory') continue;
      for await (const { name } of directory.entries()) {
        if (--this.entriesLeft < 0) break;
        const path = parent === '' ? name.toString() : `${parent}/${name.toString()}`;
        if (matches(path) && await this.typeOf(path) === 'directory') return path;
        if (path.split('/').length < depthMax) queue.push(path);
      }
    }
    return null;
  }

  private async typeOf(path: string): Promise<string | null> {
    await using inode = await this.volume?.openPath(path).catch(() => null);
    return inode?.posix.type ?? null;
  }
}

/**
 * @param text of a valid policy
 * @param volume null for one that is yet to be created
 * @param mounts of this volume
 */
export async function patternFindings(text: string, volume: Volume | null,
  mounts: readonly MountPoint[]): Promise<PatternFinding[]> {
  const findings: PatternFinding[] = [];
  const checker = new PatternChecker(volume, mounts);
  for (const { rule, written, pattern } of writtenPatterns(text)) {
    const mistake = await checker.whyNeverMatches(written, pattern);
    // An unreadable directory must not prevent a change of the policy.
    const why = mistake ?? await checker.checkDirectory(written, pattern).catch(() => null);
    if (why === null) continue;

    findings.push({ pattern, neverMatches: mistake !== null,
      text: `rule ${rule + 1}: pattern ${quote(written)} ${why}` });
  }
  return findings;
}
