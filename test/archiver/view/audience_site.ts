/** A simulated volume with a shared view beside it. */
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import { ACCESS_ACL } from '../../../host/archiver/restore/user/rights.js';
import { Audience } from '../../../host/archiver/view/audience.js';
import type { History } from '../../../host/archiver/view/history.js';
import { LiveVolume } from '../../../host/archiver/view/live_volume.js';
import { ViewSource } from '../../../host/archiver/view/source.js';
import type { Volume } from '../../../host/archiver/volume/volume.js';
import { Submounts } from '../../../host/env/os/submounts.js';
import { errnoError } from '../../../host/observe/errors.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { removeTree } from '../restore/site.js';
import type { Scene } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { S_IFMT } from '../sim_cluster.js';
import type { Files } from './audience_oracle.js';

export function simFiles(mount: SimMount): Files {
  const changed = (path: string) => mount.dirty(mount.find(path).ino);
  return {
    modeOf: (path) => mount.lookup(path)?.mode ?? null,
    mkdir: (path) => mount.mkdir(path),
    async write(path) {
      // A write would wait for the data of a rebuilt file.
      if (mount.lookup(path) !== undefined) await mount.truncate(path, 0);
      await mount.write(path, Buffer.from(path));
    },
    protect(path, permissions, acl) {
      const node = changed(path);
      node.mode = (node.mode & S_IFMT) | permissions;
      mount.setXattr(path, ACCESS_ACL, acl);
    },
    chown: (path, uid, gid) => Object.assign(changed(path), { uid, gid }),
    rename: (from, to) => { mount.rename(from, to); },
    link: (from, to) => { mount.link(from, to); },
    removeTree: (path) => { removeTree(mount, path); },
  };
}

export class SharedView {
  /** What is mounted at the volume's path. */
  mount: SimMount | null;
  /** While it is pending, the volume does not respond. */
  hang: Promise<void> | null = null;
  submounts = new Submounts();
  /** Gets the volume of each open. */
  onOpen: ((volume: Volume) => void) | null = null;
  /** How many opens of the volume have begun and were not closed. */
  opens = 0;
  readonly warnings: string[] = [];
  history!: History;
  audience!: Audience;

  private constructor(s: Scene) {
    this.mount = s.mount;
  }

  static open(s: Scene, hasVolume = true): Promise<SharedView> {
    const view = new SharedView(s);
    return s.with(async ({ effects, policy, archive }) => {
      const recovery = await Recovery.open(
        { ...effects, scratch: memoryScratch, err: () => undefined }, policy, archive.id, {});
      const live = new LiveVolume('/volume', archive, () => view.openVolume(),
        { clock: s.clock, warn: (message) => view.warnings.push(message) });
      const source = await ViewSource.open(policy, { clock: s.clock, log: effects.log,
        live: hasVolume ? live : null, openTargets: () => Promise.resolve(recovery) });

      view.history = source.history;
      view.audience = new Audience(source);
      return view;
    });
  }

  private async openVolume() {
    if (this.mount === null) throw errnoError('ENODEV', 'no volume is mounted');
    const volume = this.mount.volume();

    this.onOpen?.(volume);
    this.opens++;
    await this.hang;
    return { volume, submounts: this.submounts,
      [Symbol.asyncDispose]: async () => { this.opens--; } };
  }
}
