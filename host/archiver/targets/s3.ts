/**
 * A target in an S3 bucket, below an optional prefix.
 *
 * Invariant: an object that the bucket lists is not `missing` because of a 404. Ceph gives that
 * reply for intact objects while its key service fails.
 */
import type { HttpResponse } from '../../env/http_client.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import type { S3Spec } from '../policy/policy.js';
import { COLD_CLASSES } from '../policy/policy.js';
import { DEFAULT_THAW } from '../policy/thaw.js';
import type { S3Request } from './s3_client.js';
import { S3Client, S3Error, children, field } from './s3_client.js';
import { S3Connections } from './s3_connections.js';
import { S3Downloader } from './s3_download.js';
import { ListedNotFoundError } from './s3_errors.js';
import { S3Lifecycle } from './s3_lifecycle.js';
import { firstOf, listObjects, listPages, listedKey, ownKey } from './s3_listing.js';
import { NO_MULTIPART } from './s3_multipart.js';
import { S3Uploader } from './s3_upload.js';
import { S3Versions } from './s3_versions.js';
import type {
  Chunks, ObjectEntry, ObjectStat, PutOptions, Range, Target, TargetEnv, ThawPurpose, Upload,
} from './target.js';
import { checkKey, checkRange, detailOf, failureOf, unlessMissing } from './target.js';

const REMEMBERED_MAX = 100_000;
const ALREADY_THAWING = new Set(['RestoreAlreadyInProgress', 'ObjectAlreadyInActiveTierError']);

function stateOf(head: HttpResponse): ObjectStat['state'] {
  const restore = head.header('x-amz-restore') ?? '';
  if (restore.includes('ongoing-request="true"')) return 'thawing';
  // Some servers send ongoing-request="false" also when no restore was ever requested.
  if (restore.includes('expiry-date')) return 'warm';
  return COLD_CLASSES.has(head.header('x-amz-storage-class') ?? '') ||
    head.header('x-amz-archive-status') !== undefined ? 'cold' : 'warm';
}

export class S3Target implements Target {
  readonly name: string;
  readonly cold: boolean;
  readonly versions: S3Versions;
  protected readonly client: S3Client;
  private readonly lifecycle: S3Lifecycle;
  private readonly uploader: S3Uploader;
  private readonly downloader: S3Downloader;
  /**
   * `refused`: the last read was refused as cold, although HEAD states that the object is warm.
   * `requested`: it has a restore request, which a server may end without an expiry date.
   */
  private readonly restores = new BoundedCache<string, 'refused' | 'requested'>(REMEMBERED_MAX);

  constructor(private readonly spec: S3Spec, env: TargetEnv) {
    this.name = spec.name;
    this.cold = COLD_CLASSES.has(spec.storageClass ?? '');
    this.client = new S3Client(spec, env);
    this.versions = new S3Versions(this.client);
    this.lifecycle = new S3Lifecycle(this.client);
    const connections = (): S3Connections => new S3Connections(spec, env.io.pipeline);
    this.uploader = new S3Uploader(this.client, connections());
    this.downloader = new S3Downloader(this.client, connections(),
      async (key) => (await this.stat(key)).size);
  }

  async put(key: string, data: Chunks, options: PutOptions = {}): Promise<void> {
    await this.upload(key, data, options, false);
  }

  async putAsLarge(key: string, bytes: Uint8Array): Promise<string | null> {
    try {
      await this.upload(key, [bytes], { warm: true }, true);
      return null;
    } catch (e) {
      if (!(e instanceof S3Error) || e.s3Code !== NO_MULTIPART) throw e;
      await this.put(key, [bytes], { warm: true });
      return `target ${this.name}: the server ignores multipart uploads, so containers above 8 MiB `
        + 'cannot be written to it; upgrade or replace the server';
    }
  }

  verifiesChecksums(): Promise<boolean> {
    return this.uploader.checksums.areVerified({});
  }

  async *get(key: string, range?: Range): AsyncGenerator<Uint8Array> {
    checkKey(this.name, key);
    if (range !== undefined) checkRange(range);
    if (range?.length === 0) {
      await this.stat(key);
      return;
    }
    try {
      yield* this.downloader.get(key, range);
    } catch (e) {
      if (failureOf(e) === 'cold' && (await this.stat(key)).state === 'warm') {
        this.restores.set(key, 'refused');
      }
      throw await this.confirmed({ method: 'GET', key }, e);
    }
  }

  async stat(key: string): Promise<ObjectStat> {
    const head = await this.head(key);
    return { size: Number(head.header('content-length')), state: this.stateOf(key, head) };
  }

  checkExpiry(key?: string, onProgress?: () => void): Promise<void> {
    return this.lifecycle.check(key, onProgress);
  }

  get lifecycleDenial(): string | null {
    return this.lifecycle.denial;
  }

  list(prefix: string, after?: string): AsyncGenerator<ObjectEntry> {
    return listObjects(this.client, prefix, after);
  }

  async delete(key: string): Promise<void> {
    checkKey(this.name, key);
    await this.versions.deleteObject(key);
  }

  async thaw(key: string, purpose?: ThawPurpose): Promise<void> {
    const head = await this.head(key);
    if (this.stateOf(key, head) !== 'cold') return;
    const thaw = this.spec.thaw ?? DEFAULT_THAW;
    const wanted = purpose === 'repair' ? thaw.repairTier : thaw.tier;
    // A lifecycle rule can move an object to a class that has no expedited tier.
    const place = head.header('x-amz-archive-status') ?? head.header('x-amz-storage-class') ?? '';
    const tier = wanted === 'Expedited' && place.startsWith('DEEP_ARCHIVE') ? 'Standard' : wanted;
    // Intelligent-Tiering moves the object back permanently, and refuses a number of days.
    const days = head.header('x-amz-archive-status') === undefined
      ? `<Days>${thaw.days}</Days>` : '';
    const request = (name: string): Promise<unknown> => this.client.call({
      method: 'POST', key, query: { restore: '' }, headers: { 'Content-Type': 'application/xml' },
      body: [Buffer.from(`<RestoreRequest xmlns="http://s3.amazonaws.com/doc/2006-03-01/">${days}` +
        `<GlacierJobParameters><Tier>${name}</Tier></GlacierJobParameters></RestoreRequest>`)],
    }).catch((e: unknown) => {
      if (!(e instanceof S3Error && ALREADY_THAWING.has(e.s3Code))) throw e;
    });

    // A provider can lack the capacity for the expedited tier, or the tier itself.
    await request(tier).catch((e: unknown) => {
      if (tier !== 'Expedited' || failureOf(e) !== 'refused') throw e;
      return request('Standard');
    });
    this.restores.set(key, 'requested');
  }

  async *unfinished(prefix: string): AsyncGenerator<Upload> {
    const pages = listPages(this.client, prefix, { uploads: '' }, 'ListMultipartUploadsResult',
      (page) => ({
        'key-marker': listedKey(page, page, 'NextKeyMarker'),
        'upload-id-marker': field(page, 'NextUploadIdMarker'),
      }));
    for await (const page of pages) {
      for (const entry of children(page, 'Upload')) {
        const key = ownKey(this.client, page, entry, prefix);
        if (key !== null) yield { key, id: field(entry, 'UploadId') };
      }
    }
  }

  async abort({ key, id }: Upload): Promise<void> {
    checkKey(this.name, key);
    // Some servers would take an empty upload id for none, and delete the object.
    if (id === '') return;
    await this.client.call({ method: 'DELETE', key, query: { uploadId: id } })
      .catch((e: unknown) => e instanceof S3Error && e.s3Code === 'NoSuchUpload'
        ? null : unlessMissing(e));
  }

  locate(): Promise<null> {
    return Promise.resolve(null);
  }

  close(): void {
    this.client.close();
  }

  protected async upload(key: string, data: Chunks, options: PutOptions, isMultipart: boolean):
  Promise<void> {
    checkKey(this.name, key);
    const headers: Record<string, string> = { 'Content-Type': 'application/octet-stream' };
    if (this.spec.storageClass !== null && options.warm !== true) {
      headers['X-Amz-Storage-Class'] = this.spec.storageClass;
    }
    await this.uploader.put(key, data, headers, options, isMultipart);
  }

  private stateOf(key: string, head: HttpResponse): ObjectStat['state'] {
    const state = stateOf(head);
    if (state === 'thawing') return state;
    const restore = this.restores.get(key);
    if (restore === 'refused') return 'cold';
    return restore === 'requested' && head.header('x-amz-restore') !== undefined ? 'warm' : state;
  }

  private async head(key: string): Promise<HttpResponse> {
    checkKey(this.name, key);
    const request = { method: 'HEAD', key } as const;
    const head = await this.client.call(request).catch(async (e: unknown) => {
      throw await this.confirmed(request, e);
    });
    if (head.header('content-length') !== undefined) return head;
    throw this.client.error(request, 'down', 'the reply has no Content-Length');
  }

  /** @returns `e`, or a refusal if it is a 404 that the listing contradicts */
  private async confirmed(request: S3Request & { key: string }, e: unknown): Promise<unknown> {
    if (!(e instanceof S3Error) || e.kind !== 'missing' || e.status !== 404) return e;
    if ((await firstOf(this.list(request.key)))?.key !== request.key) return e;

    const refusal = this.client.error(request, 'refused', 'HTTP 404, although the bucket lists the '
      + "object; check the server's log and its key service (KMS)");
    const isContainer = request.key.startsWith('c/');
    return isContainer ? new ListedNotFoundError(this.name, detailOf(refusal)) : refusal;
  }
}
