/**
 * Tape through Linux's st driver and mtx, against the library that tgt emulates (lib/tape_vm.ts).
 * The oracle of the drive and the changer is their interface, host/env/tape.ts.
 */
import { join } from 'node:path';
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';
import { TapeVm, skipWithoutTapeVm } from '../lib/tape_vm.js';

const TIMEOUT_MS = 3_600_000;
const options = { skip: skipUnlessNightly() || skipWithoutTapeVm(), timeout: TIMEOUT_MS };
t.setTimeout(TIMEOUT_MS);

/** Steps of drive_steps.ts with their results; `!` marks an error. Each continues the last. */
const DRIVE_STORIES = {
  'an empty drive': 'rewinding=!device open medium=false read=!no-medium close loaded=none',
  'the changer': 'load:3=!device load:1 loaded=TAPE01 load:2=!device',
  'a blank cartridge': 'open medium=true rewind read=end-of-data read=end-of-data file=0',
  'closing after a write adds a file mark':
    'write:1000 write quickmark write:7 mark file=2 mark write:9 close open file=4',
  'blocks and marks read back': 'rewind read=1000 read=262144 read=file-mark file=1 read=7 ' +
    'read=file-mark read=file-mark read=9 read=file-mark read=end-of-data read=end-of-data',
  'a block that is larger than the buffer': 'rewind read:512=!medium',
  'spacing': 'rewind space:-1=!device rewind space:2 file=2 space:-1 read=file-mark',
  'appending': 'space:9=!end-of-data write:11 mark rewind end read=end-of-data write:12 mark ' +
    'rewind space:4 read=11 read=file-mark read=12 read=file-mark',
  'a full cartridge': 'fill=!end-of-medium mark rewind space:6 read=262144',
  'a change of cartridges': 'eject medium=false close unload:1 loaded=none load:2 open file=0 ' +
    'space:1=!end-of-data rewind read=end-of-data eject close unload:2',
};

t.test('the drive and the changer', options, async (t) => {
  const vm = await TapeVm.start(t, 2, 4);
  const program = join(repoDir, 'dist', 'test', 'lib', 'tape_vm', 'drive_steps.js');
  const steps = Object.values(DRIVE_STORIES).join(' ').replace(/=\S+/g, '');
  const results = vm.must(`'${process.execPath}' '${program}' ${steps}`).split('\n');
  for (const [name, story] of Object.entries(DRIVE_STORIES)) {
    t.equal(results.splice(0, story.split(' ').length).join(' '), story, name);
  }
});
