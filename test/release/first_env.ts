/**
 * An Env with exactly the members that the first release declared.
 */
import type { Env } from '../../host/index.js';
import { openDevice, realEnv } from '../../host/index.js';

export function firstReleaseEnv(isAdmin: (pid: number) => boolean): Env {
  const { clock, random, net, startThread } = realEnv;
  return {
    clock, random, startThread, openDevice, isAdmin,
    net: {
      connect: (...args) => net.connect(...args),
      listen: (...args) => net.listen(...args),
      bindUdp: (...args) => net.bindUdp(...args),
    },
    localMounts: (metaPath) => realEnv.localMounts(metaPath),
  };
}
