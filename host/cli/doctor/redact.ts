/**
 * Takes the names that users have given out of texts that go to somebody else.
 *
 * Logs, control files and findings have no contents of files, but paths: of mount points and
 * images, which may lie in somebody's home, and of open files that kept a mount from going.
 * Known paths get a stand-in that is the same everywhere, so that one can still see what is
 * meant; all other paths outside of the system's own folders go as far as they may reach. Names
 * of programs go with them. Too much is taken rather than too little.
 */
import { isDevicePath } from './facts.js';
import type { Facts } from './finding.js';

/** Folders whose names are the system's, not a user's; /lib-archive only begins like one. */
const SYSTEM =
  '(?:dev(?!\\/shm\\/)|proc|sys|sbin|bin|usr|lib|etc|run\\/scoutfs|run\\/mount)(?=[\\s/,:\'"`)]|$)';
/** What may come behind a path that we wrote into a text. A name may have blanks. */
const END = '(?=: |[\'"`)\\n]|$)';
const PATH = new RegExp(`(^|[\\s'"\`(=,:])\\/(?!${SYSTEM})[^\\s/](?:.*?)${END}`, 'gm');
const BELOW = new RegExp(`(<[a-z ]+\\d*>)\\/.*?${END}`, 'gm');
/** Those who kept a mount in use, each with a file. */
const USERS = /\bin use: .*$/gm;
const PROGRAM = /[^\s:,;(][^:,;(\n]{0,15} \(process (\d+)\)/g;

/** @returns what makes a text fit to be shown */
export function redactor(f: Facts, programDir: string): (text: string) => string {
  const known = new Map<string, string>([[programDir, '<program>']]);
  const add = (path: string, what: string): void => {
    if (path.length > 1 && !isDevicePath(path) && !known.has(path)) {
      const name = `<${what} ${known.size}>`;
      known.set(path, name);
      known.set(path.replaceAll(' ', '\\040'), name); // as the mount table has it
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
