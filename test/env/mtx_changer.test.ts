/**
 * The changer without a device: a script stands in for mtx. archiver/mounted/tape_tgt.test.ts runs the real
 * program.
 */
import { chmodSync, readFileSync } from 'node:fs';
import t from 'tap';
import { mtxChanger, parseInventory } from '../../host/env/os/mtx_changer.js';
import { ChangerBusy } from '../../host/env/tape.js';

const STATUS = `  Storage Changer /dev/sg1:3 Drives, 4 Slots ( 1 Import/Export )
Data Transfer Element 0:Empty
Data Transfer Element 1:Full (Storage Element 2 Loaded):VolumeTag = A00002L8${' '.repeat(24)}
Data Transfer Element 2:Full (Unknown Storage Element Loaded)
      Storage Element 1:Full :VolumeTag=A00001L8${' '.repeat(24)}:AlternateVolumeTag=OTHER
      Storage Element 2:Empty:VolumeTag=${' '.repeat(32)}
      Storage Element 3:Full${' '}
      Storage Element 4 IMPORT/EXPORT:Full :VolumeTag=A00004L8
`;

t.test('the output of mtx status', (t) => {
  const drives = [null, { barcode: 'A00002L8', sourceSlot: 2 }, { barcode: null, sourceSlot: null }];
  t.strictSame(parseInventory('/dev/sg1', STATUS, 0), { drive: null, drives, slots: [
    { slot: 1, isFull: true, isMailSlot: false, barcode: 'A00001L8' },
    { slot: 2, isFull: false, isMailSlot: false, barcode: null },
    { slot: 3, isFull: true, isMailSlot: false, barcode: null },
    { slot: 4, isFull: true, isMailSlot: true, barcode: 'A00004L8' },
  ] });
  t.strictSame([0, 1, 2].map((index) => parseInventory('/dev/sg1', STATUS, index).drive), drives);
  t.throws(() => parseInventory('/dev/sg1', STATUS, 3), /no drive 3; its drives are 0 to 2/);
  t.throws(() => parseInventory('/dev/sg1', '', 0), /lists no drive/);
  t.end();
});

t.test('moves, and their errors', async (t) => {
  const dir = t.testdir({ mtx: `#!/bin/sh
    echo "$*" >>"$0.log"
    [ "$4" != 9 ] || { printf '%s\\n' 'mtx: Request Sense: Long Report=yes' \\
      'mtx: Request Sense: Sense Key=Illegal Request' \\
      'mtx: Request Sense: Additional Sense Code = 3B' 'MOVE MEDIUM Failed' >&2; exit 1; }` });
  chmodSync(`${dir}/mtx`, 0o755);
  const changer = mtxChanger('changer', 1, `${dir}/mtx`);
  await changer.load(3);
  await changer.unload(4);
  await changer.transfer(4, 2);
  t.equal(readFileSync(`${dir}/mtx.log`, 'utf8'),
    '-f changer load 3 1\n-f changer unload 4 1\n-f changer transfer 4 2\n');
  await t.rejects(changer.load(9), { kind: 'device', message: 'changer: mtx load 9 1 failed: ' +
    'Sense Key Illegal Request, Sense Code 3B, MOVE MEDIUM Failed' });
  await t.rejects(mtxChanger('changer', 0, `${dir}/missing`).inventory(),
    { kind: 'device', message: /install the package mtx/ });
});

t.test('sense data tells a busy changer from a failed one', async (t) => {
  const dir = t.testdir({ mtx: `#!/bin/sh
    IFS=/; set -- $2
    printf 'mtx: Request Sense: %s\\n' "Sense Key=$1" "Additional Sense Code = $2" \\
      "Additional Sense Qualifier = $3" >&2; exit 1` });
  chmodSync(`${dir}/mtx`, 0o755);
  const busy = ['Not Ready/30/03', 'Illegal Request/30/03', 'Not Ready/04/01', 'Unit Attention/28/00'];
  for (const sense of [...busy, 'Not Ready/3B/90', 'Not Ready/04/03', 'Illegal Request/30/00',
    'Hardware Error/15/01']) {
    const error = await mtxChanger(sense, 0, `${dir}/mtx`).load(1).catch((e: unknown) => e);
    t.equal(error instanceof ChangerBusy, busy.includes(sense), sense);
  }
});

t.test('mtx reports cleaning without sense data', async (t) => {
  const dir = t.testdir({ mtx: '#!/bin/sh\necho "$2" >&2; exit 1' });
  chmodSync(`${dir}/mtx`, 0o755);
  const busy = ['Cleaning Cartridge Installed and Ejected', 'Drive 0 Full (Storage Element 9 loaded)',
    'Destination Element Address 500 is Already Full'];
  for (const text of [...busy, 'Source Element Address 1000 is Empty']) {
    const error = await mtxChanger(text, 0, `${dir}/mtx`).load(1).catch((e: unknown) => e);
    t.equal(error instanceof ChangerBusy, busy.includes(text), text);
  }
});
