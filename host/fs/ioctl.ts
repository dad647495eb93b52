/**
 * Assembles a mount's ioctl dispatcher from the handlers of all supported ioctls.
 *
 * To add an ioctl: its entry in `ioctl/table.ts` names a group. The file of that name exports a
 * function that takes its dependencies and returns the handlers. List that function here.
 */
import type { AttrXDeps } from './ioctl/attrx.js';
import { attrXIoctls } from './ioctl/attrx.js';
import type { BatchDeps } from './ioctl/batch.js';
import { batchIoctls } from './ioctl/batch.js';
import type { ByNumberDeps } from './ioctl/by_number.js';
import { byNumberIoctls } from './ioctl/by_number.js';
import type { DataDeps } from './ioctl/data.js';
import { dataIoctls } from './ioctl/data.js';
import type { ExtentDeps } from './ioctl/extents.js';
import { extentIoctls } from './ioctl/extents.js';
import { fileFlagIoctls } from './ioctl/file_flags.js';
import type { FrameDeps } from './ioctl/frame.js';
import { IoctlFrame } from './ioctl/frame.js';
import type { InodesDeps } from './ioctl/inodes.js';
import { inodesIoctls } from './ioctl/inodes.js';
import type { PathDeps } from './ioctl/paths.js';
import { pathIoctls } from './ioctl/paths.js';
import type { QuotaDeps } from './ioctl/quota.js';
import { quotaIoctls } from './ioctl/quota.js';
import type { StatDeps } from './ioctl/stat.js';
import { statIoctls } from './ioctl/stat.js';
import type { TotalsDeps } from './ioctl/totals.js';
import { totalsIoctls } from './ioctl/totals.js';
import type { WaitingDeps } from './ioctl/waiting.js';
import { waitingIoctls } from './ioctl/waiting.js';
import type { XattrDeps } from './ioctl/xattrs.js';
import { xattrIoctls } from './ioctl/xattrs.js';

export interface IoctlDeps extends FrameDeps, StatDeps, InodesDeps, PathDeps, XattrDeps, TotalsDeps,
  QuotaDeps, DataDeps, WaitingDeps, AttrXDeps, ExtentDeps, BatchDeps, ByNumberDeps {
  openMap: ByNumberDeps['openMap'];
  xattrs: XattrDeps['xattrs'] & ByNumberDeps['xattrs'];
  data: AttrXDeps['data'];
  committed: InodesDeps['committed'] & XattrDeps['committed'];
}

export function makeIoctls(d: IoctlDeps): IoctlFrame {
  return new IoctlFrame(d, {
    stat: statIoctls(d),
    inodes: inodesIoctls(d),
    paths: pathIoctls(d),
    xattrs: xattrIoctls(d),
    totals: totalsIoctls(d),
    quota: quotaIoctls(d),
    data: dataIoctls(d),
    waiting: waitingIoctls(d),
    attrx: attrXIoctls(d),
    extents: extentIoctls(d),
    fileFlags: fileFlagIoctls(d),
    batch: batchIoctls(d),
    byNumber: byNumberIoctls(d),
  });
}
