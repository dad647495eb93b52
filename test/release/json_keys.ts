/**
 * The key paths and value types of `--json` output, and what a later release has taken away.
 *
 *   {"targets": [{"name": "near"}]}   gives   COMMAND --json                    object
 *                                             COMMAND --json .targets           array
 *                                             COMMAND --json .targets[]         object
 *                                             COMMAND --json .targets[].name    string
 *
 * The paths of a command are the union over all its outputs in json_scenario.ts. A path that had
 * several types lists them all, as in `null|string`.
 */

/** The types of each key path. */
export type JsonKeys = Record<string, string>;

function typeOf(value: unknown): string {
  return value === null ? 'null' : Array.isArray(value) ? 'array' : typeof value;
}

/** Adds the paths of one output of a command. */
export function addKeys(keys: JsonKeys, command: string, value: unknown, path = ''): void {
  const name = `${command} --json ${path}`.trimEnd();
  keys[name] = [...new Set([...keys[name]?.split('|') ?? [], typeOf(value)])].sort().join('|');
  if (Array.isArray(value)) {
    for (const item of value) addKeys(keys, command, item, `${path}[]`);
  } else if (typeof value === 'object' && value !== null) {
    for (const [key, item] of Object.entries(value)) addKeys(keys, command, item, `${path}.${key}`);
  }
}

/** Whether a value is null can depend on timing, so only the other types are compared. */
function isSameType(was: string, now: string): boolean {
  const definite = (types: string): string => types.split('|').filter((t) => t !== 'null').join();
  return was === 'null' || definite(was) === definite(now);
}

/** The keys that have disappeared or changed their type, one line each. */
export function jsonBreaks(was: JsonKeys, now: JsonKeys): string[] {
  return Object.entries(was).flatMap(([name, types]) => {
    const found = now[name];
    if (found === undefined) return [`${name}: removed`];
    return isSameType(types, found) ? [] : [`${name}: was ${types}, is now ${found}`];
  });
}
