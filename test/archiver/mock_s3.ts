/**
 * An S3 server on loopback, for what Garage cannot do: cold storage classes, small pages and
 * faults. It enforces checksums and the part rules. Signatures are tested against Garage.
 */
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import * as http from 'node:http';
import * as https from 'node:https';
import type { AddressInfo } from 'node:net';

export const MOCK_KEY_ID = 'DUMMYKEYID0000000000';
export const MOCK_SECRET = 'dummy/secret+0000000000000000000000000000';
export const CHECKSUM = 'x-amz-checksum-sha256';
const PART_BYTES_MIN = 5 << 20;

export interface MockRequest {
  /** The name of the operation in the S3 API. */
  op: string;
  key: string;
  query: URLSearchParams;
  headers: http.IncomingHttpHeaders;
  body: Buffer;
}

export interface MockReply {
  status: number;
  headers?: Record<string, string>;
  body?: Buffer | string;
  /** Sends only this many bytes of the body, and then resets the connection or stalls. */
  cut?: { bytes: number; then: 'reset' | 'stall' };
}

/** `serve` performs the request. Returning `reset` or `stall` sends no reply. */
export type Fault = (request: MockRequest, serve: () => MockReply) =>
  MockReply | 'reset' | 'stall' | Promise<MockReply>;

interface MockObject {
  bytes: Buffer;
  storageClass: string;
  restore: 'none' | 'ongoing' | 'done';
  checksum?: string;
}

export function errorReply(status: number, code: string, message = code): MockReply {
  return { status, body: `<?xml version="1.0"?><Error><Code>${code}</Code><Message>${
    message}</Message></Error>` };
}

function element(name: string, content: string | number | boolean): string {
  return `<${name}>${content}</${name}>`;
}

function operation(method: string, key: string, query: URLSearchParams): string {
  if (query.has('lifecycle')) return 'GetBucketLifecycleConfiguration';
  if (key === '') return query.has('uploads') ? 'ListMultipartUploads' : 'ListObjectsV2';
  if (query.has('restore')) return 'RestoreObject';
  if (query.has('uploads')) return 'CreateMultipartUpload';
  const names: Record<string, string> = query.has('uploadId')
    ? { PUT: 'UploadPart', POST: 'CompleteMultipartUpload', DELETE: 'AbortMultipartUpload' }
    : { PUT: 'PutObject', GET: 'GetObject', HEAD: 'HeadObject', DELETE: 'DeleteObject' };
  return names[method] ?? method;
}

function md5(bytes: Buffer, encoding: 'hex' | 'base64'): string {
  return createHash('md5').update(bytes).digest(encoding);
}

function sha256(bytes: Buffer): Buffer {
  return createHash('sha256').update(bytes).digest();
}

export class MockS3 {
  readonly objects = new Map<string, MockObject>();
  readonly uploads =
    new Map<string, { key: string; storageClass: string; parts: Map<number, Buffer> }>();
  /** Every request so far, without its body. */
  readonly requests: MockRequest[] = [];
  connections = 0;
  failedHandshakes = 0;
  pageSize = 2;
  /** What it does with SHA-256 checksums. `echo` returns them without having verified them. */
  checksums: 'verify' | 'echo' | 'ignore' | 'refuse' = 'verify';
  fault: Fault | null = null;
  port = 0;
  /** The uploads that were created with SHA-256. */
  private readonly withChecksums = new Set<string>();
  private uploadNr = 1000;
  private readonly server: http.Server;

  constructor(tls?: { key: string; cert: string }) {
    const handle: http.RequestListener = (req, res) => {
      this.handle(req, res).catch(() => res.destroy());
    };
    this.server = tls === undefined ? http.createServer(handle) : https.createServer(tls, handle);
    this.server.on('connection', () => { this.connections++; });
    this.server.on('tlsClientError', () => { this.failedHandshakes++; });
  }

  async start(): Promise<this> {
    await once(this.server.listen(0, '127.0.0.1'), 'listening');
    this.port = (this.server.address() as AddressInfo).port;
    return this;
  }

  stop(): void {
    this.server.close();
    this.server.closeAllConnections();
  }

  count(op: string): number {
    return this.requests.filter((request) => request.op === op).length;
  }

  /** Applies `fault` to the next `times` requests of one operation. */
  failNext(op: string, times: number, fault: Fault): void {
    let left = times;
    this.fault = (request, serve) =>
      request.op === op && left-- > 0 ? fault(request, serve) : serve();
  }

  private async handle(req: http.IncomingMessage, res: http.ServerResponse): Promise<void> {
    const url = new URL(req.url ?? '', 'http://localhost');
    const isVirtual = req.headers.host?.startsWith('bucket.') === true;
    const [, bucket, key = ''] =
      /^\/([^/]*)\/?(.*)$/.exec(`${isVirtual ? '/bucket' : ''}${url.pathname}`) ?? [];
    const chunks: Buffer[] = [];
    for await (const chunk of req) chunks.push(chunk as Buffer);
    const request = { op: operation(req.method ?? '', key, url.searchParams), key,
      query: url.searchParams, headers: req.headers, body: Buffer.concat(chunks) };
    this.requests.push({ ...request, body: Buffer.alloc(0) });
    const serve = (): MockReply =>
      bucket === 'bucket' ? this.serve(request) : errorReply(404, 'NoSuchBucket');
    const reply = await (this.fault?.(request, serve) ?? serve());
    if (reply === 'stall') return;
    if (reply === 'reset') {
      res.destroy();
      return;
    }
    const body = Buffer.from(reply.body ?? '');
    res.writeHead(reply.status, { 'content-length': body.length, ...reply.headers });
    const { cut } = reply;
    if (cut === undefined) res.end(body);
    else res.write(body.subarray(0, cut.bytes), () => { if (cut.then === 'reset') res.destroy(); });
  }

  private serve(request: MockRequest): MockReply {
    const { op, key, headers, body } = request;
    const id = /Credential=([^/]*)/.exec(headers.authorization ?? '')?.[1];
    if (id !== MOCK_KEY_ID) return errorReply(403, 'InvalidAccessKeyId', `No such key: ${id}`);
    if (this.checksums === 'refuse' && Object.keys(headers).some((h) => h.includes('checksum'))) {
      return errorReply(400, 'InvalidArgument', 'Unsupported header');
    }
    if (CHECKSUM in headers
      ? this.checksums === 'verify' && headers[CHECKSUM] !== sha256(body).toString('base64')
      : body.length > 0 && headers['content-md5'] !== md5(body, 'base64')) {
      return errorReply(400, 'BadDigest');
    }
    const storageClass = String(headers['x-amz-storage-class'] ?? 'STANDARD');
    if (op.startsWith('List')) return this.list(request);
    if (op === 'GetBucketLifecycleConfiguration') {
      return errorReply(404, 'NoSuchLifecycleConfiguration');
    }
    if (op === 'CreateMultipartUpload') {
      const uploadId = `id+/=${++this.uploadNr}`;
      this.uploads.set(uploadId, { key, storageClass, parts: new Map() });
      if (headers['x-amz-checksum-algorithm'] === 'SHA256' && this.checksums !== 'ignore') {
        this.withChecksums.add(uploadId);
      }
      return { status: 200,
        body: element('InitiateMultipartUploadResult', element('UploadId', uploadId)) };
    }
    if (request.query.has('uploadId')) return this.multipart(request);
    if (op === 'PutObject') this.objects.set(key, { bytes: body, storageClass, restore: 'none' });
    else if (op === 'DeleteObject') this.objects.delete(key);
    else return this.read(request);
    return { status: op === 'PutObject' ? 200 : 204 };
  }

  private read({ op, key, headers, body }: MockRequest): MockReply {
    const object = this.objects.get(key);
    if (object === undefined) return errorReply(404, 'NoSuchKey');
    const { bytes, storageClass, restore } = object;
    const isTiered = storageClass === 'INTELLIGENT_TIERING';
    const isCold = isTiered || ['GLACIER', 'DEEP_ARCHIVE'].includes(storageClass);
    if (op === 'RestoreObject') {
      if (!isCold) return errorReply(403, 'InvalidObjectState');
      if (body.includes('<Days>') === isTiered) return errorReply(400, 'MalformedXML');
      if (restore === 'ongoing') return errorReply(409, 'RestoreAlreadyInProgress');
      object.restore = 'ongoing';
      return { status: 202 };
    }
    if (op === 'HeadObject') {
      return { status: 200, headers: {
        'content-length': String(bytes.length), 'x-amz-storage-class': storageClass,
        ...headers['x-amz-checksum-mode'] === 'ENABLED' && object.checksum !== undefined &&
          { [CHECKSUM]: object.checksum },
        ...isTiered ? { 'x-amz-archive-status': 'ARCHIVE_ACCESS' } : {},
        ...restore === 'none' ? {} : { 'x-amz-restore': `ongoing-request="${restore !== 'done'}"` },
      } };
    }
    if (isCold && restore !== 'done') return errorReply(403, 'InvalidObjectState');
    const [, first, last = ''] = /^bytes=(\d+)-(\d*)$/.exec(headers.range ?? '') ?? [];
    if (first === undefined) return { status: 200, body: bytes };
    if (Number(first) >= bytes.length) return errorReply(416, 'InvalidRange');
    const end = Math.min(bytes.length, last === '' ? Infinity : Number(last) + 1);
    return { status: 206, body: bytes.subarray(Number(first), end),
      headers: { 'content-range': `bytes ${first}-${end - 1}/${bytes.length}` } };
  }

  private multipart({ op, key, query, body }: MockRequest): MockReply {
    const id = query.get('uploadId') ?? '';
    const upload = this.uploads.get(id);
    if (upload?.key !== key) return errorReply(404, 'NoSuchUpload');
    if (op === 'UploadPart') {
      upload.parts.set(Number(query.get('partNumber')), body);
      return { status: 200, headers: { etag: `"${md5(body, 'hex')}"` } };
    }
    if (op === 'CompleteMultipartUpload') {
      const parts: Buffer[] = [];
      for (const [, nr, etag] of body.toString().matchAll(/<PartNumber>(\d+)<.*?<ETag>"(\w+)"/g)) {
        const part = upload.parts.get(Number(nr));
        if (part === undefined || md5(part, 'hex') !== etag) return errorReply(400, 'InvalidPart');
        parts.push(part);
      }
      if (parts.slice(0, -1).some((part) => part.length < PART_BYTES_MIN)) {
        return errorReply(400, 'EntityTooSmall');
      }
      const sums = this.withChecksums.has(id) ? parts.map(sha256) : [];
      if (!sums.every((sum) => body.includes(element('ChecksumSHA256', sum.toString('base64'))))) {
        return errorReply(400, 'InvalidRequest');
      }
      const checksum = `${sha256(Buffer.concat(sums)).toString('base64')}-${sums.length}`;
      this.objects.set(key, { bytes: Buffer.concat(parts), storageClass: upload.storageClass,
        restore: 'none', ...sums.length > 0 && { checksum } });
    }
    this.uploads.delete(id);
    return op === 'AbortMultipartUpload' ? { status: 204 } : { status: 200,
      body: `\n  <?xml version="1.0"?>${element('CompleteMultipartUploadResult', '')}` };
  }

  private list({ op, query }: MockRequest): MockReply {
    const isObjects = op === 'ListObjectsV2';
    const after = isObjects ? query.get('continuation-token') ?? ''
      : `${query.get('key-marker') ?? ''}\0${query.get('upload-id-marker') ?? ''}`;
    const all = (isObjects
      ? [...this.objects].map(([key, { bytes }]) => ({ key, id: '', size: bytes.length }))
      : [...this.uploads].map(([id, { key }]) => ({ key, id, size: 0 })))
      .map((entry) => ({ ...entry, order: `${entry.key}\0${entry.id}` }))
      .filter(({ key, order }) => key.startsWith(query.get('prefix') ?? '') &&
        key > (query.get('start-after') ?? '') &&
        order > (isObjects ? Buffer.from(after, 'base64').toString() : after))
      .sort((a, b) => a.order < b.order ? -1 : 1);
    const page = all.slice(0, this.pageSize);
    const last = page.at(-1) ?? { key: '', id: '', order: '' };
    const content = [
      element('EncodingType', 'url'), element('IsTruncated', all.length > page.length),
      isObjects ? element('NextContinuationToken', Buffer.from(last.order).toString('base64'))
        : element('NextKeyMarker', encodeURIComponent(last.key)) +
          element('NextUploadIdMarker', last.id),
      ...page.map(({ key, id, size }) => element(isObjects ? 'Contents' : 'Upload',
        element('Key', encodeURIComponent(key)) +
        (isObjects ? element('Size', size) : element('UploadId', id)))),
    ];
    const root = isObjects ? 'ListBucketResult' : 'ListMultipartUploadsResult';
    return { status: 200, body: element(root, content.join('')) };
  }
}
