/**
 * The plan of a long recovery has a command that mounts the history view (docs/recover.md).
 * The archive is crafted: hard links give it a million names.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { encodeKit } from '../../host/admin/kit/kit_format.js';
import { historyHint } from '../../host/admin/recover/history_hint.js';
import { readPolicy } from '../../host/archiver.js';
import { ARCHIVE, DIR, FILE, ROOT, keyOf, line, part } from '../archiver/catalogue/crafted.js';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { tempDir } from '../lib/shared.js';

const WIDTH = 1000;
const TIMEOUT_MS = 900_000;

/** Part 1 has the directories d0 to d999, each with f0 to f999. Part 2 adds `later`. */
function writeArchive(dir: string): void {
  const numbers = Array.from({ length: WIDTH }, (_, i) => i);
  const lines = numbers.flatMap((d) => [
    line(2 + 2 * d, DIR, [[1, `d${d}`]]),
    line(3 + 2 * d, FILE, numbers.map((f) => [2 + 2 * d, `f${f}`])),
  ]);

  const target = join(dir, 'target');
  fs.mkdirSync(join(target, 'n'), { recursive: true });
  fs.writeFileSync(join(target, 'scoutfs-archive.json'),
    JSON.stringify({ format: 1, archive: ARCHIVE }));
  fs.writeFileSync(join(target, keyOf(1)), part(1, [ROOT, ...lines]));
  fs.writeFileSync(join(target, keyOf(2)), part(2, [line(3 * WIDTH, FILE, [[1, 'later']])]));

  const policy = Buffer.from('targets: {near: {folder: /backup/near}}\n');
  const kit = { ...readPolicy(policy, 'policy'), archiveId: ARCHIVE, createdMs: 0, files: [],
    spare: [] };
  fs.writeFileSync(join(dir, 'the kit'), encodeKit(kit), { mode: 0o600 });
}

t.test('only a long recovery mentions the view', async (t) => {
  const plan = { kitPath: '/root/the kit', dir: '/mnt/a', atMs: null };
  t.strictSame(historyHint({ ...plan, files: 999_999 }), []);

  const [text, command] = historyHint({ ...plan, files: 1_000_000 });
  t.match(text, ' /mnt/a-during-recovery/latest,');
  t.equal(command, '  mkdir -p /mnt/a-during-recovery && '
    + "scoutfs archive mount --policy '/root/the kit' /mnt/a-during-recovery");
});

t.test('the printed command shows the state that is being recovered', {
  skip: skipUnlessNightly() || skipWithoutHost(),
}, async (t) => {
  const { dir, remove } = tempDir('recover-hint');
  t.teardown(remove);
  writeArchive(dir);

  const { status, output } = runPage(block(String.raw`
    cp -r ${dir}/target /backup/near; export TMPDIR=/scratch
    scoutfs recover -n --at @1 '${dir}/the kit' --meta /dev/meta --data /dev/data /mnt/archive |
      tee plan
    tree=$(grep -oP 'meanwhile in \K[^,]+' plan)

    bash -c "$(grep 'archive mount' plan)" &
    until mountpoint -q /mnt/archive-during-recovery; do kill -0 $!; sleep 0.2; done
    [ -f $tree/d999/f999 ]
    [ ! -e $tree/later ]
    [ -f /mnt/archive-during-recovery/latest/later ]`), [dir], TIMEOUT_MS);
  t.equal(status, 0, 'the script succeeds', { output });
});
