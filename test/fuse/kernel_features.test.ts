/**
 * A backported probe enables its own feature only.
 */
import t from 'tap';
import { KernelFeatures } from '../../host/fuse/kernel_features.js';

function assumed(release: string, probed: boolean): boolean[] {
  const k = new KernelFeatures();
  const minor = probed ? 45 : 37;
  k.set({ directIoAllowMmap: probed, incEpoch: probed, minor, prune: probed, release });
  t.strictSame([k.mapsDirectHandles, k.dropsNames, k.prunes], [probed, probed, probed], release);
  return [k.waitsForWriteback, k.dropsPagesAfterDirectWrite];
}

t.strictSame(assumed('5.14.0-570.el9.x86_64', true), [false, false]);
t.strictSame(assumed('6.18.0', true), [true, false]);
t.strictSame(assumed('6.19-rc1', true), [true, true]);
t.strictSame(assumed('7.0.1', true), [true, true]);
t.strictSame(assumed('7.0.1', false), [false, false]);

const uncached = new KernelFeatures();
uncached.set(
  { directIoAllowMmap: true, incEpoch: false, minor: 44, prune: false, release: '6.16.0' });
t.ok(uncached.waitsForWriteback, 'Linux 6.16 waits for writeback, also without the dentry cache');
