/**
 * Computes the SHA-256 of a stream, its GMAC, or both, in the calling thread.
 *
 * Invariant: the GMAC gets each chunk first. If a chunk changes before the SHA-256 has read it,
 * the changed bytes therefore do not match the tag.
 */
import type { CipherGCM, Hash } from 'node:crypto';
import { createCipheriv, createHash } from 'node:crypto';

export const GMAC_KEY_BYTES = 16;
/** A fixed nonce is safe, because each stream has its own key and no tag leaves the process. */
const NONCE = Buffer.alloc(12);

export interface Algorithms {
  sha256: boolean;
  gmacKey?: Uint8Array;
}

/** Hexadecimal; empty if it was not requested. */
export interface Digests {
  sha256: string;
  gmac: string;
}

export class Digester {
  private readonly sha256: Hash | null;
  /** GMAC is AES-GCM with only additional authenticated data. */
  private readonly gmac: CipherGCM | null;

  constructor({ sha256, gmacKey }: Algorithms) {
    this.sha256 = sha256 ? createHash('sha256') : null;
    this.gmac = gmacKey === undefined ? null : createCipheriv('aes-128-gcm', gmacKey, NONCE);
  }

  update(chunk: Uint8Array): void {
    if (chunk.length === 0) return;
    this.gmac?.setAAD(chunk);
    this.sha256?.update(chunk);
  }

  finish(): Digests {
    this.gmac?.final();
    return { sha256: this.sha256?.digest('hex') ?? '',
      gmac: this.gmac?.getAuthTag().toString('hex') ?? '' };
  }
}
