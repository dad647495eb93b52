/**
 * `scoutfs archive kit`: writes a recovery kit, tests one against the targets, or installs its
 * files on this host.
 */
import { installKit, readIdentities, readKit, saveKit } from '../../admin/archive/kit_file.js';
import type { Kit } from '../../admin/kit/kit_format.js';
import { openKitTargets } from '../../admin/operations/host.js';
import { accessText, kitTitle } from '../../admin/operations/summaries.js';
import { checkAccess } from '../../archiver.js';
import { WARNING } from '../../disk/advice.js';
import { readSecretFile } from '../../env/os/secret_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { snakeCase } from '../json_keys.js';
import { recoveryEffects } from './recovery.js';
import { archiveCommand, withArchive } from './session.js';

async function check(io: CommandIo, kit: Kit): Promise<number> {
  await using recovery = await openKitTargets(recoveryEffects(io, kit), kit);
  const targets = await checkAccess(recovery);
  recovery.progress.stop();

  const { archive } = recovery.store;
  io.out(kitTitle(kit, archive));
  for (const access of targets) io.out(accessText(kit, access));

  const outdated = recovery.outdated !== null;
  io.result(snakeCase({ archive, createdMs: kit.createdMs, targets, outdated }) as object);
  if (recovery.outdated?.mayHideFiles === true) return 1;
  return targets.every(({ partMs, problem }) => problem === null && partMs !== null) ? 0 : 1;
}

/** The reasons why the agent would refuse this host's key files, such as their mode or owner. */
async function keyFileFaults({ files }: Kit): Promise<string[]> {
  const faults: string[] = [];
  for (const { kind, name } of files) {
    if (kind !== 'identity' && kind !== 'keys') continue;
    await readSecretFile(name).catch((e: unknown) => faults.push(asScoutfsError(e).message));
  }
  return faults;
}

async function install(io: CommandIo, kit: Kit): Promise<number> {
  const files = installKit(kit, io);
  io.result({ files });

  const faults = await keyFileFaults(kit);
  for (const fault of faults) io.err(`${WARNING}the agent cannot use ${printable(fault)}`);
  if (faults.length > 0) return 1;

  if (files.every(({ action }) => action === 'same')) io.out('This host has all files of the kit.');
  return files.some(({ action }) => action === 'keep') ? 1 : 0;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const [path, identities] = [args.positional(0), args.values('identity')];
  if (path === '') throw new UsageError('FILE must not be empty');
  const modes = [args.flag('check'), args.flag('install'), identities.length > 0];
  if (modes.filter(Boolean).length > 1) {
    throw new UsageError('give only one of --check, --install and --identity');
  }
  if (args.flag('check')) return check(io, readKit(path, io));
  if (args.flag('install')) return install(io, readKit(path, io));
  if (path === '-' && io.json) throw new UsageError('--json cannot be used with FILE -');
  const spare = identities.flatMap((each) => readIdentities(each, io));
  return withArchive(args, io, async (ctx, volume) => {
    const { changed, warnings } = await saveKit(ctx, volume.root.path, path, io, spare);
    if (path === '-') return 0;
    io.out(changed ? `Wrote the recovery kit ${printable(path)}. It has the archive's secret keys: `
      + 'keep it in a safe place away from this host.'
      : `The recovery kit ${printable(path)} is up to date.`);
    io.result({ file: path, archive: ctx.archive.id, changed, warnings });
    return 0;
  });
}

export const kitCommand = archiveCommand({
  name: 'kit',
  args: ['FILE'],
  description: 'Write or update the recovery kit: the policy and keys that a rebuild needs',
  options: [
    { long: 'identity', value: 'FILE',
      description: 'Also keep the identities of this identity file or earlier kit' },
    { long: 'check', description: 'Test that the kit alone reads the catalogue on every target' },
    { long: 'install', description: "Create the kit's key and configuration files on this host" },
  ],
  examples: [
    ['Write the recovery kit', 'scoutfs archive kit -p /mnt/archive /root/archive.kit'],
    ['Test it on any host', 'scoutfs archive kit --check /root/archive.kit'],
  ],
  run,
});
