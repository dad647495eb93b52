/** The copy that loses a conflict stays readable for `keep`, however old the conflict is. */
import t from 'tap';
import { formerKeptRecord, resolveConflict } from '../../host/archiver/commands/resolve.js';
import { readArchived } from '../../host/archiver/stage/read_archived.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import type { Inode } from '../../host/archiver/volume/volume.js';
import { ONE, ON_DEMAND, type Scene, bytesOf } from './scene.js';
import { archived, corruptBlock, runDays, verifyFile } from './scene_steps.js';

function losingCopy(s: Scene): Promise<Buffer> {
  return s.with(async (ctx) => {
    await using file = await ctx.volume.open(s.mount.find('a').ino) as Inode;
    const record = await formerKeptRecord(ctx, file);
    const bytes = Buffer.alloc(record.size);
    await readArchived(ctx, new StageService(ctx), record,
      (chunk, offset) => { bytes.set(chunk, offset); return undefined; });
    return bytes;
  });
}

await t.test('--keep disk can be undone', async (t) => {
  const s = await archived(`${ONE}${ON_DEMAND}keep: 4d\n`);
  await t.rejects(losingCopy(s), { code: 'ENOENT' });
  corruptBlock(s, 'a');
  t.match(await verifyFile(s, 'a'), { outcome: 'conflict' });
  await runDays(s, 10);

  await s.with((ctx) => resolveConflict(ctx, new StageService(ctx), s.mount.find('a').ino, 'disk'));
  await s.mount.write('a', bytesOf('later'));
  await runDays(s, 3);
  t.ok((await losingCopy(s)).equals(bytesOf('a')));

  await runDays(s, 10);
  await t.rejects(losingCopy(s), 'it expires');
});
