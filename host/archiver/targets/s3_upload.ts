/**
 * Uploads a stream of unknown length to S3: one PUT up to the part size, multipart above.
 *
 * S3 allows 10,000 parts of 5 MiB to 5 GiB; only the last may be smaller. All other parts have the
 * same size, which some servers require. An upload that needs a receipt is always multipart,
 * because only the checksums of parts can be tested without storing an object.
 *
 * Invariants
 *   - memory is one part per connection, plus one part per running upload
 *   - a failed upload is aborted, after its last request has ended
 */
import { recycle } from '../../env/pipeline.js';
import { batchesOf } from './chunks.js';
import { S3Checksums } from './s3_checksums.js';
import type { S3Client } from './s3_client.js';
import { S3Error } from './s3_client.js';
import type { S3Connections } from './s3_connections.js';
import { Multipart, PARTS_MAX } from './s3_multipart.js';
import type { Chunks, PutOptions } from './target.js';

const MIB = 1 << 20;
const PART_BYTES = 8 * MIB;
/** How a server or a bucket policy refuses a storage class. */
const CLASS_REFUSAL = /StorageClass|^(?:InvalidArgument|InvalidRequest|NotImpl|AccessDenied)/;

/** Leaves a fifth of the parts in reserve, because the size is only a hint. */
export function partBytesFor(sizeHint = 0): number {
  return Math.max(PART_BYTES, Math.ceil(sizeHint / (0.8 * PARTS_MAX) / MIB) * MIB);
}

export class S3Uploader {
  readonly checksums: S3Checksums;
  private refusesStandardClass = false;

  constructor(private readonly client: S3Client, private readonly connections: S3Connections) {
    this.checksums = new S3Checksums(client);
  }

  async put(key: string, data: Chunks, headers: Record<string, string>,
    options: PutOptions, isMultipart: boolean): Promise<void> {
    const { sizeHint, onProgress, onReceipt, warm = false } = options;
    const hasChecksums = onReceipt !== undefined && await this.checksums.areVerified(headers);
    // Ties the checksums of the parts to the SHA-256 that the caller expects.
    const whole = hasChecksums ? this.client.env.io.pipeline.hash(sizeHint ?? 0) : null;
    const partBytes = partBytesFor(sizeHint);
    using share = this.connections.join(partBytes);
    const running = new Set<Promise<void>>();
    const failures: unknown[] = [];
    let upload: Multipart | null = null;
    let nr = 0;
    try {
      for await (const { input: chunks, isLast } of batchesOf(data, 1, partBytes)) {
        if (isLast && upload === null && !isMultipart && !hasChecksums) {
          await this.create(headers, warm, (all) =>
            this.client.call({ method: 'PUT', key, headers: all, body: chunks, onProgress }));
          chunks.forEach(recycle);
          return;
        }
        upload ??= await this.create(headers, warm, (all) =>
          Multipart.create(this.client, key, all, hasChecksums));
        for (const chunk of chunks) whole?.update(chunk);
        let release: (() => void) | null = null;
        while (failures.length === 0 && (release = share.tryAcquire()) === null) {
          await Promise.race(running);
        }
        if (release === null) break;
        const part: Promise<void> = upload.putPart(++nr, chunks, onProgress)
          .then(() => { chunks.forEach(recycle); })
          .catch((e: unknown) => { failures.push(e); }).finally(release)
          .finally(() => running.delete(part));
        running.add(part);
        await whole?.ready();
      }
      await Promise.all(running);
      if (failures.length > 0) throw failures[0];
      await upload?.complete();
      if (upload === null || whole === null) return;
      const receipt =
        await this.checksums.receipt(key, upload.compositeChecksum, await whole.digest());
      if (receipt !== null) onReceipt?.(receipt);
    } catch (e) {
      if (hasChecksums) this.checksums.noteFailure(e);
      await Promise.all(running);
      await upload?.abort();
      throw e;
    }
  }

  /** A warm object names its class, because a bucket's default can bill a year for each object. */
  private async create<T>(headers: Record<string, string>, isWarm: boolean,
    send: (headers: Record<string, string>) => Promise<T>): Promise<T> {
    if (!isWarm || this.refusesStandardClass) return send(headers);
    try {
      return await send({ ...headers, 'X-Amz-Storage-Class': 'STANDARD' });
    } catch (e) {
      if (!(e instanceof S3Error) || e.kind !== 'refused' || !CLASS_REFUSAL.test(e.s3Code)) throw e;
    }

    const result = await send(headers);
    this.refusesStandardClass = true;
    return result;
  }
}
