/**
 * Uploads a stream of unknown length to S3: one PUT up to the part size, multipart above.
 *
 * S3 allows 10,000 parts of 5 MiB to 5 GiB; only the last may be smaller. All other parts have the
 * same size, which some servers require.
 *
 * Invariants
 *   - memory is PARTS_IN_FLIGHT parts per target, plus one part per running upload
 *   - a failed upload is aborted, after its last request has ended; if that fails too, the upload
 *     remains visible to `unfinished`
 */
import type { S3Client, S3Request } from './s3_client.js';
import { ANY_ROOT, S3Error, field } from './s3_client.js';
import type { Chunks } from './target.js';

/** The `s3Code` of the error for a server that ignores the start of a multipart upload. */
export const NO_MULTIPART = 'NoUploadId';

const MIB = 1 << 20;
const PART_BYTES = 8 * MIB;
const PARTS_MAX = 10_000;
const PARTS_IN_FLIGHT = 4;

/** Leaves a fifth of the parts in reserve, because the size is only a hint. */
export function partBytesFor(sizeHint = 0): number {
  return Math.max(PART_BYTES, Math.ceil(sizeHint / (0.8 * PARTS_MAX) / MIB) * MIB);
}

interface Part {
  chunks: Uint8Array[];
  isLast: boolean;
}

/** Groups a stream into parts without copying. Yields at least one, which may be empty. */
async function* partsOf(data: Chunks, partBytes: number): AsyncGenerator<Part> {
  let chunks: Uint8Array[] = [];
  let bytes = 0;
  for await (const chunk of data) {
    for (let at = 0; at < chunk.length;) {
      if (bytes === partBytes) {
        yield { chunks, isLast: false };
        [chunks, bytes] = [[], 0];
      }
      const piece = chunk.subarray(at, at + partBytes - bytes);
      chunks.push(piece);
      bytes += piece.length;
      at += piece.length;
    }
  }
  yield { chunks, isLast: true };
}

function escapeXml(text: string): string {
  return text.replace(/[&<>]/g, (c) => `&#${c.charCodeAt(0)};`);
}

export class S3Uploader {
  private inFlight = 0;
  private readonly waiting: (() => void)[] = [];

  constructor(private readonly client: S3Client) {}

  async put(key: string, data: Chunks, headers: Record<string, string>, partBytes: number,
    isMultipart: boolean): Promise<void> {
    let uploadId: string | null = null;
    const etags: Promise<string>[] = [];
    const failures: unknown[] = [];
    let size = 0;
    try {
      for await (const { chunks, isLast } of partsOf(data, partBytes)) {
        if (isLast && uploadId === null && !isMultipart) {
          await this.client.call({ method: 'PUT', key, headers, body: chunks });
          return;
        }
        uploadId ??= await this.create(key, headers);
        await this.acquire();
        const etag = this.putPart(key, uploadId, etags.length + 1, chunks)
          .finally(() => { this.release(); });
        etag.catch((e: unknown) => failures.push(e));
        etags.push(etag);
        size += chunks.reduce((sum, chunk) => sum + chunk.length, 0);
        if (failures.length > 0) throw failures[0];
      }
      await this.complete(key, uploadId ?? '', await Promise.all(etags), size);
    } catch (e) {
      await Promise.allSettled(etags);
      if (uploadId !== null) {
        await this.client.callOnce({ method: 'DELETE', key, query: { uploadId } })
          .catch(() => undefined);
      }
      throw e;
    }
  }

  private async acquire(): Promise<void> {
    if (this.inFlight < PARTS_IN_FLIGHT) this.inFlight++;
    else await new Promise<void>((resolve) => { this.waiting.push(resolve); });
  }

  private release(): void {
    const next = this.waiting.shift();
    if (next === undefined) this.inFlight--;
    else next();
  }

  private async create(key: string, headers: Record<string, string>): Promise<string> {
    const request: S3Request = { method: 'POST', key, query: { uploads: '' }, headers, body: [] };
    const id = field(await this.client.call(request, ANY_ROOT), 'UploadId');
    if (id !== '') return id;
    throw this.client.error(request, 'down', 'the reply has no upload id', NO_MULTIPART);
  }

  private async putPart(key: string, uploadId: string, nr: number, body: Uint8Array[]):
  Promise<string> {
    const request: S3Request =
      { method: 'PUT', key, query: { partNumber: String(nr), uploadId }, body };
    if (nr > PARTS_MAX) throw this.client.error(request, 'refused', `over ${PARTS_MAX} parts`);
    const etag = (await this.client.call(request)).header('etag');
    if (etag === undefined) throw this.client.error(request, 'down', 'the reply has no ETag');
    return etag;
  }

  private async complete(key: string, uploadId: string, etags: readonly string[], size: number):
  Promise<void> {
    const parts = etags.map((etag, i) =>
      `<Part><PartNumber>${i + 1}</PartNumber><ETag>${escapeXml(etag)}</ETag></Part>`).join('');
    try {
      await this.client.call({
        method: 'POST', key, query: { uploadId }, headers: { 'Content-Type': 'application/xml' },
        body: [Buffer.from(`<CompleteMultipartUpload>${parts}</CompleteMultipartUpload>`)],
      }, ANY_ROOT);
    } catch (e) {
      if (!(e instanceof S3Error) || e.s3Code !== 'NoSuchUpload') throw e;
      // An earlier attempt may have succeeded with its reply lost.
      const head = await this.client.call({ method: 'HEAD', key }).catch(() => null);
      if (head?.header('content-length') !== String(size)) throw e;
    }
  }
}
