/**
 * Signed S3 requests with retries, and the classification of their errors.
 *
 * Invariants
 *   - requests go only to the configured endpoint; a redirect is an error
 *   - every body has a signed Content-MD5 or SHA-256 checksum, so the payload is not signed
 *   - text from the server has the keys removed before it reaches an error
 *   - an object is `missing` only if the server reports it in the S3 protocol, not in a proxy page
 */
import type { XmlElement } from '@rgrove/parse-xml';
import { timeText } from '../../env/clock.js';
import type { HttpClient, HttpRequest, HttpResponse } from '../../env/http_client.js';
import { PROXY_REFUSED } from '../../env/http_proxy.js';
import { BODY_DIGEST } from '../../env/http_threads.js';
import { archiveLibs } from '../../env/load_archive_libs.js';
import { nowMs } from '../../observe/archive/stored.js';
import { backoffMs } from '../../util/async.js';
import type { S3Spec } from '../policy/policy.js';
import { readCa } from './s3_ca.js';
import { S3Credentials } from './s3_credentials.js';
import { creationHeaders, isCreation, uploadAdvice } from './s3_headers.js';
import type { S3Keys } from './s3_keys.js';
import type { TargetEnv, TargetFailure } from './target.js';
import { TargetError, collect } from './target.js';

export const CHECKSUM_HEADER = 'x-amz-checksum-sha256';

export interface S3Request extends Pick<HttpRequest, 'signal' | 'onProgress' | 'responseBytes'> {
  method: 'GET' | 'HEAD' | 'PUT' | 'POST' | 'DELETE';
  /** Null addresses the bucket. */
  key: string | null;
  query?: Record<string, string>;
  headers?: Record<string, string>;
  body?: readonly Uint8Array[];
  /** Bypasses `route`: only a reply about the current version announces its expiry. */
  isUnrouted?: true;
  /** For a setting of the bucket: any 404 or empty reply is `missing`. Garage sends no code. */
  isOptional?: true;
}

export class S3Error extends TargetError {
  /** 0 without an error reply. */
  status = 0;

  /** @param s3Code the code in the server's reply, or Node's for a network error */
  constructor(kind: TargetFailure, target: string, detail: string, readonly s3Code = '',
    readonly retryAfterMs = 0) {
    super(kind, target, detail);
  }
}

const ATTEMPTS_MAX = 5;
/** A silent server must not delay the switch to another copy for long. */
const TIMEOUTS_MAX = 2;
const BACKOFF_MS = 200;
const BACKOFF_MAX_MS = 5000;
const RETRY_AFTER_MS_MAX = 20_000;
/** A page of 1,000 keys of the greatest length is about 3 MiB. */
const XML_BYTES_MAX = 8 << 20;
/** Rotated keys take effect after this time. */
export const KEYS_CACHE_MS = 5000;
const SECRETS_MAX = 600;
const CERTIFICATE_ERROR = /CERT|SELF_SIGNED|UNABLE_TO_(?:VERIFY|GET)|WRONG_VERSION|^EPROTO$/;
/** Node has no code for these errors of OpenSSL. */
const WEAK_TLS_MESSAGE = /[\w ]*(?:too weak|key too small)/;
/** Of AWS, Garage and MinIO. */
const DIGEST_CODES = ['BadDigest', 'InvalidDigest', 'XAmzContentChecksumMismatch'];
const TRANSIENT_CODES = new Set(['InternalError', 'SlowDown', 'ServiceUnavailable',
  'RequestTimeout', 'OperationAborted', 'IncompleteBody', 'NoSuchUpload', ...DIGEST_CODES]);
/** It has status 503, but is no throttling: the other tiers work. */
const NO_EXPEDITED = 'GlacierExpeditedRetrievalNotAvailable';
/** Of AWS and MinIO. An outage of the key service has status 5xx, and is no fault of an object. */
const KMS_CODE = /^kms[.:]/i;

/** The body does not match its checksum. */
export function isDigestError(e: unknown): boolean {
  return e instanceof S3Error && DIGEST_CODES.includes(e.s3Code);
}

export function isExpiredToken({ s3Code }: S3Error): boolean {
  return s3Code === 'ExpiredToken' || s3Code === 'TokenRefreshRequired';
}

/** Whether the server works, and will take the request at a lower rate or with a new token. */
function isPostponed({ method }: S3Request, error: S3Error): boolean {
  const { status, s3Code } = error;
  if (s3Code === NO_EXPEDITED) return false;
  return isExpiredToken(error) || s3Code === 'SlowDown' || status === 429 ||
    // The reply to HEAD has no code, so 400 can be an expired token. A GET has other copies to try.
    (status === 400 && method === 'HEAD') || (status === 503 && method !== 'GET');
}

function classify({ method, isOptional }: S3Request, status: number, code: string, message: string):
TargetFailure {
  if (code === 'NoSuchKey' || code === 'NoSuchVersion' || status === 416 ||
    (status === 404 && (method === 'HEAD' || isOptional))) {
    return 'missing';
  }
  if (code === 'InvalidObjectState') return 'cold';
  if (status === 507 || /Quota|StorageFull|InsufficientCapacity/.test(code) ||
    (status === 403 && /quota|cap exceeded/i.test(message))) return 'full';
  if (TRANSIENT_CODES.has(code) || status === 408 || status === 429) return 'down';
  if (status === 501 || code === NO_EXPEDITED || KMS_CODE.test(code)) return 'refused';
  return status >= 500 || status < 300 || (status === 404 && code === '') ? 'down' : 'refused';
}

export function children(parent: XmlElement, name: string): XmlElement[] {
  return parent.children.filter((node): node is XmlElement => 'name' in node && node.name === name);
}

/** The text of the first child with this name; empty if there is none. */
export function field(parent: XmlElement | null, name: string): string {
  return parent === null ? '' : children(parent, name)[0]?.text ?? '';
}

function parseXml(bytes: Buffer): XmlElement | null {
  try {
    // Servers send white space to keep a slow reply alive, also before the XML declaration.
    return archiveLibs().parseXml(bytes.toString().trim()).root;
  } catch {
    return null;
  }
}

/**
 * The retry budget of one request. Throttling and an expired token are waited out for the target's
 * `timeout`, because one failed request costs a whole upload. That applies to uploads, and to other
 * requests while the target has worked within that time, so a lasting fault is reported promptly.
 */
export class Retries {
  private attempts = 0;
  private failures = 0;
  private timeouts = 0;
  private waitedMs = 0;

  constructor(private readonly client: S3Client) {}

  /** Waits before the next attempt. @throws if `e` is permanent or the budget is used up */
  async after(request: S3Request, e: unknown): Promise<void> {
    const { client, client: { env } } = this;
    const error = client.failure(request, e);
    if (!(error instanceof S3Error) || !this.allows(request, error)) throw error;
    const half = backoffMs(BACKOFF_MS, this.attempts++, BACKOFF_MAX_MS) / 2;
    const delayMs = Math.max(error.retryAfterMs, half + env.random.below(half));
    this.waitedMs += delayMs;
    await env.clock.sleep(delayMs, request.signal);
  }

  reset(): void {
    this.attempts = this.failures = this.timeouts = this.waitedMs = 0;
  }

  private allows(request: S3Request, error: S3Error): boolean {
    const { isClosed, succeededMs, env, spec: { timeoutMs } } = this.client;
    if (isClosed || request.signal?.aborted === true || error.kind === 'full') return false;
    if (isPostponed(request, error)) {
      return this.attempts + 1 < ATTEMPTS_MAX || (this.waitedMs < timeoutMs &&
        (request.body !== undefined || env.clock.monotonicMs() - succeededMs < timeoutMs));
    }
    const isKmsOutage = error.status >= 500 && KMS_CODE.test(error.s3Code);
    return (error.kind === 'down' || isKmsOutage) && error.s3Code !== 'NoSuchUpload' &&
      ++this.failures < ATTEMPTS_MAX &&
      (error.s3Code !== 'ETIMEDOUT' || ++this.timeouts < TIMEOUTS_MAX);
  }
}

/** For the replies of uploads, whose root element servers name differently. */
export const ANY_ROOT = 'document in XML';

export class S3Client {
  /** What precedes every key in the bucket: empty, or ending with a slash. */
  readonly prefix: string;
  isClosed = false;
  /** When the server last accepted a request. */
  succeededMs = -Infinity;
  /** Changes each request before it is signed. */
  route: ((request: S3Request) => Promise<S3Request>) | null = null;
  private readonly credentials: S3Credentials;
  private readonly url: URL;
  private readonly bucketPath: string;
  /** By the contents of the `ca` file. Requests can still use an earlier client. */
  private readonly clients = new Map<string | undefined, HttpClient>();
  private ca: string | undefined;
  private cached: { keys: S3Keys; atMs: number } | null = null;
  /** The keys that were loaded last: a reply may arrive after a rotation. */
  private readonly secrets = new Set<string>();

  constructor(readonly spec: S3Spec, readonly env: TargetEnv) {
    this.credentials = new S3Credentials(spec, env);
    this.url = new URL(spec.url);
    const parts = this.url.pathname.split('/').filter((part) => part !== '');
    this.bucketPath = spec.addressing === 'path' ? `/${parts.shift() ?? ''}` : '';
    this.prefix = parts.map((part) => `${part}/`).join('');
  }

  error(request: S3Request, kind: TargetFailure, detail: string, code = '', retryAfterMs = 0):
  S3Error {
    let text = detail;
    for (const secret of this.secrets) text = text.replaceAll(secret, '[redacted]');
    return new S3Error(kind, this.spec.name,
      `${request.method} ${this.spec.url}/${request.key ?? ''}: ${text}`, code, retryAfterMs);
  }

  /** Any error of an exchange as a TargetError. */
  failure(request: S3Request, e: unknown): TargetError {
    if (e instanceof TargetError) return e;
    const { code = '', message } = e as NodeJS.ErrnoException;
    if (code === PROXY_REFUSED) return this.error(request, 'refused', message, code);
    const weakness = WEAK_TLS_MESSAGE.exec(message)?.[0];
    if (weakness !== undefined) {
      return this.error(request, 'refused', `TLS failed (${weakness}); the server and its CA need `
        + 'RSA and DH keys of at least 2048 bits, and certificates signed with SHA-256', code);
    }
    return CERTIFICATE_ERROR.test(code)
      ? this.error(request, 'refused', `TLS failed (${code}); check the URL's scheme and host, ` +
        "and name a private CA with 'ca: FILE' in the target", code)
      : this.error(request, 'down', message === '' ? code : message, code);
  }

  /** In Base64. */
  digest(algorithm: 'md5' | 'sha256', body: readonly Uint8Array[]): Promise<string> {
    return this.env.io.pipeline.run(BODY_DIGEST, algorithm, { input: body });
  }

  /** One attempt. The caller reads and releases the response. @throws unless its status is 2xx */
  async open(request: S3Request): Promise<HttpResponse> {
    const headers = { ...request.headers };
    if (request.body !== undefined && !(CHECKSUM_HEADER in headers)) {
      headers['Content-MD5'] = await this.digest('md5', request.body);
    }
    const routed = request.isUnrouted ? request : await this.route?.(request) ?? request;
    const keys = await this.keys();
    if (this.isClosed) throw new TargetError('down', this.spec.name, 'closed');
    const http = this.clients.get(this.ca) ?? this.env.io.httpClient(this.ca);
    this.clients.set(this.ca, http);
    const response = await http.request({
      origin: this.url.origin, method: request.method, body: request.body ?? [],
      timeoutMs: this.spec.timeoutMs, proxy: this.spec.proxy, signal: request.signal,
      onProgress: request.onProgress, responseBytes: request.responseBytes,
      ...this.sign({ ...routed, headers }, keys),
    });
    if (response.status >= 200 && response.status < 300) {
      this.succeededMs = this.env.clock.monotonicMs();
      return response;
    }
    const body = await collect(response.body, XML_BYTES_MAX).catch(() => Buffer.alloc(0));
    response.release();
    throw this.replyError(request, response, parseXml(body));
  }

  /** A request with a small reply, retried. `root` is the element that the reply must have. */
  async call(request: S3Request): Promise<HttpResponse>;
  async call(request: S3Request, root: string): Promise<XmlElement>;
  async call(request: S3Request, root?: string): Promise<HttpResponse | XmlElement> {
    for (let retries = new Retries(this), attempt = request; ;) {
      try {
        return await this.callOnce(attempt, root);
      } catch (e) {
        await retries.after(request, e);
        // A server that keeps postponing a request must look stalled, so that others continue.
        attempt = e instanceof S3Error ? { ...request, onProgress: undefined } : request;
      }
    }
  }

  async callOnce(request: S3Request, root?: string): Promise<HttpResponse | XmlElement> {
    const response = await this.open(request);
    const body = await collect(response.body, XML_BYTES_MAX).finally(() => { response.release(); });
    const xml = body.length === 0 ? null : parseXml(body);
    // A request can fail after the server has sent status 200.
    if (xml?.name === 'Error') throw this.replyError(request, response, xml);
    if (root === undefined) return response;
    if (xml !== null && [xml.name, ANY_ROOT].includes(root)) return xml;
    if (request.isOptional && body.length === 0) throw this.error(request, 'missing', 'not set');
    throw this.error(request, 'down', `the reply is not a ${root}; check the URL and addressing`);
  }

  close(): void {
    this.isClosed = true;
    this.credentials.close();
    for (const http of this.clients.values()) http.close();
  }

  private async keys(): Promise<S3Keys> {
    const atMs = this.env.clock.monotonicMs();
    if (this.cached !== null && atMs - this.cached.atMs < KEYS_CACHE_MS) return this.cached.keys;
    const keys = await this.credentials.load();
    const { name, ca } = this.spec;
    if (ca !== undefined) this.ca = await readCa(name, ca, this.env.io);
    for (const old of [...this.secrets].slice(0, -SECRETS_MAX)) this.secrets.delete(old);
    for (const secret of [keys.sessionToken, keys.secretAccessKey, keys.accessKeyId]) {
      if (secret !== undefined) this.secrets.add(secret).add(encodeURIComponent(secret));
    }
    this.cached = { keys, atMs };
    return keys;
  }

  private sign({ method, key, query = {}, headers: extra, body }: S3Request, keys: S3Keys):
  { path: string; headers: Record<string, string> } {
    const headers: Record<string, string> = {
      ...extra,
      ...creationHeaders(this.spec, { method, key, query }, nowMs(this.env.clock)),
      'Host': this.url.host,
      'X-Amz-Date': `${timeText(this.env.clock.now()).replace(/[-:]/g, '').replace(' ', 'T')}Z`,
    };
    if (body !== undefined) {
      headers['Content-Length'] = String(body.reduce((sum, chunk) => sum + chunk.length, 0));
      headers['X-Amz-Content-Sha256'] = 'UNSIGNED-PAYLOAD';
    }
    const path = key === null ? this.bucketPath || '/' : `${this.bucketPath}/${this.prefix}${key}`;
    const search = Object.entries(query)
      .map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join('&');
    const signed = archiveLibs().aws4.sign({ service: 's3', region: this.spec.region, method,
      host: this.url.host, path: search === '' ? path : `${path}?${search}`, headers }, keys);
    return { path: signed.path ?? path,
      headers: { ...signed.headers as Record<string, string>, 'User-Agent': 'scoutfs-archive' } };
  }

  private replyError(request: S3Request, response: HttpResponse, xml: XmlElement | null): S3Error {
    const { status } = response;
    const [code, message] = [field(xml, 'Code'), field(xml, 'Message')];
    // The server has taken the first part of the path for an object's key.
    const isMisaddressed = request.key === null && code === 'NoSuchKey';
    const kind = isMisaddressed ? 'refused' : classify(request, status, code, message);
    if (kind === 'refused') this.cached = null;
    if (status === 403 || (status === 400 && /^$|Token/.test(code))) {
      this.credentials.noteRefusal(code);
    }
    const region = response.header('x-amz-bucket-region') ?? field(xml, 'Region');
    let hint = '';
    if (region !== '' && region !== this.spec.region) hint = `; set region: ${region}`;
    else if (status >= 300 && status < 400) hint = '; redirects are not followed, correct the URL';
    else if (code === 'RequestTimeTooSkewed') hint = "; correct this host's clock";
    else if (code === 'NoSuchBucket') hint = '; create the bucket or correct the URL';
    else if (isMisaddressed) hint = "; if the host name has the bucket, set 'addressing: virtual'";
    else if (code === 'ExpiredToken') hint = `; renew the session token in ${this.spec.keys}`;
    else if (status === 403 && kind === 'refused') hint = `; ${this.credentials.advice}`;
    if (code === 'AccessDenied' && isCreation(request)) hint += uploadAdvice(this.spec);
    const retryAfterMs = (Number(response.header('retry-after')) || 0) * 1000;
    return Object.assign(this.error(request, kind,
      `HTTP ${status}${code === '' ? '' : ` ${code}: ${message.replace(/\.$/, '')}`}${hint}`, code,
      Math.min(RETRY_AFTER_MS_MAX, retryAfterMs)), { status });
  }
}
