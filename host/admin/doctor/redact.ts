/**
 * Removes user-chosen names from text that is sent to third parties.
 *
 * Logs, control files and findings contain no file data, but they contain paths: mount points and
 * images, which may be in a home directory, and open files that blocked an unmount. A known path
 * gets the same placeholder everywhere, so that the text stays readable. Mount points are also
 * learned from the logs, the mount table and /etc/fstab, because they may not be in use now. Any
 * other path outside the system directories is removed up to the point where it could end. Process
 * names are removed too. When in doubt, more is removed rather than less.
 */
import { printable } from '../../util/text.js';
import { isDevicePath } from './facts.js';
import type { Facts } from './finding.js';

/** System directories, whose names are not private. /lib-archive must not match. */
const SYSTEM =
  '(?:dev(?!\\/shm\\/)|proc|sys|sbin|bin|usr|lib|etc|run\\/scoutfs|run\\/mount)(?=[\\s/,:\'"`)]|$)';
/** What follows a path in our messages. A path may contain spaces, quotes and parentheses. */
const END = '(?=: |[\'"`)](?:[:,;] |\\.?$)|$)';
const PATH = new RegExp(`(^|[\\s'"\`(=,:])\\/(?!${SYSTEM})[^\\s/](?:.*?)${END}`, 'gm');
const BELOW = new RegExp(`(<[a-z ]+\\d*>)\\/.*?${END}`, 'gm');
/** The list of processes, each with a file, that kept a mount busy. */
const USERS = /\bin use: .*$/gm;
const PROGRAM = /[^\s:,;(][^:,;(\n]{0,15} \(process (\d+)\)/g;

/** A path's text and its escaped forms: in mount tables, JSON, logs, terminals and unit names. */
function spellings(path: string): string[] {
  const code = (c: string, base: number, digits: number): string =>
    c.charCodeAt(0).toString(base).padStart(digits, '0');
  const unit = Buffer.from(path.slice(1)).toString('latin1')
    .replace(/^\.|[^\w:./]/g, (c) => `\\x${code(c, 16, 2)}`).replaceAll('/', '-');
  return [
    path, path.replace(/[ \t\n\\]/g, (c) => `\\${code(c, 8, 3)}`),
    path.replace(/[ \t\n\\#]/g, (c) => `\\${code(c, 8, 3)}`), JSON.stringify(path).slice(1, -1),
    path.replace(/[\\\n\r]/g, (c) => JSON.stringify(c).slice(1, -1)),
    printable(path), Buffer.from(path).toString(), `${unit}.mount`, `@${unit}.service`,
  ];
}

/** Mount points that the bundle's other files name. */
function otherMountPoints({ system, logs }: Facts): string[] {
  const column = (file: string, nr: number): string[] => system.read(file).split('\n')
    .filter((line) => /\bscoutfs\b(?!-control)/.test(line) && !line.startsWith('#'))
    .map((line) => (line.trim().split(/[ \t]+/)[nr] ?? '')
      .replace(/\\([0-7]{3})/g, (_, octal: string) => String.fromCharCode(parseInt(octal, 8))));
  const logged = /^\S+ info \S+ mounted .*? at (\/[^\n]*)/gm;
  return [
    ...column('/etc/fstab', 1), ...column('/proc/self/mountinfo', 4),
    ...logs.flatMap((l) => [...l.text.matchAll(logged)].map(([, dir = '']) => dir)),
  ].filter((dir) => dir.startsWith('/') && !dir.startsWith('/run/scoutfs'));
}

/** @returns a function that redacts a text */
export function redactor(f: Facts, programDir: string): (text: string) => string {
  const known = new Map<string, string>([[programDir, '<program>']]);
  let count = 0;
  const add = (path: string, what: string): void => {
    if (path.length <= 1 || known.has(path)) return;
    count += 1;
    for (const spelling of spellings(path)) known.set(spelling, `<${what} ${count}>`);
  };
  for (const dir of [...f.mounts.map((m) => m.mount.mountPoint), ...f.dead,
    ...otherMountPoints(f)]) add(dir, 'mount point');
  for (const v of f.volumes) {
    if (!isDevicePath(v.meta.path)) add(v.meta.path, 'metadata device');
    if (v.data !== null && !isDevicePath(v.data.path)) add(v.data.path, 'data device');
  }
  for (const l of f.logs) add(l.path, 'log');
  // The lookahead keeps /mnt/a from matching in /mnt/archive, which would leave "rchive".
  const anyKnown = new RegExp(`(?:${[...known.keys()].sort((a, b) => b.length - a.length)
    .map((path) => path.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')).join('|')
  })(?=[\\s/'"\`),:;]|\\.?$)`, 'gm');
  return (text) => text.replace(anyKnown, (path) => known.get(path) ?? '<path>')
    .replace(USERS, 'in use: <programs>').replace(PROGRAM, '<program> (process $1)')
    .replace(/<program>(\/[\w.-]+\.js)/g, 'program:$1').replace(BELOW, '$1/<path>')
    .replace(PATH, '$1<path>');
}
