/**
 * Finds the lifecycle rule that will delete a bucket's containers, catalogue or marker.
 *
 * Two sources count, because each has gaps. The bucket's configuration needs a permission. The
 * header of an object needs none, but Garage sends none, and MinIO none before a transition.
 *
 * Invariants
 *   - a configuration that cannot be read fails no check, so that the releases of a running site
 *     continue. `denial` tells it from a bucket without rules.
 *   - Object Lock is no excuse: a lock ends unless an agent extends it, and the rule does not
 */
import { serverTimeMs } from '../../env/calendar.js';
import type { HttpResponse } from '../../env/http_client.js';
import { nowMs } from '../../observe/archive/stored.js';
import { MINUTE_MS } from '../tuning.js';
import type { Form } from './marker.js';
import { MARKER_KEY, formOf } from './marker.js';
import type { S3Client, S3Request } from './s3_client.js';
import { ANY_ROOT, S3Error } from './s3_client.js';
import { firstOf, listObjects } from './s3_listing.js';
import type { Expiry, Rule } from './s3_rules.js';
import { HEX_DIGIT, expiriesOf, parseRules } from './s3_rules.js';
import { ExpiryError, unlessMissing } from './target.js';

/** A recovery needs no dump. In each of these, the first key is that of the oldest object. */
const NEEDED_PREFIXES = ['c/', 'n/', MARKER_KEY];

const RANDOM = HEX_DIGIT.repeat(8);
const CONTAINER_EXTENSIONS: Readonly<Record<Form, string>> =
  { plain: '.tar', compressed: '.tar.gz', encrypted: '.tar.gz.age' };

/** Below `n/`, only the parts have an extension; index tables and owner records have none. */
function endingsOf(prefix: string, form: Form): string[] {
  if (prefix.startsWith('c/')) return [RANDOM + CONTAINER_EXTENSIONS[form]];
  const sealed = form === 'encrypted' ? '.age' : '';
  return [`${RANDOM}.gz${sealed}`, RANDOM + sealed];
}

/** Empty if it is unknown. */
function classOf(head?: HttpResponse | null): string {
  return head?.header('x-goog-storage-class') ?? head?.header('x-amz-storage-class') ?? '';
}

function announcedExpiries(head: HttpResponse | null, rules: readonly Rule[]): Expiry[] {
  const header = head?.header('x-amz-expiration') ?? '';
  const date = /expiry-date="([^"]*)"/.exec(header)?.[1] ?? head?.header('x-goog-expiration');
  const atMs = serverTimeMs(date);
  const id = /rule-id="([^"]*)"/.exec(header)?.[1] ?? '';
  const rule = new URLSearchParams(`id=${id.replaceAll('&', '%26')}`).get('id') ?? '';

  // Ceph also announces a rule for noncurrent versions.
  const named = rules.filter(({ name }) => [id, rule].includes(name));
  const isHarmless = named.length > 0 && named.every(({ deletions }) => deletions.length === 0);
  return Number.isNaN(atMs) || isHarmless ? [] : [{ rule, atMs }];
}

export class S3Lifecycle {
  /** The server's reply, if the last check could not read the configuration. */
  denial: string | null = null;
  private last: { untilMs: number; rules: Rule[]; first: Expiry | undefined } | null = null;

  constructor(private readonly client: S3Client) {}

  async check(key?: string, onProgress?: () => void): Promise<void> {
    const atMs = this.client.env.clock.monotonicMs();
    if (this.last === null || atMs >= this.last.untilMs) {
      const rules = await this.readRules();
      const first = await this.firstExpiry(rules, onProgress);
      this.last = { untilMs: atMs + MINUTE_MS, rules, first };
    }

    const { rules } = this.last;
    let found = this.last.first;
    if (key !== undefined) found ??= this.ownExpiries(key, await this.head(key), rules)[0];
    if (found === undefined) return;
    throw new ExpiryError(this.client.spec.name, found.rule, found.atMs, found.unknown);
  }

  private async readRules(): Promise<Rule[]> {
    const request: S3Request =
      { method: 'GET', key: null, query: { lifecycle: '' }, isOptional: true };
    try {
      const rules = parseRules(await this.client.call(request, ANY_ROOT));
      this.denial = null;
      return rules;
    } catch (e) {
      const isReply = e instanceof S3Error &&
        (e.kind !== 'down' || (e.status < 500 && e.s3Code === ''));
      if (!isReply) throw e;

      const hasNone = e.kind === 'missing' || [404, 501].includes(e.status) ||
        e.s3Code === 'NotImplemented';
      const reply = e.status === 0 ? 'an invalid reply' : `HTTP ${e.status} ${e.s3Code}`.trim();
      this.denial = hasNone ? null : reply;
      return [];
    }
  }

  private async firstExpiry(rules: readonly Rule[], onProgress?: () => void):
  Promise<Expiry | undefined> {
    const heads = new Map<string, HttpResponse | null>();
    for (const prefix of NEEDED_PREFIXES) {
      onProgress?.();
      const key =
        prefix === MARKER_KEY ? prefix : (await firstOf(listObjects(this.client, prefix)))?.key;
      const head = await this.head(key).catch((e: unknown) => {
        // One unreadable container must not stop all releases, each of which checks its own.
        if (prefix === 'c/' && e instanceof S3Error && e.status > 0) return null;
        throw e;
      });
      heads.set(prefix, head);
    }

    const defaultClass = classOf(heads.get(MARKER_KEY));
    const found = [...heads].flatMap(([prefix, head]) => [
      ...this.configuredExpiries(prefix, head, rules, defaultClass),
      ...announcedExpiries(head, rules),
    ]);
    return found.sort((a, b) => a.atMs - b.atMs)[0];
  }

  /** A rule can have a condition, such as a date of creation, that no sampled object meets. */
  private ownExpiries(key: string, head: HttpResponse | null, rules: readonly Rule[]): Expiry[] {
    const isNeeded = NEEDED_PREFIXES.some((prefix) => key.startsWith(prefix));
    const configured = isNeeded ? this.configuredExpiries(key, head, rules) : [];
    return [...configured, ...announcedExpiries(head, rules)];
  }

  /** @param head null for an object that is stored now */
  private configuredExpiries(prefix: string, head: HttpResponse | null, rules: readonly Rule[],
    defaultClass = ''): Expiry[] {
    const { env, spec, prefix: root } = this.client;
    const createdMs = serverTimeMs(head?.header('last-modified')) || nowMs(env.clock);
    const endings = prefix === MARKER_KEY ? [root + prefix] : endingsOf(prefix, formOf(spec));

    const written = prefix.startsWith('c/') ? spec.storageClass : null;
    const stored = head === null ? written ?? defaultClass : classOf(head);
    const classes = [stored, written ?? stored];
    return expiriesOf(rules, { prefix: root + prefix, endings, classes, createdMs });
  }

  private async head(key?: string): Promise<HttpResponse | null> {
    if (key === undefined) return null;
    return this.client.call({ method: 'HEAD', key, isUnrouted: true }).catch(unlessMissing);
  }
}
