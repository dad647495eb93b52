/**
 * `scoutfs fence-local`: fences one mount of this host, by the rules that a leader applies to its
 * own host. Another host's fence program runs it, so that this host need not be powered off.
 *
 * Invariant: the exit status is 0 only if the mount certainly cannot write from this host. Spec:
 * recovery.md 3.3.
 */
import { isMetaSuper, readOfflineSuper } from '../../disk/super.js';
import { listMounts } from '../../env/os/rundir.js';
import { errnoError } from '../../observe/errors.js';
import { slotRid } from '../../server/fence.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';

async function run(args: Args, io: CommandIo): Promise<number> {
  const [metaPath, ridText] = [args.positional(0), args.positional(1)];
  if (!/^[0-9a-f]{16}$/i.test(ridText)) {
    throw new UsageError('RID must be a mount\'s id as 16 hexadecimal digits');
  }
  if (process.getuid?.() !== 0) {
    throw errnoError('EPERM', 'only root can see all processes that use the device');
  }
  // A mistyped device has no writers, which would look like proof.
  const device = await io.env.openDevice(metaPath, { readOnly: true });
  const { sb } = await readOfflineSuper(device).finally(() => device.close());
  if (!isMetaSuper(sb)) {
    throw errnoError('EINVAL', `${metaPath}: is a data device: name the metadata device`);
  }
  const rid = BigInt(`0x${ridText}`);
  if (rid >= slotRid(0)) {
    throw errnoError('EINVAL', `${ridText} stands for a slot, not a mount: isolate the host`);
  }
  // One fence program serves all volumes of a cluster, so the mount may use another device.
  const host = io.env.localMounts(listMounts().find((m) => m.rid === rid)?.metaDevice ?? metaPath);
  const state = host.stateOf(rid);
  if (state === 'gone') {
    io.out(`mount ${ridText} is not running on this host`);
  } else if (state === 'running' && await host.kill(rid)) {
    io.out(`the daemon of mount ${ridText} was killed`);
  } else {
    throw errnoError('EBUSY', `mount ${ridText} is not fenced: ${{
      running: 'its daemon was killed but has not exited',
      foreign: 'a kernel module serves it',
      unclear: `cannot tell whether one of the processes that use ${metaPath} serves it`,
    }[state]}`);
  }
  return 0;
}

export const fenceLocalCommand: CommandSpec = {
  name: 'fence-local',
  group: 'Cluster key and fencing',
  args: ['META-DEVICE', 'RID'],
  description: 'Kill the daemon of a mount of this host, or confirm that it has none',
  options: [],
  usageStatus: 2,
  run,
};
