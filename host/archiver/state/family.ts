/**
 * The form in which `keys.ts` and `xattrs.ts` declare the families of `arc.*` xattrs. A *family* is
 * a name with uppercase placeholders, such as `arc.cursor.NAME`, without `scoutfs.hide.`.
 *
 * Invariant: every xattr that the manager writes is in a declared family. Tests check that, and
 * remove and roll back each family to check its `ifLost`.
 */
import type { Decoder } from './decoders.js';

const HIDDEN = 'scoutfs.hide.';
const PLACEHOLDER = /\[?[A-Z]/;

export interface Loss {
  outcome: 'restored' | 'rewritten' | 'gone';
  text: string;
}

/** The agent gets the same value back from a copy. */
export const restored = (text: string): Loss => ({ outcome: 'restored', text });
/** The agent's routine work writes a new value. */
export const rewritten = (text: string): Loss => ({ outcome: 'rewritten', text });
/** It can stay absent until the event or command that wrote it recurs. */
export const gone = (text: string): Loss => ({ outcome: 'gone', text });

/** Both texts are Markdown, for `reference.ts`. */
interface Description {
  meaning: string;
  ifLost: Loss;
}

export interface Family extends Description {
  pattern: string;
  /** The full name of the xattr, up to the first placeholder. */
  xattr: string;
}

/** One xattr of the file `state`, for `State`. */
export interface StateKey<T> {
  /** `arc.NAME` */
  name: string;
  xattr: string;
  /** @returns undefined for a malformed value that is `advisory` */
  decode: Decoder<T | undefined>;
}

export interface StateKeys<T> extends Family {
  /** @param suffix replaces the placeholder */
  of(suffix: string | number): StateKey<T>;
}

/** The type of the values of a declaration. */
export type ValueOf<K> =
  K extends StateKey<infer T> ? T : K extends StateKeys<infer T> ? T : never;

interface KeyDescription<T> extends Description {
  decode: Decoder<T>;
}

function declare(pattern: string, { meaning, ifLost }: Description): Family {
  const [fixed = ''] = pattern.split(PLACEHOLDER);
  return { pattern, xattr: HIDDEN + fixed, meaning, ifLost };
}

/** @param decodedBy the module below host/ that reads the values */
export function family(pattern: string, decodedBy: string, description: Description):
Family & { decodedBy: string } {
  return { decodedBy, ...declare(pattern, description) };
}

export function stateKey<T>(name: string, description: KeyDescription<T | undefined>):
Family & StateKey<T> {
  return { name, decode: description.decode, ...declare(name, description) };
}

/** @param pattern ends with its only placeholder */
export function stateKeys<T>(pattern: string, description: KeyDescription<T | undefined>):
StateKeys<T> {
  const declared = declare(pattern, description);
  const of = (suffix: string | number): StateKey<T> => {
    const xattr = `${declared.xattr}${suffix}`;
    return { name: xattr.slice(HIDDEN.length), xattr, decode: description.decode };
  };
  return { of, ...declared };
}
