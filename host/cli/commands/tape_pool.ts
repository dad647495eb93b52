/**
 * The verbs of `scoutfs tape` with which an operator manages a pool, and their output.
 */
import { quote } from '../../archiver.js';
import { timeText } from '../../env/clock.js';
import { forget, label } from '../../tape/cartridges.js';
import { checkName } from '../../tape/config.js';
import type { TapeContext } from '../../tape/context.js';
import type { Imported, Remark } from '../../tape/mail_slots.js';
import { exportCartridges, importCartridges } from '../../tape/mail_slots.js';
import type { Reclaimed } from '../../tape/reclaim.js';
import { reclaim } from '../../tape/reclaim.js';
import { scan } from '../../tape/scan.js';
import type { TapeStatus } from '../../tape/status.js';
import { status } from '../../tape/status.js';
import { ageText, bytesText, counted, printable, tableLines } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { snakeCase } from '../json_keys.js';

export interface PoolCall {
  ctx: TapeContext;
  args: Args;
  io: CommandIo;
}

const LOST_KEYS_SHOWN = 10;
const IMPORT_HINTS: Readonly<Record<Imported['kind'], string>> = {
  pool: '',
  unscanned: '; run scoutfs tape scan to read it',
  unknown: ', but it is not in the index: label it if it is new, or scan it',
  cleaning: ' (a cleaning cartridge)',
};

const namesOf = (args: Args): string[] => args.rest().map((n) => checkName('cartridge name', n));

export async function runLabel({ ctx, args, io }: PoolCall): Promise<void> {
  const labelled = [];
  for (const name of namesOf(args)) {
    const lostObjects = await label(ctx, name, args.flag('force'));
    labelled.push({ name, lost_objects: lostObjects });
    io.out(`labelled ${name} for pool ${ctx.config.pool}${
      lostObjects === 0 ? '' : `; erased ${counted(lostObjects, 'live object')}`}`);
  }
  io.result({ labelled });
}

export async function runForget({ ctx, args, io }: PoolCall): Promise<void> {
  const name = checkName('cartridge name', args.positional(0));
  const lost = await forget(ctx, name, args.flag('force'));
  io.out(`removed ${name} and ${counted(lost.length, 'live object')} from the index${
    lost.length === 0 ? '' : `: ${lost.slice(0, LOST_KEYS_SHOWN).join(', ')}`}${
    lost.length > LOST_KEYS_SHOWN ? ' and others' : ''}`);
  io.result({ name, lost_objects: lost.length, lost_keys: lost });
}

export async function runScan({ ctx, args, io }: PoolCall): Promise<number> {
  const result = await scan(ctx, namesOf(args));
  for (const name of result.scanned) io.out(`scanned ${name}`);
  for (const { cartridge, reason } of result.ignored) io.out(`ignored ${cartridge}: it ${reason}`);
  for (const { cartridge, reason } of result.problems) {
    io.err(`scoutfs: tape scan: cartridge ${cartridge} ${reason}`);
  }
  io.result(result);
  return result.problems.length === 0 ? 0 : 1;
}

function finishMoves({ ctx, io }: PoolCall, result: { problems: Remark[] }): number {
  for (const { cartridge, reason } of result.problems) {
    ctx.notify(`${cartridge} was not moved: ${reason}`);
  }
  io.result(result);
  return result.problems.length === 0 ? 0 : 1;
}

export async function runExport(call: PoolCall): Promise<number> {
  const result = await exportCartridges(call.ctx, namesOf(call.args));
  for (const { name, slot } of result.exported) {
    call.io.out(slot === null ? `${name} is already outside the library`
      : `exported ${name} to mail slot ${slot}`);
  }
  return finishMoves(call, result);
}

export async function runImport(call: PoolCall): Promise<number> {
  const { ctx, args, io } = call;
  const result = await importCartridges(ctx, namesOf(args));
  const { imported, ignored, problems } = result;
  for (const { name, kind } of imported) io.out(`imported ${name}${IMPORT_HINTS[kind]}`);
  for (const { slot, reason } of ignored) io.out(`ignored mail slot ${slot}: ${reason}`);
  if (imported.length + ignored.length + problems.length === 0) io.out('the mail slots are empty');
  return finishMoves(call, result);
}

function thresholdOf(text: string | undefined): number | null {
  if (text === undefined) return null;
  // 0.5 could mean a half.
  if (/^(\d+|\d+(\.\d+)?%)$/.test(text) && parseFloat(text) <= 100) return parseFloat(text) / 100;
  throw new UsageError(`invalid threshold ${quote(text)}: use a percentage from 0% to 100%`);
}

export async function runReclaim({ ctx, args, io }: PoolCall): Promise<number> {
  const cartridges: Reclaimed[] = [];
  const dryRun = args.flag('dry-run');
  const threshold = thresholdOf(args.value('threshold'));
  await reclaim(ctx, { names: namesOf(args), threshold, dryRun }, (c) => {
    cartridges.push(c);
    const moved = `${counted(c.movedObjects, 'object')} (${bytesText(c.movedBytes)})`;
    const freed = bytesText(c.freedBytes);
    if (c.outcome === 'kept') for (const why of c.reasons) ctx.notify(`kept ${c.name}: ${why}`);
    else if (c.outcome === 'skipped') io.out(`skipped ${c.name}: ${c.reasons.join('; ')}`);
    else if (dryRun) io.out(`would reclaim ${c.name}: move ${moved}, free ${freed}`);
    else io.out(`reclaimed ${c.name}: moved ${moved}, freed ${freed}`);
    if (c.outcome === 'kept' && c.movedObjects > 0) io.out(`moved ${moved} off ${c.name}`);
  });
  if (cartridges.length === 0) io.out('no full cartridge is at or below the threshold');
  io.result(snakeCase({ dryRun, cartridges }) as object);
  return cartridges.some((c) => c.outcome === 'kept') ? 1 : 0;
}

const utcText = (sec: number): string => `${timeText({ sec, nsec: 0 })} UTC`;

function* statusLines(report: TapeStatus): Generator<string> {
  const { cartridges, drives, queue } = report;
  yield* tableLines([['CARTRIDGE', 'STATE', 'LOCATION', 'USED', 'LIVE', 'OBJECTS', ''],
    ...cartridges.map((c) => [c.name, c.state, c.location ?? '-', bytesText(c.usedBytes),
      bytesText(c.liveBytes), String(c.liveObjects), c.problem ?? ''])]);
  yield '';
  yield* tableLines([['DRIVE', 'ACTIVITY', 'LOADED', 'HOST', 'SERIAL', ''],
    ...drives.map((d) => [String(d.index), d.activity, d.cartridge ?? '-', d.host ?? '-',
      d.serial ?? '-', d.alerts.join(', ')])]);
  yield '';
  yield queue.writes + queue.reads === 0 ? 'The queue is empty.'
    : `The queue has ${counted(queue.writes, 'write')} and ${counted(queue.reads, 'read')}${
      queue.reads === 0 ? '' : ` (of ${queue.cartridges.join(', ')})`}; the oldest is ${
      ageText(queue.oldestAgeSec * 1000)} old.`;
  yield `${counted(report.writableCartridges, 'cartridge')} can receive data.`;
  for (const { index, fault, needsCleaning } of drives) {
    if (fault !== null) yield `Drive ${index} failed at ${utcText(fault.sec)}: ${fault.message}`;
    if (needsCleaning) yield `Drive ${index} requests cleaning.`;
  }
  for (const { cartridge, drive, message, sec } of report.rejected) {
    yield `Drive ${drive} rejected ${cartridge} at ${utcText(sec)}: ${message}`;
  }
  for (const { cartridge, lastRequestSec } of report.waiting) {
    const isOutside = cartridges.some((c) => c.name === cartridge && c.location === 'outside');
    yield `Readers are waiting for cartridge ${cartridge}; ${isOutside ? 'import' : 'insert'
    } it (last request ${utcText(lastRequestSec)}).`;
  }
  if (report.isReclaimInterrupted) yield 'A reclaim was interrupted; run scoutfs tape reclaim.';
  if (report.pendingDeletions > 0) {
    yield `The next write records ${counted(report.pendingDeletions, 'deletion')} on tape.`;
  }
  if (report.changerError !== null) yield `Changer error: ${report.changerError}`;
}

export async function runStatus({ ctx, io }: PoolCall): Promise<void> {
  const report = await status(ctx);
  for (const line of statusLines(report)) io.out(printable(line));
  io.result(snakeCase(report) as object);
}
