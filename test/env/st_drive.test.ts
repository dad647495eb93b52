/**
 * The st drive without a device: which paths it refuses, and how it interprets the driver's
 * results. archiver/mounted/tape_tgt.test.ts runs it against the real driver.
 */
import t from 'tap';
import type { StCalls } from '../../host/env/os/st_drive.js';
import { MT, openStDrive, stDriveOn, whyUnusable } from '../../host/env/os/st_drive.js';
import type { TapeDrive, TapeFailure } from '../../host/env/tape.js';
import type { ErrnoName } from '../../host/observe/errors.js';
import { errnoError } from '../../host/observe/errors.js';
import { repoDir } from '../lib/shared.js';

const [EOT, EOD, ONLINE] = [0x20000000, 0x08000000, 0x01000000];
const [MEDIUM_ERROR, BLANK_CHECK] = [3, 8];
const BLOCK = Buffer.alloc(512);

const ofKind = (kind: TapeFailure): { name: string; kind: string } => ({ name: 'TapeError', kind });
const fails = (errno: ErrnoName) => (): Promise<never> => Promise.reject(errnoError(errno));
const gives = <T>(value: T) => (): Promise<T> => Promise.resolve(value);
const fills: StCalls['read'] = (buffer) => Promise.resolve(buffer.length);
const status = (flags: number, file = 3, blockBytes = 0): StCalls['status'] =>
  gives({ flags: ONLINE | flags, blockBytes, file, block: 0 });

function drive(calls: Partial<StCalls>, operations: number[] = []): Promise<TapeDrive> {
  return stDriveOn('/dev/nst7', {
    operate: (operation) => Promise.resolve(void operations.push(operation)),
    status: status(0), read: gives(0), write: gives(BLOCK.length), probe: gives(0),
    close: gives(undefined), ...calls,
  });
}

t.test('only a no-rewind st device is opened', async (t) => {
  for (const path of ['/dev/null', process.execPath, repoDir]) {
    await t.rejects(openStDrive(path), { kind: 'device', message: /not a SCSI tape device/ });
  }
  await t.rejects(openStDrive(`${repoDir}/nst0`), { message: /nst0: no such device/ });
  t.match(whyUnusable(0x900n, 0), /rewinds when it is closed/, '/dev/st0');
  t.equal(whyUnusable(0x980n, 0x10f), null, '/dev/nst0');
  t.equal(whyUnusable(0x1009a0n, 0), null, '/dev/nst32l');
  t.match(whyUnusable(0x980n, 0x8000), /stclearoptions weof-no-wait/);
});

t.test('a drive in fixed-block mode is switched', async (t) => {
  const operations: number[] = [];
  await drive({ status: status(0, 3, 512) }, operations);
  await drive({}, operations);
  t.strictSame(operations, [MT.SETBLK]);
});

t.test('the end of data needs a BLANK CHECK from the drive', async (t) => {
  const suspects: Record<string, Partial<StCalls>> = {
    'EIO': { read: fails('EIO') },
    'the EOD flag': { status: status(EOD) },
    'the EOT flag': { status: status(EOT) },
    'a full buffer with the EOT flag': { read: fills, status: status(EOT) },
  };
  for (const [name, calls] of Object.entries(suspects)) {
    const blank = await drive({ ...calls, probe: gives(BLANK_CHECK) });
    t.equal(await blank.read(BLOCK), 'end-of-data', name);
    t.match(await blank.status(), { isAtEndOfData: true });
    for (const probe of [gives(MEDIUM_ERROR), gives(0), fails('EPERM'), fails('EIO')]) {
      const bad = await drive({ ...calls, probe });
      await t.rejects(bad.read(BLOCK), ofKind('medium'), name);
      t.equal((await bad.status()).file, null, 'the probe may have moved the tape');
    }
  }
  t.equal(await (await drive({})).read(BLOCK), 'file-mark');
});

t.test('a cartridge whose only block is unreadable is not blank', async (t) => {
  const operations: number[] = [];
  const bad = await drive({ status: status(0, 0), read: fails('EIO'),
    probe: () => Promise.resolve(operations.includes(MT.REW) ? MEDIUM_ERROR : BLANK_CHECK),
  }, operations);
  await t.rejects(bad.read(BLOCK), ofKind('medium'));
});

t.test('errors are classified, and name the device', async (t) => {
  const kinds = { ENOSPC: 'end-of-medium', EACCES: 'write-protected', ENOMEDIUM: 'no-medium',
    EIO: 'medium', ENXIO: 'device' };
  for (const [errno, kind] of Object.entries(kinds)) {
    await t.rejects((await drive({ write: fails(errno as ErrnoName) })).write(BLOCK),
      { kind, message: /^\/dev\/nst7: cannot write: .*$/ }, errno);
  }
  await t.rejects((await drive({ write: gives(100) })).write(BLOCK), ofKind('end-of-medium'));
  for (const read of [fails('ENOMEM'), gives(BLOCK.length + 1), fills]) {
    await t.rejects((await drive({ read })).read(BLOCK), { kind: 'medium', message: /too large/ });
  }
  await t.rejects((await drive({ write: fails('EIO'), status: status(0, -1) })).write(BLOCK),
    ofKind('device'), 'a bus reset');
  const stuck = await drive({ operate: fails('EIO'), probe: gives(BLANK_CHECK) });
  await t.rejects(stuck.spaceFiles(2), ofKind('end-of-data'));
  await t.rejects(stuck.spaceFiles(-2), ofKind('device'));
});
