/**
 * Values that the volume keeps twice, in `state` and in `spare`, because nothing can derive them.
 *
 * Invariant: `state` is written last and read first, and a change is durable when its call returns.
 */
import type { Fields } from '../../observe/archive/stored.js';
import { encodeJson } from '../../observe/archive/stored.js';
import { SPARE_DIR, STATE_FILE } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';

export async function getMirrored(volume: Volume, name: string): Promise<Fields | null> {
  for (const path of [STATE_FILE, SPARE_DIR]) {
    await using file = await volume.openPath(path);
    const fields = file && await getJson(file, name);
    if (fields !== null) return fields;
  }
  return null;
}

/** @param value null to remove it */
export async function setMirrored(volume: Volume, name: string, value: object | null,
  only?: 'create'): Promise<void> {
  for (const path of [SPARE_DIR, STATE_FILE]) {
    await using file = await volume.openPath(path);
    if (value === null) await file?.removeXattr(name);
    else await file?.setXattr(name, encodeJson(value), only);
  }
  await volume.sync();
}
