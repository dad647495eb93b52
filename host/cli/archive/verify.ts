/**
 * `scoutfs archive verify [TARGET]`: reads every copy and catalogue part now, and lists objects
 * that the volume does not know. A bad copy is marked, and the agent replaces it.
 */
import type { Context, PooledTarget } from '../../archiver.js';
import {
  copiesOn, isFatal, missingDrives, unknownObjects, verifyCachedObjects, verifyCatalogue,
  verifyCopies, withDrives,
} from '../../archiver.js';
import { errnoError } from '../../observe/errors.js';
import { bytesText, counted, printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { archiveCommand, messageOf, showBytes, withArchive, withProgress } from './session.js';
import { runVerifyManifest } from './verify_manifest.js';
import { runVerifyOnline } from './verify_online.js';
import { runVerifySource } from './verify_source.js';

/** 1 means that a copy or a file is bad. */
const CANNOT_RUN_STATUS = 2;

interface Report {
  good: number;
  bad: { target: string; key: string }[];
  unreachable: number;
  unknown: { target: string; key: string }[];
  errors: string[];
}

async function verify(ctx: Context, targets: readonly PooledTarget[], io: CommandIo):
Promise<Report> {
  // The marker is at the start of the first cartridge, so reading it first costs no load.
  const errors = await verifyCachedObjects(ctx, targets);
  const report: Report = { good: 0, bad: [], unreachable: 0, unknown: [], errors };
  let [doneBytes, totalBytes] = [0, 0];
  if (process.stderr.isTTY) {
    for await (const { copy } of copiesOn(ctx, targets, [])) totalBytes += copy.size;
  }
  await withProgress(io, (progress) => { showBytes(progress, 'verifying', doneBytes, totalBytes); },
    () => verifyCopies(ctx, targets, report.errors, ({ target, key, size }, verdict) => {
      doneBytes += size;
      if (verdict === 'bad') report.bad.push({ target, key });
      else report[verdict]++;
    }));
  for (const target of targets) {
    try {
      for await (const { key } of unknownObjects(ctx, target)) {
        report.unknown.push({ target: target.name, key });
      }
    } catch (e) {
      if (isFatal(e)) throw e;
      report.errors.push(messageOf(e));
    }
  }
  await ctx.volume.sync();
  return report;
}

/** Adds to `errors` what has failed, except on the targets that the command did not select. */
export async function checkCatalogue(ctx: Context, targets: readonly PooledTarget[],
  errors: string[], readable = targets):
Promise<Awaited<ReturnType<typeof verifyCatalogue>> | null> {
  const catalogue = await verifyCatalogue(ctx, readable).catch((e: unknown) => {
    if (isFatal(e)) throw e;
    errors.push(messageOf(e));
    return null;
  });

  const others = ctx.targets.all.filter((target) => !targets.includes(target));
  const isNew = (error: string): boolean =>
    !errors.includes(error) && !others.some(({ name }) => error.startsWith(`target ${name}:`));
  errors.push(...new Set(catalogue?.errors.filter(isNew)));
  return catalogue;
}

function runVerifyCopies(args: Args, io: CommandIo): Promise<number> {
  return withArchive(args, io, async (ctx) => {
    const [name, more] = args.rest();
    if (more !== undefined) throw new UsageError('give one TARGET, or --online with paths');
    const targets = ctx.targets.all.filter((target) => target.name === (name ?? target.name));
    if (ctx.targets.all.length === 0) throw errnoError('ENOENT', 'the policy has no targets');
    if (targets.length === 0) {
      throw errnoError('ENOENT', `the policy has no target '${printable(name ?? '')}'; it has `
        + ctx.targets.all.map((target) => target.name).join(', '));
    }
    const readable = withDrives(targets, await missingDrives(ctx.targets, ctx),
      (message) => { ctx.log.warn(message); });
    const report = await verify(ctx, readable, io);
    for (const target of targets.filter((each) => !readable.includes(each))) {
      report.errors.push(`target ${target.name} was not verified: this host has no drive`);
    }
    const catalogue = await checkCatalogue(ctx, targets, report.errors, readable);
    for (const { target, key } of report.bad) io.out(`bad      ${target} ${key}`);
    for (const { target, key } of report.unknown) io.out(`unknown  ${target} ${printable(key)}`);
    for (const error of report.errors) io.err(`scoutfs: archive verify: ${printable(error)}`);
    const bytes = ctx.stats.counters.verifiedBytes;
    io.out(`${counted(report.good, 'good copy', 'good copies')} (${bytesText(bytes)} read), ${
      report.bad.length} bad, ${report.unreachable} unreachable`);
    const [corrupt, lost] = [catalogue?.corrupt ?? 0, catalogue?.lost.length ?? 0];
    if (corrupt + lost > 0) io.out(`catalogue: ${corrupt} corrupt objects, ${lost} lost parts`);
    if (report.bad.length > 0) {
      io.out("The owner's agent, or 'scoutfs archive run --once', repairs those with a source.");
    }
    io.result({ ...report, bytes, catalogue });
    return report.bad.length + report.unreachable + report.errors.length + corrupt + lost === 0
      ? 0 : 1;
  });
}

export const verifyCommand = archiveCommand({
  name: 'verify',
  args: ['[TARGET|PATH...]'],
  description: 'Read all copies, or those of one target, and mark bad ones for repair',
  options: [
    { long: 'online',
      description: 'Compare the online data of the volume, or of each PATH, with its SHA-256' },
    { long: 'source', value: 'SOURCE',
      description: 'Check that the archive of the directory PATH has every file of SOURCE' },
    { long: 'manifest', value: 'FILE', description:
      'Check that the archive has every file of a sha256sum or BagIt manifest, relative to PATH' },
    { long: 'read',
      description: 'With --manifest, download offline files that are sparse or above 1 GiB' },
  ],
  failureStatus: CANNOT_RUN_STATUS,
  printsAdvice: true,
  run: (args, io) => {
    const manifest = args.value('manifest');
    if (manifest !== undefined) return runVerifyManifest(args, io, manifest);
    if (args.flag('read')) throw new UsageError('--read needs --manifest FILE');

    const source = args.value('source');
    if (source !== undefined) return runVerifySource(args, io, source);
    return (args.flag('online') ? runVerifyOnline : runVerifyCopies)(args, io);
  },
});
