/**
 * The pages of an S3 listing, and the keys in them.
 *
 * Invariant: a listing is complete or throws; a page that cannot be continued is never taken for
 * the last.
 */
import type { XmlElement } from '@rgrove/parse-xml';
import type { S3Client, S3Request } from './s3_client.js';
import { children, field } from './s3_client.js';
import type { ObjectEntry } from './target.js';
import { checkPrefix, isKey } from './target.js';

/** A key in a listing. Those of other applications may be anything, hence the URL encoding. */
export function listedKey(page: XmlElement, parent: XmlElement, name: string): string {
  const text = field(parent, name);
  return field(page, 'EncodingType') === 'url'
    ? new URLSearchParams(`k=${text.replaceAll('&', '%26')}`).get('k') ?? '' : text;
}

/** The key of an entry within the target; null unless it is valid and begins with `prefix`. */
export function ownKey(client: S3Client, page: XmlElement, entry: XmlElement, prefix: string):
string | null {
  const listed = listedKey(page, entry, 'Key');
  const key = listed.slice(client.prefix.length);
  return listed.startsWith(client.prefix + prefix) && isKey(key) ? key : null;
}

export async function* listPages(client: S3Client, prefix: string, query: Record<string, string>,
  root: string, continuation: (page: XmlElement) => Record<string, string>):
AsyncGenerator<XmlElement> {
  checkPrefix(client.spec.name, prefix);
  const seen = new Set<string>();
  for (let next: [string, string][] = []; ;) {
    const request: S3Request = { method: 'GET', key: null, query: {
      ...query, ...Object.fromEntries(next),
      'encoding-type': 'url', 'prefix': client.prefix + prefix,
    } };
    const page = await client.call(request, root);
    yield page;
    if (field(page, 'IsTruncated') !== 'true') return;
    next = Object.entries(continuation(page)).filter(([, value]) => value !== '');
    if (next.length === 0 || seen.has(next.join())) {
      throw client.error(request, 'down', 'the listing is truncated and does not advance');
    }
    seen.add(next.join());
  }
}

export async function* listObjects(client: S3Client, prefix: string, after?: string):
AsyncGenerator<ObjectEntry> {
  const start = after === undefined ? {} : { 'start-after': client.prefix + after };
  const pages = listPages(client, prefix, { 'list-type': '2', ...start }, 'ListBucketResult',
    (page) => ({ 'continuation-token': field(page, 'NextContinuationToken') }));
  for await (const page of pages) {
    for (const entry of children(page, 'Contents')) {
      const key = ownKey(client, page, entry, prefix);
      if (key !== null) yield { key, size: Number(field(entry, 'Size')) };
    }
  }
}

export async function firstOf<T>(items: AsyncGenerator<T>): Promise<T | null> {
  const first = await items.next();
  await items.return(undefined);
  return first.done === true ? null : first.value;
}
