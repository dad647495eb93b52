/**
 * Mounts a volume with a daemon in the background, and hands that daemon over to systemd.
 */
import type { ToolIo } from '../../admin/io.js';
import { prepareShutdown } from '../../admin/shutdown_guard.js';
import { WARNING } from '../../disk/advice.js';
import { waitForMetaDevice } from './device_wait.js';
import type { MountRequest } from './mount_volume.js';
import { isUnderSystemd, mountRecordingRefusal, startSupervision } from './supervision.js';

type Wanted = Pick<MountRequest, 'dataDevice' | 'dir' | 'options'> &
  Partial<Pick<MountRequest, 'logPath' | 'logLevel' | 'isUnrestricted'>>;

/** Prints its warnings. @returns the mount's ident, when it serves requests */
export async function mountSupervised(io: ToolIo, wanted: Wanted): Promise<string> {
  const print = (line: string): void => { io.err(line); };
  const request: MountRequest =
    { logPath: null, logLevel: 'info', ...wanted, foreground: false, print };

  await waitForMetaDevice(io.env.clock, request.options, print);
  const { ident, warnings, wasMounted } = await mountRecordingRefusal(io.env.clock, request);

  const unordered = isUnderSystemd() ? await prepareShutdown(ident) : [];
  const unsupervised = wasMounted === true ? [] : await startSupervision(request, ident);
  for (const line of [...warnings, ...unordered, ...unsupervised]) print(WARNING + line);
  return ident;
}
