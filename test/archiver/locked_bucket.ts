/**
 * A bucket with versioning and Object Lock, as AWS documents them, on a simulated clock. It takes
 * the place of the HTTP client. mounted/object_lock.test.ts uses a real server.
 */
import { Readable } from 'node:stream';
import type { TargetIo } from '../../host/env/archive_io.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import type { Clock } from '../../host/env/clock.js';
import type { HttpRequest } from '../../host/env/http_client.js';
import { nowMs } from '../../host/observe/archive/stored.js';
import type { MockReply } from './mock_s3.js';
import { errorReply } from './mock_s3.js';

/** Small, so that the versions of a key span pages. */
const PAGE_ENTRIES = 7;

export interface Version {
  key: string;
  id: number;
  /** Null for a delete marker. */
  bytes: Buffer | null;
  storedMs: number;
  mode: string;
  untilMs: number;
}

const elements = (fields: object): string =>
  Object.entries(fields).map(([name, value]) => `<${name}>${String(value)}</${name}>`).join('');
const xml = (root: string, fields: object, more = ''): MockReply =>
  ({ status: 200, body: elements({ [root]: elements(fields) + more }) });

export class LockedBucket {
  versions: Version[] = [];
  /** `METHOD KEY?QUERY` */
  readonly requests: string[] = [];
  fault: (request: string) => MockReply | null = () => null;
  private lastId = 0;
  private readonly upload = { headers: new Headers(), body: Buffer.alloc(0) as Buffer };

  constructor(private readonly clock: Clock) {}

  get io(): TargetIo {
    const stat = () => Promise.resolve({ isFile: () => true, mode: 0o600, uid: 0, size: 0 });
    const file = { stat, readFile: () => Buffer.from('dummy-id:dummy-secret'), close: () => null };
    return { ...realTargetIo, files: { stat, open: () => file } as unknown as TargetIo['files'],
      httpClient: () => ({ close: () => undefined, request: (request) => {
        const { status, body = '', headers } = this.serve(request);
        const all: Record<string, string> = { 'content-length': String(body.length), ...headers };
        return Promise.resolve({ status, header: (name) => all[name], release: () => undefined,
          headers: all, body: Readable.from(request.method === 'HEAD' ? [] : [Buffer.from(body)]) });
      } }) };
  }

  keys(prefix: string): string[] {
    return [...new Set(this.versions.map(({ key }) => key))].filter((k) => k.startsWith(prefix));
  }

  add(key: string, bytes: Buffer | null, headers: Headers = new Headers()): MockReply {
    this.versions.push({ key, id: ++this.lastId, bytes, storedMs: nowMs(this.clock),
      mode: headers.get('x-amz-object-lock-mode') ?? '',
      untilMs: Date.parse(headers.get('x-amz-object-lock-retain-until-date') ?? '') || 0 });
    return { ...xml('Result', {}), headers: { 'x-amz-version-id': String(this.lastId),
      ...bytes === null && { 'x-amz-delete-marker': 'true' } } };
  }

  /** Removes every version that has no lock, and hides the others. */
  wipe(): void {
    this.versions = this.versions.filter(({ untilMs }) => untilMs > nowMs(this.clock));
    for (const key of this.keys('')) {
      for (let i = 0; i < PAGE_ENTRIES; i++) this.add(key, i % 2 ? Buffer.from('junk') : null);
    }
  }

  private serve({ method, path, ...request }: HttpRequest): MockReply {
    const { pathname, search, searchParams: query } = new URL(path, request.origin);
    const [key, headers] = [pathname.slice('/bucket/'.length), new Headers(request.headers)];
    const body = Buffer.concat(request.body);
    this.requests.push(`${method} ${key}${search}`);
    const fault = this.fault(`${method} ${key}${search}`);
    if (fault !== null) return fault;
    if (query.has('object-lock')) return xml('Configuration', { ObjectLockEnabled: 'Enabled' });
    if (key === '') return query.has('uploads') ? xml('ListMultipartUploadsResult', {}) : this.list(query);
    if (query.has('uploads')) {
      this.upload.headers = headers;
      return xml('Result', { UploadId: 1 });
    }
    if (query.has('partNumber')) {
      this.upload.body = body;
      return { status: 200, headers: { etag: '1' } };
    }
    if (query.has('uploadId') && method === 'DELETE') return { status: 204 };
    if (query.has('uploadId')) return this.add(key, this.upload.body, this.upload.headers);
    if (search === '' && method === 'PUT') return this.add(key, body, headers);
    if (search === '' && method === 'DELETE') return this.add(key, null);
    const version = this.versions.findLast((each) =>
      each.key === key && Number(query.get('versionId') ?? each.id) === each.id);
    if (version === undefined) return errorReply(404, search === '' ? 'NoSuchKey' : 'NoSuchVersion');
    if (query.has('retention')) return this.retention(version, body.toString());
    if (method === 'DELETE') {
      if (version.untilMs > nowMs(this.clock)) return errorReply(403, 'AccessDenied');
      this.versions = this.versions.filter((each) => each !== version);
      return { status: 204 };
    }
    return version.bytes === null ? errorReply(404, 'NoSuchKey')
      : { status: 200, body: version.bytes, headers: { 'x-amz-version-id': String(version.id) } };
  }

  private retention(version: Version, body: string): MockReply {
    if (body === '') {
      return version.mode === '' ? errorReply(404, 'NoSuchObjectLockConfiguration') : xml('Retention',
        { Mode: version.mode, RetainUntilDate: new Date(version.untilMs).toISOString() });
    }
    const [, mode = '', until = ''] = /<Mode>(\w+).*<RetainUntilDate>([^<]+)/.exec(body) ?? [];
    if (version.untilMs > nowMs(this.clock) &&
      (mode !== version.mode || Date.parse(until) < version.untilMs)) {
      return errorReply(403, 'AccessDenied');
    }
    Object.assign(version, { mode, untilMs: Date.parse(until) });
    return { status: 200 };
  }

  private list(query: URLSearchParams): MockReply {
    const after = query.get('key-marker') ?? '';
    const isLatest = (v: Version): boolean => this.versions.findLast(({ key }) => key === v.key) === v;
    const all = this.versions.filter(({ key, id }) => key.startsWith(query.get('prefix') ?? '') &&
      (key > after || (key === after && id < Number(query.get('version-id-marker')))))
      .sort((a, b) => (a.key === b.key ? b.id - a.id : a.key < b.key ? -1 : 1));
    const entry = (name: string, v: Version): string => elements({ [name]: elements({
      Key: v.key, VersionId: v.id, IsLatest: isLatest(v), Size: v.bytes?.length,
      LastModified: new Date(v.storedMs).toISOString() }) });
    if (!query.has('versions')) {
      return xml('ListBucketResult', {}, all.filter((v) => isLatest(v) && v.bytes !== null)
        .map((v) => entry('Contents', v)).join(''));
    }
    const page = all.slice(0, PAGE_ENTRIES);
    return xml('ListVersionsResult', { IsTruncated: all.length > page.length,
      NextKeyMarker: page.at(-1)?.key, NextVersionIdMarker: page.at(-1)?.id },
    page.map((v) => entry(v.bytes === null ? 'DeleteMarker' : 'Version', v)).join(''));
  }
}
