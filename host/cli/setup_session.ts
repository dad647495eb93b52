/**
 * What the command line provides to `scoutfs setup` and `scoutfs recover`.
 */
import type { HostOperations, Setup } from '../admin/setup/plan.js';
import { configDirOf } from '../admin/setup/plan.js';
import { startAgentUnit } from './archive/agent_unit.js';
import { hostOf } from './archive/host.js';
import { recoveryEffects } from './archive/recovery.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from './command.js';
import { UsageError } from './command.js';
import { installHelpers } from './helper_files.js';
import { dumpMetadata } from './metadata_dump.js';
import { mountSupervised } from './mounting/supervised_mount.js';
import { isUnderSystemd } from './mounting/supervision.js';
import { unmountDir } from './mounting/unmount_dir.js';
import { ONLINE_BYTES_PER_SEC } from './rate_limit.js';
import { parseSize } from './values.js';

/** @param names those of the positional arguments that were given */
export function checkPrintable(args: Args, names: readonly string[],
  options: readonly OptionSpec[]): void {
  const positional = names.map((name, i) => [name, args.positional(i)]);
  const values = options.filter(({ value }) => value !== undefined)
    .flatMap(({ long }) => args.values(long).map((text) => [`--${long}`, text]));

  for (const [name, text = ''] of [...positional, ...values]) {
    if (/^$|[\p{Cc}\p{Cs}]/u.test(text)) throw new UsageError(`${name} must be printable text`);
  }
}

function hostOperations(io: CommandIo, commands: readonly CommandSpec[]): HostOperations {
  return {
    archiveHost: hostOf,
    recoveryEffects,
    mount: (dataDevice, dir, options, how) =>
      mountSupervised(io, { dataDevice, dir, options: options.join(), ...how }),
    unmount: (dir, options) => unmountDir(io, dir, options),
    installHelpers: () => installHelpers(commands),
    startAgent: startAgentUnit,

    async dumpOnline(metaPath, path, keep) {
      const { status } = await dumpMetadata({ ...io, json: false, out: () => undefined },
        { metaPath, path, keep, isOnline: true, uploads: true, bytesPerSec: ONLINE_BYTES_PER_SEC });
      return status;
    },
  };
}

/** @param warnings receives each warning once */
export function newSetup(args: Args, io: CommandIo, commands: readonly CommandSpec[], dir: string,
  warnings: string[]): Setup {
  return {
    args, io, dir, configDir: configDirOf(dir), notes: [], hasSystemd: isUnderSystemd(), parseSize,
    host: hostOperations(io, commands),
    warn: (text) => { if (!warnings.includes(text)) warnings.push(text); },
  };
}
