/**
 * An S3 target with Object Lock. A lock protects one version of an object: anyone with the access
 * keys can still hide it behind a delete marker or a later version. The archive writes each key
 * once, so the first version is the object, and this target addresses no other.
 *
 * Invariants
 *   - it writes no delete marker and honours none. A deletion removes the versions themselves, so
 *     it frees their space, and fails with LockedError until their locks have ended.
 *   - a deletion removes the first version last, so that no other can take its place
 *   - it never shortens or bypasses a lock
 *   - `put` succeeds only after the server has confirmed the lock of that version. Some servers
 *     accept the lock headers and ignore them, as Ceph 16 does in a multipart upload.
 */
import { isoText, parseDate } from '../../env/calendar.js';
import { nowMs } from '../../observe/archive/stored.js';
import type { ObjectLock, S3Spec } from '../policy/policy.js';
import type { Locks, Original } from './object_lock.js';
import { S3Target } from './s3.js';
import type { S3Request } from './s3_client.js';
import { ANY_ROOT, S3Error, children, field } from './s3_client.js';
import { isLockedAtCreation, retainUntilMs } from './s3_headers.js';
import { firstOf, ownKey } from './s3_listing.js';
import type { Retention } from './s3_versions.js';
import { versionIdOf } from './s3_versions.js';
import type { Chunks, ObjectEntry, PutOptions, TargetEnv } from './target.js';
import { TargetError, checkKey, detailOf, failureOf } from './target.js';

/** Version ids never change, but an administrator can replace a lost object. */
const CACHE_MS = 600_000;
const CACHED_MAX = 20_000;
const CATALOGUE = 'n/';
const DUMPS = 'd/';
const CONTAINERS = 'c/';

export class LockedS3Target extends S3Target implements Locks {
  needsConfirmation = true;
  private readonly ids = new Map<string, string>();
  private clearedMs = -Infinity;
  private hasObjectLock = false;

  constructor(spec: S3Spec, private readonly lock: ObjectLock, private readonly env: TargetEnv) {
    super(spec, env);
    this.client.route = (request) => this.route(request);
  }

  protected override async upload(key: string, data: Chunks, options: PutOptions,
    isMultipart: boolean): Promise<void> {
    if (this.isIgnored(key, nowMs(this.env.clock))) {
      throw new TargetError('refused', this.name,
        'lock_ignore includes the present, so the catalogue cannot be written; end it earlier');
    }
    if (!isLockedAtCreation(key)) return super.upload(key, data, options, isMultipart);

    await this.uploadLocked(key, data, options, isMultipart).catch((e: unknown) => {
      if (!key.startsWith(CONTAINERS)) this.needsConfirmation = true;
      throw e;
    });
  }

  private async uploadLocked(key: string, data: Chunks, options: PutOptions,
    isMultipart: boolean): Promise<void> {
    const untilMs = this.retainUntilMs(key);
    await super.upload(key, data, options, isMultipart);
    options.onProgress?.();

    const original = await this.find(key);
    if (original === null) {
      throw this.client.error({ method: 'PUT', key }, 'down', 'the new object is not listed');
    }
    // Another client can see the key of a running upload, and store an unlocked version first.
    if (original.isHidden && key.startsWith(CONTAINERS)) {
      throw this.client.error({ method: 'PUT', key }, 'down', 'the new object is not the only '
        + "version of its key; if this recurs, check the bucket's access log");
    }
    this.cache().set(key, original.id);
    options.onProgress?.();

    await this.confirmLock(key, original.id, untilMs).catch(async (e: unknown) => {
      // A listed part would count for releases. The server refuses this if it is locked after all.
      if (key.startsWith(CATALOGUE) && !original.isHidden) {
        this.ids.delete(key);
        await this.versions.deleteVersion(key, original.id).catch(() => undefined);
      }
      throw e;
    });
  }

  override async *list(prefix: string, after?: string): AsyncGenerator<ObjectEntry> {
    for await (const { key, size, id } of this.originals(prefix, after)) {
      if (key.startsWith(CATALOGUE)) this.cache().set(key, id);
      yield { key, size };
    }
  }

  override async delete(key: string): Promise<void> {
    const original = await this.find(key);
    if (original === null) return;
    await this.versions.checkUnlocked(key, original.id);
    while (original.isHidden && await this.deleteLaterVersions(original));
    await this.versions.deleteVersion(key, original.id);
    this.ids.delete(key);
  }

  async checkBucket(): Promise<string | null> {
    const advice = 'lock needs a bucket with Object Lock enabled, and the permission '
      + 's3:GetBucketObjectLockConfiguration';
    const request: S3Request = { method: 'GET', key: null, query: { 'object-lock': '' } };
    const reply = await this.client.call(request, ANY_ROOT).catch((e: unknown) => {
      if (!(e instanceof S3Error) || e.kind !== 'refused') throw e;
      throw new TargetError('refused', this.name, `${advice}: ${detailOf(e)}`);
    });
    if (field(reply, 'ObjectLockEnabled') !== 'Enabled') {
      throw new TargetError('refused', this.name, advice);
    }
    this.hasObjectLock = true;
    return field(reply, 'Rule').trim() === '' ? null : `target ${this.name}: the bucket's default `
      + 'retention also locks replaced index tables and owner records; remove it, because lock '
      + 'protects the archive without it';
  }

  async *originals(prefix: string, after?: string): AsyncGenerator<Original> {
    for await (const original of this.firstVersions(prefix, after)) {
      if (!this.isIgnored(original.key, original.storedMs)) yield original;
    }
  }

  async extend(key: string, versionId?: string): Promise<void> {
    // A server that does not know this request could store its body as the object.
    if (!this.hasObjectLock) await this.checkBucket();
    await this.setLock(key, versionId ?? await this.idOf(key), this.retainUntilMs(key));
  }

  async confirm({ key, id, storedMs }: Original): Promise<void> {
    const untilMs = retainUntilMs(this.client.spec, key, storedMs);
    if (untilMs > nowMs(this.env.clock)) await this.confirmLock(key, id, 0, untilMs);
  }

  async lockedUntilMs(key: string): Promise<number> {
    return (await this.versions.retentionOf(key, await this.idOf(key))).untilMs;
  }

  private retainUntilMs(key: string): number {
    return retainUntilMs(this.client.spec, key, nowMs(this.env.clock));
  }

  /** Reads the lock of a version. If it falls short, sets it and reads it again. */
  private async confirmLock(key: string, id: string, untilMsMin: number,
    newUntilMs = this.retainUntilMs(key)): Promise<void> {
    const found = await this.readLock(key, id);
    const neededMs = Math.max(untilMsMin, nowMs(this.env.clock));
    if (found?.mode === this.lock.mode && found.untilMs >= neededMs) return;

    // An unreadable lock may have been set at any time until now, and cannot be shortened.
    const untilMs = Math.max(newUntilMs, found?.untilMs ?? this.retainUntilMs(key));
    await this.setLock(key, id, untilMs).catch((e: unknown) => {
      if (!(e instanceof S3Error) || e.kind !== 'refused') throw e;
      const permissions =
        `${found === null ? 's3:GetObjectRetention and ' : ''}s3:PutObjectRetention`;
      throw new TargetError('refused', this.name,
        `cannot lock a new object, which needs ${permissions}: ${detailOf(e)}`);
    });

    // For a key that may not read locks, the accepted request is the server's confirmation.
    if (found === null || (await this.versions.retentionOf(key, id)).untilMs >= untilMs) return;
    throw this.client.error({ method: 'PUT', key }, 'refused',
      'the server accepts a lock but does not store it; use another server, or remove lock');
  }

  /** @returns null without the permission s3:GetObjectRetention */
  private readLock(key: string, id: string): Promise<Retention | null> {
    return this.versions.retentionOf(key, id).catch((e: unknown) => {
      if (e instanceof S3Error && e.status === 403) return null;
      throw e;
    });
  }

  private async setLock(key: string, id: string, untilMs: number): Promise<void> {
    const set = (mode: string): Promise<unknown> => this.client.call({
      method: 'PUT', key, query: { retention: '', versionId: id },
      headers: { 'Content-Type': 'application/xml' },
      body: [Buffer.from('<Retention xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
        + `<Mode>${mode}</Mode><RetainUntilDate>${isoText(untilMs)}</RetainUntilDate>`
        + '</Retention>')],
    });
    await set(this.lock.mode).catch(async (e: unknown) => {
      if (failureOf(e) !== 'refused') throw e;
      // An earlier policy may have set a longer lock, or another mode.
      const present = await this.versions.retentionOf(key, id);
      if (present.untilMs >= untilMs) return;
      if (present.mode === '' || present.mode === this.lock.mode) throw e;
      await set(present.mode);
    });
  }

  /** Containers need no such filter, because the catalogue names them and has their hashes. */
  private isIgnored(key: string, storedMs: number): boolean {
    const { ignored } = this.lock;
    return ignored !== undefined && (key.startsWith(CATALOGUE) || key.startsWith(DUMPS)) &&
      storedMs >= ignored.fromMs && storedMs <= ignored.toMs;
  }

  /** Directs reads and restore requests to the first version. */
  private async route(request: S3Request): Promise<S3Request> {
    const { method, key, query = {} } = request;
    const isRead = method === 'GET' || method === 'HEAD' || 'restore' in query;
    if (key === null || !isRead || 'versionId' in query || 'uploadId' in query) return request;
    const versionId = await this.idOf(key).catch((e: unknown) => {
      // The lookup has had its retries, and the caller repeats only an S3Error.
      throw e instanceof S3Error ? new TargetError(e.kind, this.name, detailOf(e)) : e;
    });
    return { ...request, query: { ...query, versionId } };
  }

  private cache(): Map<string, string> {
    const atMs = this.env.clock.monotonicMs();
    if (this.ids.size >= CACHED_MAX || atMs - this.clearedMs >= CACHE_MS) {
      this.ids.clear();
      this.clearedMs = atMs;
    }
    return this.ids;
  }

  private async idOf(key: string): Promise<string> {
    const id = this.cache().get(key) ?? (await this.find(key))?.id;
    if (id === undefined) throw this.client.error({ method: 'GET', key }, 'missing', 'no version');
    this.ids.set(key, id);
    return id;
  }

  private async find(key: string): Promise<Original | null> {
    checkKey(this.name, key);
    const original = await firstOf(this.originals(key));
    return original?.key === key ? original : null;
  }

  /** S3 lists the versions of a key newest first. They can fill any number of pages. */
  private async *firstVersions(prefix: string, after?: string): AsyncGenerator<Original> {
    let last = null as Original | null;
    for await (const page of this.versions.pages(prefix, after)) {
      for (const entry of children(page, 'Version')) {
        const key = ownKey(this.client, page, entry, prefix);
        if (key === null || key <= (after ?? '')) continue;
        if (last !== null && last.key !== key) yield last;
        last = { key, id: versionIdOf(entry), size: Number(field(entry, 'Size')),
          storedMs: parseDate(field(entry, 'LastModified'))?.ms ?? 0,
          isHidden: field(entry, 'IsLatest') !== 'true' };
      }
    }
    if (last !== null) yield last;
  }

  /** One page of them, because a listing cannot continue from a deleted version. */
  private async deleteLaterVersions({ key, id: firstId }: Original): Promise<boolean> {
    const page = await firstOf(this.versions.pages(key));
    if (page === null) return false;
    const later = [...children(page, 'DeleteMarker'), ...children(page, 'Version')].filter((each) =>
      ownKey(this.client, page, each, key) === key && versionIdOf(each) !== firstId);
    for (const entry of later) {
      if (entry.name === 'Version') await this.versions.checkUnlocked(key, versionIdOf(entry));
      await this.versions.deleteVersion(key, versionIdOf(entry));
    }
    return later.length > 0 && field(page, 'IsTruncated') === 'true';
  }
}
