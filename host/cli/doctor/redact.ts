/**
 * Removes user-chosen names from text that is sent to third parties.
 *
 * Logs, control files and findings contain no file data, but they contain paths: mount points and
 * images, which may be in a home directory, and open files that blocked an unmount. A known path
 * gets the same placeholder everywhere, so that the text stays readable. Any other path outside the
 * system directories is removed up to the furthest point where it could end. Process names are
 * removed too. When in doubt, more is removed rather than less.
 */
import { isDevicePath } from './facts.js';
import type { Facts } from './finding.js';

/** System directories, whose names are not private. /lib-archive must not match. */
const SYSTEM =
  '(?:dev(?!\\/shm\\/)|proc|sys|sbin|bin|usr|lib|etc|run\\/scoutfs|run\\/mount)(?=[\\s/,:\'"`)]|$)';
/** What may follow a path in our messages. A path may contain spaces. */
const END = '(?=: |[\'"`)\\n]|$)';
const PATH = new RegExp(`(^|[\\s'"\`(=,:])\\/(?!${SYSTEM})[^\\s/](?:.*?)${END}`, 'gm');
const BELOW = new RegExp(`(<[a-z ]+\\d*>)\\/.*?${END}`, 'gm');
/** The list of processes, each with a file, that kept a mount busy. */
const USERS = /\bin use: .*$/gm;
const PROGRAM = /[^\s:,;(][^:,;(\n]{0,15} \(process (\d+)\)/g;

/** @returns a function that redacts a text */
export function redactor(f: Facts, programDir: string): (text: string) => string {
  const known = new Map<string, string>([[programDir, '<program>']]);
  const add = (path: string, what: string): void => {
    if (path.length > 1 && !isDevicePath(path) && !known.has(path)) {
      const name = `<${what} ${known.size}>`;
      known.set(path, name);
      known.set(path.replaceAll(' ', '\\040'), name); // as escaped in the mount table
    }
  };
  for (const { mount: m } of f.mounts) add(m.mountPoint, 'mount point');
  for (const dir of f.dead) add(dir, 'mount point');
  for (const v of f.volumes) {
    add(v.meta.path, 'metadata device');
    if (v.data !== null) add(v.data.path, 'data device');
  }
  for (const l of f.logs) add(l.path, 'log');
  const longestFirst = [...known].sort(([a], [b]) => b.length - a.length);
  return (text) => {
    let shown = text.replace(USERS, 'in use: <programs>')
      .replace(PROGRAM, '<program> (process $1)');
    for (const [path, name] of longestFirst) shown = shown.replaceAll(path, name);
    return shown.replace(/<program>(\/[\w.-]+\.js)/g, 'program:$1').replace(BELOW, '$1/<path>')
      .replace(PATH, '$1<path>');
  };
}
