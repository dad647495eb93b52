/**
 * What the steps of a recovery see when a drill runs them beside the live volume.
 *
 * Invariants
 *   - every target is opened read-only and with the kit's keys, and nothing is installed
 *   - no file gets its data, so the size of the images does not limit the drill
 *   - a loaded dump has a new fsid, so nothing on this host or in the cluster takes it for the live
 *     volume. Only the archive manager sees the dump's fsid, and so decides as in a real recovery
 */
import type { FrozenCatalogue, RecoveryEffects, Volume } from '../../archiver.js';
import { readOnly } from '../../archiver.js';
import type { ArchiveHost } from '../operations/host.js';
import type { Site } from '../operations/site.js';

/** @param effects with the kit's keys @param frozen null for the present catalogue */
export function drillEffects(effects: RecoveryEffects, frozen: FrozenCatalogue | null):
RecoveryEffects {
  return {
    ...effects, staysOffline: true,
    openTarget(spec) {
      const target = readOnly(effects.openTarget(spec));
      return frozen?.wrap(target, spec) ?? target;
    },
  };
}

function withFsid(volume: Volume, fsid: bigint): Volume {
  const identity: Pick<Volume, 'stat' | 'cloneId'> = {
    stat: async () => ({ ...await volume.stat(), fsid }),
    cloneId: () => Promise.resolve(null),
  };

  return new Proxy(volume, {
    get: (_, key): unknown => Reflect.get(Object.hasOwn(identity, key) ? identity : volume, key),
  });
}

/** @param fsid that a real recovery would give the volume */
export function drillSite(site: Site, fsid: bigint, frozen: FrozenCatalogue | null): Site {
  const isolated = (host: ArchiveHost): ArchiveHost => {
    const volume = withFsid(host.volume, fsid);
    const recoveryEffects = (): RecoveryEffects =>
      drillEffects(host.recoveryEffects(site.kit), frozen);

    return {
      ...host, volume, recoveryEffects,
      effects(log) {
        const own = recoveryEffects();
        return { ...host.effects(log), volume, openTarget: (spec) => own.openTarget(spec),
          ...own.codec && { codec: own.codec } };
      },
      // These concern the host that is going to run the volume.
      checkPolicy: () => Promise.resolve([]),
      installKit: () => undefined,
      createFolders: () => undefined,
    };
  };

  return { ...site, isDrill: true,
    withHost: (output, use) => site.withHost(output, (host) => use(isolated(host))) };
}
