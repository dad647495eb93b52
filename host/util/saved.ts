/**
 * State that crosses a restart of the daemon, and its JSON form. Values that JSON lacks are tagged:
 * `{"$bigint": "1"}`, `{"$number": "Infinity"}` and `{"$bytes": "BASE64"}`.
 *
 * Invariant: a value that would not come back as it was, such as a Map, is refused.
 */

/** What a class saves. */
export type Saved<T extends { save(...args: never[]): unknown }> = ReturnType<T['save']>;

export function encodeSaved(state: unknown): string {
  return JSON.stringify(tagged(state));
}

export function decodeSaved(text: string): unknown {
  return untagged(JSON.parse(text));
}

function mapValues(object: object, convert: (value: unknown) => unknown): unknown {
  if (Array.isArray(object)) return object.map(convert);
  return Object.fromEntries(Object.entries(object).map(([key, value]) => [key, convert(value)]));
}

function tagged(value: unknown): unknown {
  if (typeof value === 'number') return Number.isFinite(value) ? value : { $number: `${value}` };
  if (typeof value === 'bigint') return { $bigint: `${value}` };
  if (typeof value === 'function') throw new TypeError('a function cannot be saved');
  if (typeof value !== 'object' || value === null) return value;
  if (value instanceof Uint8Array) return { $bytes: Buffer.from(value).toString('base64') };

  const isPlain = Array.isArray(value) || Object.getPrototypeOf(value) === Object.prototype;
  if (!isPlain) throw new TypeError(`a ${value.constructor.name} cannot be saved`);
  return mapValues(value, tagged);
}

function untagged(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value;
  if ('$number' in value) return Number(value.$number);
  if ('$bigint' in value) return BigInt(String(value.$bigint));
  if ('$bytes' in value) return new Uint8Array(Buffer.from(String(value.$bytes), 'base64'));
  return mapValues(value, untagged);
}
