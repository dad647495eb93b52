/**
 * A tape changer through mtx(1).
 *
 * No shell is involved. A move has no time limit here, because the SCSI command has one and killing
 * mtx does not stop the robot. Output that lacks the drive is an error, never an empty library.
 */
import { execFile } from 'node:child_process';
import type { Inventory, TapeChanger } from '../tape.js';
import { ChangerBusy, TapeError } from '../tape.js';

/** Enough for the 65,535 elements that a changer can address. */
const OUTPUT_BYTES_MAX = 16 * 1024 * 1024;
const DETAIL_LENGTH_MAX = 300;

const DRIVE = /^Data Transfer Element (\d+):(Full|Empty)(?: \(Storage Element (\d+) Loaded\))?/;
const SLOT = /^Storage Element (\d+)( IMPORT\/EXPORT)?:(Full|Empty)/;
const SENSE = /^mtx: Request Sense: (?:Additional )?(Sense (?:Key|Code|Qualifier)) ?= ?(.*)/;
/** No medium, an inaccessible element, a failed load or ejection: waiting changes none of them. */
const LASTING_CODES = ['3A', '3B', '53'];
/** mtx prints no sense data for 30h/03h, or if the destination was filled since the inventory. */
const BUSY_TEXT = /Cleaning Cartridge Installed|Address \d+ is Already Full|Drive \d+ Full/;

function barcodeOf(line: string): string | null {
  const barcode = /:VolumeTag ?=([^:]*)/.exec(line)?.[1]?.replace(/\p{Cc}/gu, '').trim() ?? '';
  return barcode === '' ? null : barcode;
}

/** Parses the output of `mtx status`. */
export function parseInventory(path: string, output: string, driveIndex: number): Inventory {
  const slots: Inventory['slots'] = [];
  const drives: Inventory['drives'] = [];
  for (const line of output.split('\n').map((text) => text.trim())) {
    const [, slot, mail, slotState] = SLOT.exec(line) ?? [];
    if (slot !== undefined) {
      const isFull = slotState === 'Full';
      slots.push({ slot: Number(slot), isFull, isMailSlot: mail !== undefined,
        barcode: isFull ? barcodeOf(line) : null });
    }
    const [, index, state, source] = DRIVE.exec(line) ?? [];
    if (index === undefined) continue;
    drives[Number(index)] = state === 'Empty' ? null
      : { barcode: barcodeOf(line), sourceSlot: source === undefined ? null : Number(source) };
  }
  const drive = drives[driveIndex];
  if (drive !== undefined) return { drive, drives, slots };
  throw new TapeError('device', drives.length === 0
    ? `${path}: mtx status lists no drive; check that this is the changer's device`
    : `${path}: the changer has no drive ${driveIndex}; its drives are 0 to ${drives.length - 1}`);
}

/** mtx prints a dozen lines of sense data. Three of them identify the error. */
function summarize(stderr: string): string {
  return stderr.split('\n').flatMap((line) => {
    const [, field, value] = SENSE.exec(line) ?? [];
    if (field !== undefined) return [`${field} ${value ?? ''}`];
    return line.trim() === '' || line.startsWith('mtx: Request Sense:') ? [] : [line.trim()];
  }).join(', ').replace(/\p{Cc}/gu, ' ').slice(0, DETAIL_LENGTH_MAX);
}

/** NOT READY, UNIT ATTENTION, or 30h/03h (cleaning cartridge installed) with any sense key. */
function isTemporary(stderr: string): boolean {
  if (BUSY_TEXT.test(stderr)) return true;

  const sense = new Map(stderr.split('\n').map((line) => {
    const [, field, value = ''] = SENSE.exec(line) ?? [];
    return [field, value.trim().toUpperCase()];
  }));
  const code = sense.get('Sense Code') ?? '';
  if (code === '30') return sense.get('Sense Qualifier') === '03';
  // Manual intervention is required.
  if (code === '04' && sense.get('Sense Qualifier') === '03') return false;

  const key = sense.get('Sense Key');
  return key === 'UNIT ATTENTION' || (key === 'NOT READY' && !LASTING_CODES.includes(code));
}

/** @param program for tests */
export function mtxChanger(path: string, driveIndex: number, program = 'mtx'): TapeChanger {
  // Distributions install mtx in sbin, which the PATH of cron and of ordinary users lacks.
  const env = { ...process.env, PATH: `${process.env['PATH'] ?? '/usr/bin'}:/usr/sbin:/sbin` };
  const mtx = (...words: (string | number)[]): Promise<string> => new Promise((done, fail) => {
    execFile(program, ['-f', path, ...words.map(String)], { env, maxBuffer: OUTPUT_BYTES_MAX },
      (error, stdout, stderr) => {
        if (error === null) {
          done(stdout);
          return;
        }
        const detail = summarize(stderr) || `status ${error.signal ?? error.code ?? 'unknown'}`;
        const message = error.code === 'ENOENT'
          ? `${path}: cannot run mtx; install the package mtx`
          : `${path}: mtx ${words.join(' ')} failed: ${detail}`;
        fail(isTemporary(stderr) ? new ChangerBusy(message) : new TapeError('device', message));
      });
  });
  return {
    inventory: async () => parseInventory(path, await mtx('status'), driveIndex),
    load: async (slot) => { await mtx('load', slot, driveIndex); },
    unload: async (slot) => { await mtx('unload', slot, driveIndex); },
    transfer: async (fromSlot, toSlot) => { await mtx('transfer', fromSlot, toSlot); },
  };
}
