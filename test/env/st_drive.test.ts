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

const [EOT, EOD, ONLINE, DR_OPEN, CLN] = [0x20000000, 0x08000000, 0x01000000, 0x40000, 0x8000];
const [MEDIUM_ERROR, HARDWARE_ERROR, UNIT_ATTENTION, BLANK_CHECK] = [3, 4, 6, 8];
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
    tapeAlert: fails('EPERM'), serialPage: fails('ENOENT'), close: gives(undefined), ...calls,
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

/** A TapeAlert page whose flags are cleared by reading it. */
const alerts = (...flags: number[]): StCalls['tapeAlert'] => () => {
  const set = flags.splice(0);
  const parameters = Array.from({ length: 64 }, (_, i) => [0, i + 1, 0, 1, Number(set.includes(i + 1))]);
  return Promise.resolve({ senseKey: 0, data: Buffer.from([0x2e, 0, 1, 0x40, ...parameters.flat()]) });
};

t.test('an empty drive differs from one that is not ready', async (t) => {
  for (const flags of [0, DR_OPEN]) {
    const idle = await drive({ status: gives({ flags, blockBytes: 0, file: -1, block: -1 }) });
    t.hasStrict(await idle.status(), { hasMedium: false, isEmpty: flags === DR_OPEN });
  }
});

t.test('a fault of the drive is not a medium error', async (t) => {
  for (const [calls, kind, fault] of [
    [{}, 'medium', 'unknown'], [{ tapeAlert: alerts(3, 5, 21) }, 'medium', 'unknown'],
    [{ tapeAlert: alerts(3, 4) }, 'medium', 'cartridge'], [{ tapeAlert: alerts(4, 31) }, 'device', 'drive'],
    [{ tapeAlert: alerts(3, 20) }, 'device', 'drive'], [{ probe: gives(HARDWARE_ERROR) }, 'device', 'drive'],
  ] as const) {
    const bad = await drive({ read: fails('EIO'), ...calls });
    for (let i = 0; i < 2; i++) await t.rejects(bad.read(BLOCK), { ...ofKind(kind), fault });
  }
});

t.test('the cleaning request and the serial number', async (t) => {
  t.strictSame(await (await drive({})).health(),
    { serial: null, needsCleaning: false, fault: 'unknown', alerts: [] });
  const serialPage = gives(Buffer.from('\x01\x80\x00\x06  HU12rest', 'latin1'));
  for (const calls of [{ status: status(CLN) }, { tapeAlert: alerts(21) }]) {
    t.hasStrict(await (await drive({ ...calls, serialPage })).health(), { serial: 'HU12', needsCleaning: true });
  }
});

t.test('a flush writes no mark, and succeeds after the early warning', async (t) => {
  const sent: number[][] = [];
  const full = await drive({ write: fails('ENOSPC'),
    operate: (...args) => sent.push(args) === 1 ? fails('ENOSPC')() : Promise.resolve() });
  await t.rejects(full.write(BLOCK), ofKind('end-of-medium'));
  await full.flush();
  t.strictSame(sent, [[MT.WEOF, 0], [MT.WEOF, 0]]);
});

t.test('no flush succeeds after another call has received a deferred error', async (t) => {
  const steps: ((d: TapeDrive) => Promise<unknown>)[] =
    [(d) => d.status(), (d) => d.writeFileMark(false), (d) => d.flush(), (d) => d.spaceFiles(1)];
  for (const step of steps) {
    let errors = 0;
    const operate = (): Promise<void> => errors-- > 0 ? fails('EIO')() : Promise.resolve();
    const bad = await drive({ operate, status: () => operate().then(status(0)), probe: gives(BLANK_CHECK) });
    await bad.write(BLOCK);
    errors = 1;
    await t.rejects(step(bad));
    await t.rejects(bad.flush(), /lost buffered data/);
    await bad.rewind();
    await bad.write(BLOCK);
  }
});

t.test('reading TapeAlert hides neither a deferred error nor a reset', async (t) => {
  const reset = await drive({ tapeAlert: gives({ senseKey: UNIT_ATTENTION, data: BLOCK }) });
  await reset.write(BLOCK);
  await reset.health();
  await t.resolves(reset.flush(), 'the page is not read before the flush');
  await reset.health();
  await t.rejects(reset.write(BLOCK), ofKind('device'));
});

t.test('a drive opens although a reset blocks MTIOCGET', async (t) => {
  const operations: number[] = [];
  await drive({ status: () => (operations.length > 0 ? status(0) : fails('EIO'))() }, operations);
  t.strictSame(operations, [MT.REW]);
});
