/**
 * The thread that decodes and encodes catalogue parts for `encoders.ts`, one at a time.
 */
import { threadSelf } from '../../../env/thread.js';
import { asScoutfsError } from '../../../observe/errors.js';
import type { InodeLine, Tombstone } from '../../catalogue/line.js';
import { decodeLine, inoOfLine } from '../../catalogue/line.js';
import { Part } from '../../catalogue/part.js';
import { Encoder } from './encode.js';
import type { Encoded, PartJob } from './encoders.js';

const AGES_PER_PART = 2 ** 32;

const self = threadSelf<PartJob, Encoded, { fmtVers: number }>();

/** @returns the inode number @throws BAD_CATALOGUE if the line has none */
function addLine(encoder: Encoder, text: string, age: number): number {
  let line: InodeLine | Tombstone;
  try {
    line = decodeLine(text);
  } catch (e) {
    const ino = inoOfLine(text);
    if (ino === null) throw e;
    encoder.addInvalid(ino, age);
    return ino;
  }
  encoder.add(line, age, text.length);
  return line.ino;
}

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
      for (const text of lines) highestIno = Math.max(highestIno, addLine(encoder, text, --age));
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
