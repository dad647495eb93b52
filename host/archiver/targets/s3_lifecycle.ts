/**
 * Finds the lifecycle rule that will delete a bucket's containers, catalogue or marker.
 *
 * Two sources count, because each has gaps. The bucket's configuration needs a permission. The
 * header of an object needs none, but Garage sends none, and MinIO none before a transition.
 *
 * Invariants
 *   - only the expiration of current versions counts. A transition keeps the data.
 *   - Object Lock is no excuse: a lock ends unless an agent extends it, and the rule does not
 */
import type { XmlElement } from '@rgrove/parse-xml';
import { serverTimeMs } from '../../env/calendar.js';
import type { HttpResponse } from '../../env/http_client.js';
import { nowMs } from '../../observe/archive/stored.js';
import { DAY_MS, MINUTE_MS } from '../tuning.js';
import { MARKER_KEY } from './marker.js';
import type { S3Client } from './s3_client.js';
import { ANY_ROOT, S3Error, children, field } from './s3_client.js';
import { firstOf, listObjects } from './s3_listing.js';
import { ExpiryError, unlessMissing } from './target.js';

/** A recovery needs no dump. In each of these, the first key is that of the oldest object. */
const NEEDED_PREFIXES = ['c/', 'n/', MARKER_KEY];
/** The last time that has a date. */
const TIME_MS_MAX = 8.64e15;

interface Expiry {
  rule: string;
  atMs: number;
}

/** @returns NaN if the rule expires no current version */
function dueMs(rule: XmlElement, createdMs: number): number {
  const [expiration = null] = children(rule, 'Expiration');
  const days = Number(field(expiration, 'Days'));
  return days > 0 ? createdMs + days * DAY_MS : serverTimeMs(field(expiration, 'Date'));
}

/** The archive sets no tags. A filter by size can match any of its objects. */
function covers(rule: XmlElement, prefix: string): boolean {
  const [filter = rule] = children(rule, 'Filter');
  const [terms = filter] = children(filter, 'And');
  const rulePrefix = field(terms, 'Prefix') || field(rule, 'Prefix');
  return field(rule, 'Status') === 'Enabled' && children(terms, 'Tag').length === 0 &&
    (prefix.startsWith(rulePrefix) || rulePrefix.startsWith(prefix));
}

function announcedExpiry(head: HttpResponse | null, rules: readonly XmlElement[]): Expiry | null {
  const header = head?.header('x-amz-expiration') ?? '';
  const atMs = serverTimeMs(/expiry-date="([^"]*)"/.exec(header)?.[1]);
  const id = /rule-id="([^"]*)"/.exec(header)?.[1] ?? '';
  const rule = new URLSearchParams(`id=${id.replaceAll('&', '%26')}`).get('id') ?? '';

  // Ceph also announces a rule for noncurrent versions.
  const named = rules.filter((each) => [id, rule].includes(field(each, 'ID')));
  const isHarmless = named.length > 0 && named.every((each) => Number.isNaN(dueMs(each, 0)));
  return Number.isNaN(atMs) || isHarmless ? null : { rule, atMs };
}

export class S3Lifecycle {
  private last: { untilMs: number; rules: XmlElement[]; first: Expiry | null } | null = null;

  constructor(private readonly client: S3Client) {}

  async check(key?: string, onProgress?: () => void): Promise<void> {
    const atMs = this.client.env.clock.monotonicMs();
    if (this.last === null || atMs >= this.last.untilMs) {
      const rules = await this.readRules();
      const first = await this.firstExpiry(rules, onProgress);
      this.last = { untilMs: atMs + MINUTE_MS, rules, first };
    }

    const { rules, first } = this.last;
    const found = first ?? announcedExpiry(await this.head(key), rules);
    if (found !== null) throw new ExpiryError(this.client.spec.name, found.rule, found.atMs);
  }

  /** Empty if the bucket has none, or the key or the server cannot show them. */
  private async readRules(): Promise<XmlElement[]> {
    try {
      const request = { method: 'GET', key: null, query: { lifecycle: '' } } as const;
      return children(await this.client.call(request, ANY_ROOT), 'Rule');
    } catch (e) {
      const isReply = e instanceof S3Error &&
        (e.kind !== 'down' || (e.status < 500 && e.s3Code === ''));
      if (isReply) return [];
      throw e;
    }
  }

  private async firstExpiry(rules: readonly XmlElement[], onProgress?: () => void):
  Promise<Expiry | null> {
    const { client } = this;
    const found: Expiry[] = [];
    for (const prefix of NEEDED_PREFIXES) {
      onProgress?.();
      const key =
        prefix === MARKER_KEY ? prefix : (await firstOf(listObjects(client, prefix)))?.key;
      const head = await this.head(key).catch((e: unknown) => {
        // One unreadable container must not stop all releases, each of which checks its own.
        if (prefix === 'c/' && e instanceof S3Error && e.status > 0) return null;
        throw e;
      });
      const announced = announcedExpiry(head, rules);
      if (announced !== null) found.push(announced);

      const createdMs = serverTimeMs(head?.header('last-modified')) || nowMs(client.env.clock);
      for (const rule of rules.filter((each) => covers(each, client.prefix + prefix))) {
        const atMs = dueMs(rule, createdMs);
        if (atMs < TIME_MS_MAX) found.push({ rule: field(rule, 'ID'), atMs });
      }
    }

    return found.sort((a, b) => a.atMs - b.atMs)[0] ?? null;
  }

  private async head(key?: string): Promise<HttpResponse | null> {
    if (key === undefined) return null;
    return this.client.call({ method: 'HEAD', key, isUnrouted: true }).catch(unlessMissing);
  }
}
