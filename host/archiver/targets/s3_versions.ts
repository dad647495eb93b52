/**
 * The versions of the objects in an S3 bucket. With versioning, a plain DELETE only adds a delete
 * marker, and the data stays stored and billed.
 *
 * Invariants
 *   - delete markers are removed last, so that a deleted object never reappears
 *   - a bucket without versioning needs no permission for versions, and no support for them
 */
import type { XmlElement } from '@rgrove/parse-xml';
import { parseDate } from '../../env/calendar.js';
import type { HttpResponse } from '../../env/http_client.js';
import { nowMs } from '../../observe/archive/stored.js';
import { MARKER_KEY } from './marker.js';
import { LockedError } from './object_lock.js';
import type { S3Client, S3Request } from './s3_client.js';
import { ANY_ROOT, S3Error, children, field } from './s3_client.js';
import { firstOf, listObjects, listPages, listedKey, ownKey } from './s3_listing.js';
import type { ObjectEntry, Versions } from './target.js';
import { TargetError, checkKey, detailOf, failureOf, unlessMissing } from './target.js';

/** What the archive replaces all the time. A site may want the old versions of everything else. */
const SHORT_LIVED = /^(?:d\/|n\/index|n\/owner|probe\.)/;
const PERMISSIONS = 's3:ListBucketVersions and s3:DeleteObjectVersion';
/** The `s3Code` of the error for a listing of objects in place of versions. */
const UNEXPECTED_LISTING = 'UnexpectedListing';
const BATCH_VERSIONS = 1000;
const WARNING_INTERVAL_MS = 86_400_000;

export interface Retention {
  mode: string;
  /** 0 without a lock. */
  untilMs: number;
}

/** An object from before the bucket had versioning has the id `null`. */
export function versionIdOf(entry: XmlElement): string {
  return field(entry, 'VersionId') || field(entry, 'Generation') || 'null';
}

function continuationOf(page: XmlElement): Record<string, string> {
  if (page.name === 'ListBucketResult') {
    return { 'marker': listedKey(page, page, 'NextMarker'),
      'generation-marker': field(page, 'NextGenerationMarker') };
  }
  return { 'key-marker': listedKey(page, page, 'NextKeyMarker'),
    'version-id-marker': field(page, 'NextVersionIdMarker') };
}

function showsVersioning(reply: HttpResponse | null): boolean {
  return (reply?.header('x-amz-version-id') ?? '') !== '' ||
    reply?.header('x-amz-delete-marker') === 'true';
}

/** A server without versioning rejects the listing of versions, or lists the objects instead. */
function isUnsupported(e: unknown): boolean {
  return e instanceof S3Error &&
    (e.status === 501 || e.s3Code === 'NotImplemented' || e.s3Code === UNEXPECTED_LISTING);
}

export class S3Versions implements Versions {
  warn: (text: string) => void = () => undefined;
  private warnedMs = -Infinity;
  /** Google Cloud Storage calls versions generations, and lists them in a format of its own. */
  private hasGenerations = false;

  constructor(private readonly client: S3Client) {}

  async *list(prefix: string): AsyncGenerator<ObjectEntry> {
    let lastKey = '';
    try {
      for await (const { key, size } of this.entries(prefix, 'Version')) {
        if (key !== lastKey) yield { key, size };
        lastKey = key;
      }
    } catch (e) {
      if (lastKey !== '' || !await this.isUnversioned(e)) throw this.withAdvice(e);
      yield* listObjects(this.client, prefix);
    }
  }

  async erase(key: string): Promise<void> {
    checkKey(this.client.spec.name, key);
    try {
      await firstOf(this.pages(key));
    } catch (e) {
      if (!await this.isUnversioned(e)) throw this.withAdvice(e);
      const reply = await this.deleteCurrent(key);
      if (reply?.header('x-amz-delete-marker') === 'true') throw this.withAdvice(e);
      if ((await firstOf(listObjects(this.client, key)))?.key === key) throw this.stillListed(key);
      return;
    }

    await this.deleteAll(key).catch((e: unknown) => { throw this.withAdvice(e); });
  }

  /** `Target.delete`. The object counts as deleted even if its versions have to stay. */
  async deleteObject(key: string): Promise<void> {
    const reply = await this.deleteCurrent(key);
    // Google's replies do not show versioning. A dump is worth a listing on any server.
    const mayHaveVersions = showsVersioning(reply) || key.startsWith('d/') ||
      reply?.header('x-guploader-uploadid') !== undefined;
    if (!mayHaveVersions || !SHORT_LIVED.test(key)) return;

    await this.deleteAll(key).catch((e: unknown) => {
      if (!(e instanceof TargetError)) throw e;
      const atMs = this.client.env.clock.monotonicMs();
      if (this.client.isClosed || atMs - this.warnedMs < WARNING_INTERVAL_MS) return;
      if (isUnsupported(e) && reply?.header('x-amz-delete-marker') !== 'true') return;
      if (!showsVersioning(reply) && !this.hasGenerations) return;

      this.warnedMs = atMs;
      const advice = e instanceof S3Error && e.status === 403 ? `allow ${PERMISSIONS}, or ` : '';
      this.warn('the bucket has versioning and keeps deleted dumps, leases and index tables; '
        + `${advice}expire noncurrent versions with a lifecycle rule: ${detailOf(e)}`);
    });
  }

  async *pages(prefix: string, after?: string): AsyncGenerator<XmlElement> {
    const { client } = this;
    const start = after === undefined ? {} : { 'key-marker': client.prefix + after };
    const pages = listPages(client, prefix, { versions: '', ...start }, ANY_ROOT, continuationOf);
    for await (const page of pages) {
      this.checkFormat(page);
      yield page;
    }
  }

  async deleteVersion(key: string, versionId: string): Promise<void> {
    const query = { [this.hasGenerations ? 'generation' : 'versionId']: versionId };
    await this.client.call({ method: 'DELETE', key, query }).catch(unlessMissing);
  }

  async retentionOf(key: string, versionId: string): Promise<Retention> {
    const request: S3Request = { method: 'GET', key, query: { retention: '', versionId } };
    const reply = await this.client.call(request, ANY_ROOT).catch((e: unknown) => {
      if (e instanceof S3Error && e.s3Code.includes('ObjectLockConfiguration')) return null;
      throw e;
    });
    return { mode: field(reply, 'Mode'),
      untilMs: parseDate(field(reply, 'RetainUntilDate'))?.ms ?? 0 };
  }

  /** @throws LockedError */
  async checkUnlocked(key: string, versionId: string): Promise<void> {
    const { spec, env } = this.client;
    const untilMs = (await this.retentionOf(key, versionId).catch(unlessMissing))?.untilMs ?? 0;
    if (untilMs >= nowMs(env.clock)) throw new LockedError(spec.name, key, untilMs);
  }

  private checkFormat(page: XmlElement): void {
    if (page.name === 'ListVersionsResult') return;

    const isListing = page.name === 'ListBucketResult';
    // `lock` relies on the order in which S3 lists versions.
    if (isListing && this.client.spec.lock === undefined) {
      this.hasGenerations ||= children(page, 'Version').length > 0 ||
        field(page, 'NextGenerationMarker') !== '';
      if (this.hasGenerations) return;
    }
    throw this.client.error({ method: 'GET', key: null }, 'down', 'the reply is not a '
      + 'ListVersionsResult; check the URL and addressing', isListing ? UNEXPECTED_LISTING : '');
  }

  private deleteCurrent(key: string): Promise<HttpResponse | null> {
    return this.client.call({ method: 'DELETE', key }).catch(unlessMissing);
  }

  /** In batches, because a listing cannot continue from a deleted version. */
  private async deleteAll(key: string): Promise<void> {
    let deleted = new Set<string>();
    for (let ids = await this.nextBatch(key); ids.length > 0; ids = await this.nextBatch(key)) {
      if (ids.some((id) => deleted.has(id))) throw this.stillListed(key);
      for (const id of ids) {
        await this.deleteVersion(key, id).catch((e: unknown) => this.explainRefusal(key, id, e));
      }
      deleted = new Set(ids);
    }
  }

  /** The ids of versions with data, or of delete markers once there are none. */
  private async nextBatch(key: string): Promise<string[]> {
    const versions: string[] = [];
    const markers: string[] = [];
    for await (const entry of this.entries(key, 'Version', 'DeleteMarker')) {
      const ids = entry.kind === 'Version' ? versions : markers;
      if (entry.key === key && ids.length < BATCH_VERSIONS) ids.push(entry.id);
      if (versions.length === BATCH_VERSIONS) break;
    }
    return versions.length > 0 ? versions : markers;
  }

  private async *entries(prefix: string, ...kinds: ('Version' | 'DeleteMarker')[]):
  AsyncGenerator<ObjectEntry & { id: string; kind: string }> {
    for await (const page of this.pages(prefix)) {
      for (const entry of kinds.flatMap((kind) => children(page, kind))) {
        const key = ownKey(this.client, page, entry, prefix);
        if (key === null) continue;
        yield { key, size: Number(field(entry, 'Size')), id: versionIdOf(entry), kind: entry.name };
      }
    }
  }

  /** A bucket's default retention, or an earlier policy, may have locked the version. */
  private async explainRefusal(key: string, versionId: string, refusal: unknown): Promise<never> {
    if (failureOf(refusal) === 'refused') {
      await this.checkUnlocked(key, versionId).catch((e: unknown) => {
        if (e instanceof LockedError) throw e;
      });
    }
    throw refusal;
  }

  /** @param e the error of a listing of versions */
  private async isUnversioned(e: unknown): Promise<boolean> {
    if (this.client.spec.lock !== undefined || this.hasGenerations) return false;
    if (isUnsupported(e)) return true;
    if (failureOf(e) !== 'refused') return false;

    // Versioning may have been enabled or suspended since the marker, the oldest object, was
    // written. An owner record is among the newest.
    const ownerRecord = await firstOf(listObjects(this.client, 'n/owner'));
    for (const key of [MARKER_KEY, ownerRecord?.key ?? []].flat()) {
      if (showsVersioning(await this.client.call({ method: 'HEAD', key }))) return false;
    }
    return true;
  }

  private withAdvice(e: unknown): unknown {
    if (!(e instanceof S3Error) || e.status !== 403) return e;
    return new TargetError(e.kind, e.target,
      `a bucket with versioning needs ${PERMISSIONS}: ${detailOf(e)}`);
  }

  private stillListed(key: string): TargetError {
    return this.client.error({ method: 'DELETE', key }, 'down',
      'the server accepts the deletion but still lists the object; try again later');
  }
}
