/**
 * Builds the decoder of a stored JSON value from those of its parts (`observe/archive/stored.ts`).
 *
 * Invariant: an object keeps its unknown fields and their order, so that a value which is read,
 * changed and written back loses nothing that another release has put there.
 */
import { fieldsOf, listOf, malformed } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';

/** @param what names the value in an error @throws EUCLEAN */
export type Decoder<T> = (value: unknown, what: string) => T;

type Shape = Record<string, Decoder<unknown>>;
type OptionalNames<S extends Shape> =
  { [K in keyof S]: undefined extends ReturnType<S[K]> ? K : never }[keyof S];
type Decoded<S extends Shape> =
  { [K in Exclude<keyof S, OptionalNames<S>>]: ReturnType<S[K]> } &
  { [K in OptionalNames<S>]?: ReturnType<S[K]> };

export function numberOf(value: unknown, what: string): number {
  if (typeof value === 'number') return value;
  throw malformed(`${what} is not a number`);
}

export function booleanOf(value: unknown, what: string): boolean {
  if (typeof value === 'boolean') return value;
  throw malformed(`${what} is not true or false`);
}

export function object<S extends Shape>(shape: S): Decoder<Decoded<S>> {
  return (value, what) => {
    const fields = { ...fieldsOf(value, what) };
    for (const [name, decode] of Object.entries(shape)) {
      const decoded = decode(fields[name], what);
      if (name in fields) fields[name] = decoded;
    }
    return fields as Decoded<S>;
  };
}

/** An object whose fields have any names, and one type. */
export function dictionary<T>(decode: Decoder<T>): Decoder<Record<string, T>> {
  return (value, what) => Object.fromEntries(
    Object.entries(fieldsOf(value, what)).map(([name, each]) => [name, decode(each, what)]));
}

export function list<T>(decode: Decoder<T>): Decoder<T[]> {
  return (value, what) => listOf(value, what).map((each) => decode(each, what));
}

export function tuple<T extends unknown[]>(...decoders: { [I in keyof T]: Decoder<T[I]> }):
Decoder<Readonly<T>> {
  return (value, what) => {
    const items = listOf(value, what);
    return decoders.map((decode, i) => decode(items[i], what)) as T;
  };
}

export function nullable<T>(decode: Decoder<T>): Decoder<T | null> {
  return (value, what) => (value === null ? null : decode(value, what));
}

/** The value can be absent or null. */
export function optional<T>(decode: Decoder<T>): Decoder<T | null | undefined> {
  return (value, what) => (value === undefined || value === null ? value : decode(value, what));
}

/**
 * A malformed value counts as absent. Use it only where absence permits no release or deletion:
 * for checkpoints and stamps, and for fields that are only compared with an expected value.
 */
export function advisory<T>(decode: Decoder<T>): Decoder<T | undefined> {
  return (value, what) => {
    if (value === undefined) return undefined;
    try {
      return decode(value, what);
    } catch (e) {
      if (asScoutfsError(e).code !== 'ARCHIVE_MALFORMED') throw e;
      return undefined;
    }
  };
}
