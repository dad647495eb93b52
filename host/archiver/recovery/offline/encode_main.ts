/**
 * The thread that decodes and encodes catalogue parts for `encoders.ts`, one at a time.
 */
import { threadSelf } from '../../../env/thread.js';
import { asScoutfsError } from '../../../observe/errors.js';
import { decodeLine } from '../../catalogue/line.js';
import { Part } from '../../catalogue/part.js';
import { Encoder } from './encode.js';
import type { Encoded, PartJob } from './encoders.js';

const AGES_PER_PART = 2 ** 32;

const self = threadSelf<PartJob, Encoded, { fmtVers: number }>();

export function encodePart(encoder: Encoder, { bytes, archive, id, partAge }: PartJob,
  reply: (runs: Encoded) => void): void {
  let age = (partAge + 1) * AGES_PER_PART;
  let highestIno = 0;
  const post = (end: Encoded['end']): void => {
    reply({ heads: encoder.heads.take(), bodies: encoder.bodies.take(), highestIno, end });
  };

  try {
    const part = new Part(Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length), archive, id);
    for (const lines of part.batches()) {
      for (const text of lines) {
        const line = decodeLine(text);
        highestIno = Math.max(highestIno, line.ino);
        encoder.add(line, --age);
      }
      if (encoder.heads.isFull || encoder.bodies.isFull) post(null);
    }
    post('valid');
  } catch (e) {
    if (asScoutfsError(e).code !== 'BAD_CATALOGUE') throw e;
    post('invalid');
  }
}

if (self !== null) {
  const encoder = new Encoder(self.data.fmtVers);
  self.onMessage((job) => { encodePart(encoder, job, (runs) => { self.post(runs); }); });
}
