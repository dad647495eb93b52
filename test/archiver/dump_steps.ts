/** Uploads, lists and fetches stand-ins for metadata dumps in a `Scene`. */
import { uploadDump } from '../../host/archiver/commands/upload_dump.js';
import { fetchDump, listDumps } from '../../host/archiver/restore/dumps.js';
import { Context } from '../../host/archiver/store/context.js';
import { collect } from '../../host/archiver/targets/target.js';
import { dumpName } from '../../host/tools/dump/rotation.js';
import type { Scene } from './scene.js';
import { recover } from './scene_steps.js';

export const HOUR_MS = 3_600_000;

/** An hour later. @returns the state of each target */
export async function upload(s: Scene, text: string,
  { fsid = 'abc', checked = true, aheadSec = 0, bytes = text.length } = {}): Promise<string> {
  await s.clock.advance(HOUR_MS);
  const sec = s.clock.now().sec + aheadSec;
  const uploads = await s.clock.until(uploadDump(async (use) => {
    await using ctx = await Context.open(s.effects());
    return await use(ctx);
  }, { name: dumpName(fsid, { sec, nsec: 0 }, checked ? 'good' : 'unchecked'), fsid, checked,
    timeMs: sec * 1000, bytes, read: () => [Buffer.from(text)] }));
  return uploads.map(({ state }) => state).join(' ');
}

/** The contents of all dumps, oldest first. */
export function fetchAll(s: Scene): Promise<string[]> {
  return recover(s, async (recovery) => {
    const texts: string[] = [];
    for (const dump of (await listDumps(recovery)).dumps) {
      await fetchDump(recovery, dump, async (data) => { texts.push(String(await collect(data))); });
    }
    return texts;
  });
}
