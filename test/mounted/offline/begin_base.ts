/**
 * For `node --import`: makes a command that writes the catalogue die in the middle of a base, when
 * the targets have its first parts. With parts of the usual size, that needs 50,000 inodes.
 */
import assert from 'node:assert/strict';
import { Catalogue } from '../../../host/archiver/catalogue/catalogue.js';
import { PART_LIMITS } from '../../../host/archiver/catalogue/collector.js';

const PARTS = 2;

PART_LIMITS.inodes = 4;

// eslint-disable-next-line @typescript-eslint/unbound-method -- it is called with its instance
const { write } = Catalogue.prototype;

Catalogue.prototype.write = async function writeAndDie(): Promise<never> {
  for (let nr = 0; nr < PARTS; nr++) assert.equal((await write.call(this)).parts, 1);
  assert.equal((await this.state()).base, null, 'the base is unfinished');

  process.kill(process.pid, 'SIGKILL');
  throw new Error('SIGKILL has returned');
};
