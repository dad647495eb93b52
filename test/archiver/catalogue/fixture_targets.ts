/** The two targets of test/fixtures/archive-2, for its generator and its test. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { KEYS } from '../codec_rig.js';
import type { ArchiveRig } from './rig.js';

/** Writes the identity file of the rig's node. @returns the targets for `writePolicy` */
export function format2Targets(rig: Pick<ArchiveRig, 'dir'>, identityText: string):
Record<'encrypted' | 'compressed', string> {
  const identity = join(rig.dir, 'archive.age');
  writeFileSync(identity, identityText, { mode: 0o600 });
  return {
    encrypted: JSON.stringify({ folder: join(rig.dir, 'encrypted'), compress: 'gzip', identity,
      encrypt: [KEYS[0].recipient, KEYS[1].recipient] }),
    compressed: JSON.stringify({ folder: join(rig.dir, 'compressed'), compress: 'gzip' }),
  };
}
