/**
 * Validates what the user's process sends to the agent's worker, which runs as root.
 *
 * Invariant: a result has only the declared fields, and no reference to its frame. The heap limit
 * does not cover buffers, so one retained byte must not keep a whole frame in memory.
 */
import { publicError } from '../../../observe/errors.js';

/** @throws ECONNABORTED, which ends the request */
type Parser<T> = (value: unknown) => T;

function malformed(): never {
  throw publicError('ECONNABORTED', 'the command sent a malformed reply to the agent');
}

export const expect = {
  boolean: (value: unknown): boolean => (typeof value === 'boolean' ? value : malformed()),
  number: (value: unknown): number => (Number.isFinite(value) ? value as number : malformed()),
  bigint: (value: unknown): bigint => (typeof value === 'bigint' ? value : malformed()),
  string: (value: unknown): string => (typeof value === 'string' ? value : malformed()),
  bytes: (max: number): Parser<Buffer> => (value) =>
    (Buffer.isBuffer(value) && value.length <= max ? Buffer.from(value) : malformed()),
  oneOf: <T extends string>(...words: T[]): Parser<T> => (value) =>
    words.find((word) => word === value) ?? malformed(),
  orNull: <T>(parse: Parser<T>): Parser<T | null> => (value) =>
    (value === null ? null : parse(value)),
  list: <T>(parse: Parser<T>): Parser<T[]> => (value) =>
    (Array.isArray(value) ? value.map((each) => parse(each)) : malformed()),
  object: <T>(fields: { [K in keyof T]: Parser<T[K]> }): Parser<T> => (value) =>
    Object.fromEntries(Object.entries<Parser<unknown>>(fields).map(([key, parse]) =>
      [key, parse((value as Record<string, unknown> | undefined)?.[key])])) as T,
};
