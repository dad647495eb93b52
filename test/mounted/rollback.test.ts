/**
 * A rollback of only one device, before any agent has seen the later changes: `mount` warns, no
 * agent archives the wrong bytes, and `recover` names the files (docs/recover.md).
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipWithoutRecoverHost();

/** With the sync log, an outdated metadata device does not mount at all. */
const rollBack = (device: string, uncopied: string): string => String.raw`
  again() { exits 0 mount $DIR; }
  create; remember; head -c 70001 /dev/urandom >$DIR/before
  scoutfs umount $DIR; scoutfs sync-log off /dev/meta /dev/data
  cp --sparse=always /scratch/{meta,data} .

  again; omits 'is older'
  rm $DIR/before; sync $DIR; head -c 70001 /dev/urandom >$DIR/after
  scoutfs umount $DIR
  exits 0 scoutfs check /dev/meta /dev/data; omits CHK_ROLLBACK

  cp --sparse=always ${device} /scratch
  exits 0 scoutfs check /dev/meta /dev/data; says CHK_ROLLBACK
  again; says '/${device} is older than'
  fingerprint /backup >targets
  exits 1 scoutfs archive run --once -p $DIR; says 'only reads and stages'
  fingerprint /backup | diff targets -
  scoutfs umount $DIR

  recover 4 $KIT $DIR; reports '${uncopied}: its blocks may have been reused'
  [ -s $DIR/.scoutfs-archive/quarantine/unverified/${uncopied} ]; same_files
  works /dev/meta /dev/data
  again; omits 'is older'`;

t.test('the data device', { skip }, async (t) => {
  passes(t, rollBack('data', 'after'));
});

t.test('the metadata device', { skip: skip || skipUnlessNightly() }, async (t) => {
  passes(t, rollBack('meta', 'before'));
});
