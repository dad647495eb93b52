/**
 * The report of a repair, as text and as JSON, is all that `archive restore` needs.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { ArchiveFile, timestampOf } from '../../host/api/file.js';
import type { RepairReport } from '../../host/tools/repair.js';
import { realSyscalls } from '../../host/env/os/syscalls.js';
import { ArchiveRig } from '../archiver/catalogue/rig.js';
import { META_BLOCK_BYTES, SECTOR_BYTES, zeroMetadata } from '../lib/image_faults.js';
import { sh, skipWithout, skipWithoutFuse } from '../lib/mounted.js';

const skip = skipWithoutFuse() || skipWithout('setfacl') || skipWithout('setfattr');
const LATIN_1 = `"$(printf 'caf\\351')"`;
const ODD = `"$(printf "it's\\n\\\\\\\\x41")"`;
const LISTING = `find . -path ./.scoutfs-archive -prune -o -type f -printf '%p %n %U %m %s\\n' |
  sort | od -c; getfacl -n shared; cat first ${LATIN_1} ${ODD} shared`;

/** Keeps a file's inode out of the sectors that have its other xattrs. */
const padXattrs = (file: string, more = ''): string => `for n in a b c d ${more}; do
  setfattr -n user.$n -v $(printf 'p%.0s' $(seq 800)) ${file}; done`;

void t.test('restore from a report', { skip }, async (t) => {
  const rig = new ArchiveRig('repair-restore');
  t.teardown(() => { rig.end(); });
  await rig.wipe();
  rig.writePolicy({ near: rig.folder('near') });
  rig.mustArchive('init', rig.policy);
  // The padding keeps other inodes out of the corrupt leaves.
  sh(`pad() { for i in 1 2 3; do touch $1$i; setfattr -n user.pad -v $(printf 'p%.0s' $(seq 30000)) $1$i; done; }
    pad a
    for name in ${LATIN_1} ${ODD} first; do echo data >"$name"; setfattr -n user.m -v LEAF "$name"; done
    ln first second; pad m
    echo private >shared; chmod 600 shared
    setfacl -m "$(seq -s, -f 'u:%.0f:rw' 1263681669 1263682069)" shared
    ${padXattrs('shared', 'HIT')}; pad z`, rig.mnt);
  rig.mustArchive('run', '--once');
  const before = sh(LISTING, rig.mnt);
  rig.umount();
  zeroMetadata(rig.meta, 'LEAF', META_BLOCK_BYTES);
  // Zeros inside the ACL could be its value. Those in a name show the repair where the damage is.
  for (const text of ['MARK', 'user.HIT']) zeroMetadata(rig.meta, text, SECTOR_BYTES);

  const [text, json] = [join(rig.dir, 'repair.txt'), join(rig.dir, 'repair.json')];
  const planned = rig.scoutfs('repair', '-n', rig.meta, rig.data).out;
  t.match(planned, /^removed: inode \d+ '\/caf\\xe9'$/m);
  t.match(planned, /^xattrs: inode \d+ '\/shared'.* \(restricted; was 0:0 0660\)$/m);
  const { out } = rig.scoutfs('repair', '--json', rig.meta, rig.data);
  t.ok((JSON.parse(out) as RepairReport).losses
    .some((l) => l.paths_base64?.[0] === Buffer.from('/caf\xe9', 'latin1').toString('base64')));
  fs.writeFileSync(text, planned);
  fs.writeFileSync(json, out);

  rig.mount();
  t.equal(fs.statSync(join(rig.mnt, 'shared')).mode & 0o777, 0o600, 'the mask is no group right');
  t.match(rig.mustArchive('restore', '--from-report', json), { hard_links: 1, left: { length: 0 } });
  t.equal(sh(LISTING, rig.mnt), before, 'files, hard links and the ACL are back');
  sh(`rm first second ${LATIN_1} ${ODD}`, rig.mnt);
  t.match(rig.mustArchive('restore', '--from-report', text), { files: 3, hard_links: 1 });
  t.equal(sh(LISTING, rig.mnt), before, 'also from the text');

  fs.writeFileSync(text, planned.replace(/^(removed: inode \d+) .*$/gm, '$1 (name unknown)'));
  sh('rm first second', rig.mnt);
  t.match(rig.mustArchive('restore', '--from-report', text), { files: 1, hard_links: 1 },
    'the catalogue has the names that the report lacks');

  const ino = (name: string): number => fs.statSync(join(rig.mnt, name)).ino;
  const restore = (lines: string[], ...options: string[]): Record<string, unknown> => {
    fs.writeFileSync(text, lines.join('\n'));
    return rig.mustArchive('restore', '--from-report', text, ...options);
  };
  sh('mkdir -m 750 d; chown 7 d; for f in lost kept old deleted; do echo $f >d/$f; done', rig.mnt);
  const [lost, old, deleted] = ['lost', 'old', 'deleted'].map((name) => ino(`d/${name}`));
  rig.mustArchive('run', '--once');
  sh('rm d/deleted', rig.mnt);
  rig.mustArchive('run', '--once');
  sh('rm d/lost; echo newer >d/kept; echo other >d/old; chown 0 d; chmod 700 d', rig.mnt);
  const lines = [`attributes: inode ${ino('d')} '/d'`, `outdated: inode ${old} '/d/old'`,
    `unknown: inode ${ino('d')} '/d' may have lost entries for inodes ${lost}-${deleted}`,
    `possibly-deleted: inode ${deleted} '/d/deleted'`];
  t.match(restore(lines), { files: 1, updated: 1, left: [old, deleted] });
  t.equal(sh('stat -c %u:%a d; cat d/*', rig.mnt).trim(), '7:750\nnewer\nlost\nother');
  restore(lines, '--overwrite');
  t.equal(sh('cat d/*', rig.mnt).trim(), 'newer\nlost\nold', 'only the outdated file is replaced');
  t.match(rig.archive('restore', '--from-report', rig.policy), { status: 2 }, 'not a report');

  const deep = `deep/${`${'x'.repeat(250)}/`.repeat(18)}f`;
  sh(`mkdir acl pub from; mkdir -m 700 priv; setfacl -m u:7:rwx acl; echo gone >acl/gone
    echo secret >priv/f; echo old >cfg; echo new >cfg.new; echo moved >from/a; echo b >pub/b`, rig.mnt);
  rig.mustArchive('run', '--once');
  const [gone, b, acl] = [ino('acl/gone'), ino('pub/b'), sh('getfacl -n acl', rig.mnt)];
  /** As a repair, which keeps the ctime. */
  const change = async (before: string, script: string, after = before): Promise<void> => {
    const { ctimeNs } = fs.statSync(join(rig.mnt, before), { bigint: true });
    sh(script, rig.mnt);
    await using file = new ArchiveFile(realSyscalls, fs.openSync(join(rig.mnt, after), 'r'), '');
    await file.setAttributes({ ctime: timestampOf(ctimeNs) });
  };
  await change('acl', 'rm acl/gone; setfacl -b acl; chmod 700 acl');
  await change('priv/f', 'mv priv/f pub; chmod 600 pub/f', 'pub/f');
  sh('mv cfg.new cfg; mv from/a priv/a; rm pub/b', rig.mnt);
  t.match(restore([`xattrs: inode ${ino('acl')} '/acl'`, `removed: inode ${gone} '/acl/gone'`,
    `names: inode ${ino('pub/f')} '/pub/f'`, `outdated: inode ${ino('cfg')} '/cfg'`,
    `unknown: inode ${ino('from')} '/from' may have lost entries for inodes 2-999999999999999999`,
    `xattrs: inode 999 '/${deep}'`, `removed: inode ${b} '/priv/b'`], '--overwrite'),
  { files: 2, left: { length: 3 } });
  t.equal(sh('getfacl -n acl', rig.mnt), acl, 'a restored entry does not outdate its directory');
  t.equal(sh('stat -c %a pub/f', rig.mnt).trim(), '600', 'a misplaced file stays restricted');
  t.equal(sh('ls pub; cat priv/b', rig.mnt).trim(), 'f\nb', 'a moved file is in its last place');
  t.match(restore([`removed: inode ${b} '/priv/a'`]), { files: 0, left: [b] }, 'its name is taken');
  restore([`possibly-deleted: inode ${b} '/from/b'`]);
  t.equal(sh('cat pub/b', rig.mnt).trim(), 'b', 'an older name does not replace the archived one');
  t.equal(sh('cat cfg', rig.mnt).trim(), 'new', 'the archived file of that name is another one');
  t.strictSame(fs.readdirSync(join(rig.mnt, 'from')), [], 'a renamed file is not duplicated');
});

void t.test('lost state of the archive manager is reported', { skip }, async (t) => {
  const rig = new ArchiveRig('repair-ledger');
  t.teardown(() => { rig.end(); });
  await rig.wipe();
  rig.writePolicy({ near: rig.folder('near') });
  rig.mustArchive('init', rig.policy);
  sh('echo data >file', rig.mnt);
  rig.mustArchive('run', '--once');
  // Each change stores the inode's value anew, here far from the sector of its record.
  sh(`${padXattrs('file')}; sync file; touch -a file`, rig.mnt);
  rig.umount();
  for (const text of ['scoutfs.hide.arc.copy.', '"segments"']) {
    zeroMetadata(rig.meta, text, SECTOR_BYTES);
  }
  const { out } = rig.scoutfs('repair', '-n', rig.meta, rig.data);
  t.match(out, /^\S+: inode \d+ '\/\.scoutfs-archive\/containers\/.*\(archive ledger\)/m);
  t.match(out, /^xattrs: inode \d+ '\/file' \(its archive record may be lost\)/m);
  t.match(out, /--from-report .* then scoutfs archive adopt/);
});
