/**
 * Runs in the guest of machine.sh: calls the real drive and changer, and prints one line for each
 * argument with its result.
 *
 *   drive_steps.js load:1 open rewind write:1000 mark space:-1 read position close
 */
import { mtxChanger } from '../../../host/env/os/mtx_changer.js';
import { openStDrive } from '../../../host/env/os/st_drive.js';
import type { TapeDrive } from '../../../host/env/tape.js';
import { TAPE_BLOCK_BYTES, TapeError } from '../../../host/env/tape.js';

/** In a library with two cartridges. */
const MAIL_SLOT = 4;
const changer = mtxChanger('/dev/changer', 0);
let drive: TapeDrive;

const block = (bytes: number): Buffer => Buffer.alloc(bytes, `block of ${bytes} bytes`);

const STEPS: Record<string, (n: number) => Promise<unknown>> = {
  load: (slot) => changer.load(slot),
  unload: (slot) => changer.unload(slot),
  mail: async () => (await changer.inventory()).slots.filter((s) => s.isMailSlot)
    .map((s) => `${s.slot},${s.barcode ?? 'none'}`).join(),
  export: (slot) => changer.transfer(slot, MAIL_SLOT),
  import: (slot) => changer.transfer(MAIL_SLOT, slot),
  loaded: async () => (await changer.inventory()).drive?.barcode ?? 'none',
  open: async () => { drive = await openStDrive('/dev/nst0'); },
  rewinding: () => openStDrive('/dev/st0'),
  close: () => drive.close(),
  eject: () => drive.eject(),
  rewind: () => drive.rewind(),
  space: (count) => drive.spaceFiles(count),
  end: () => drive.seekEndOfData(),
  mark: () => drive.writeFileMark(true),
  quickmark: () => drive.writeFileMark(false),
  flush: () => drive.flush(),
  read: async (bytes) => {
    const buffer = Buffer.alloc(bytes);
    const result = await drive.read(buffer);
    return typeof result !== 'number' || buffer.subarray(0, result).equals(block(result))
      ? result : 'corrupt';
  },
  write: (bytes) => drive.write(block(bytes)),
  fill: async (bytes) => { for (;;) await drive.write(block(bytes)); },
  medium: async () => (await drive.status()).hasMedium,
  empty: async () => (await drive.status()).isEmpty,
  serial: async () => (await drive.health()).serial !== null,
  file: async () => (await drive.status()).file ?? 'unknown',
};

for (const step of process.argv.slice(2)) {
  const [name = '', argument = TAPE_BLOCK_BYTES] = step.split(':');
  const run = STEPS[name];
  if (run === undefined) throw new Error(`unknown step ${step}`);
  const result = await run(Number(argument)).catch((e: unknown) => {
    if (!(e instanceof TapeError)) throw e;
    process.stderr.write(`${step}: ${e.message}\n`);
    return `!${e.kind}`;
  }) as string | number | boolean | undefined;
  process.stdout.write(result === undefined ? `${step}\n` : `${step}=${result}\n`);
}
