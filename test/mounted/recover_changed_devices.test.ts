/**
 * A device name refers to other contents when an interrupted `scoutfs recover` is repeated.
 *
 * The promises are those of docs/recover.md: `recover` never formats a device that holds a scoutfs
 * volume, it overwrites other contents only with --force, and the same command continues.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipWithoutRecoverHost();
// tap writes to the options of a case that TAP_GREP skips, so cases cannot share them.
const nightly = (): { skip: false | string } => ({ skip: skipUnlessNightly() || skip });

const HELPERS = String.raw`
# Arguments: a device name, and the image that it refers to from now on.
attach() { umount -q /scratch/$1 || :; mount --bind $2 /scratch/$1; }
detach() { umount /scratch/$1; }
attach_unknown() { echo precious >unknown; truncate -s 64G unknown; attach $1 unknown; }

# Arguments: a device name, a size, and those of recover. The name gets a blank device on which
# writes beyond that size fail, so the recovery stops while it writes the volume.
# Its last two blocks are writable too, because a repair first saves its losses there.
interrupt() {
  local name=$1 size=$2; shift 2
  mkdir /thin; mount -t tmpfs none /thin
  head -c $size /dev/zero >/thin/image; fallocate -o $((64 * 2**30 - 8192)) -l 8K /thin/image
  mount -o remount,size=$(du -B1 /thin/image | cut -f1) /thin; attach $name /thin/image

  recover 1 "$@"; says 'step [12]: .*run recover again'
  mount -o remount,size=1G /thin
}

# Arguments: the message, and those of recover.
refuses() {
  local message=$1; shift
  fingerprint /scratch/{,new}{meta,data} /thin >before
  recover 1 "$@"; says "$message"
  fingerprint /scratch/{,new}{meta,data} /thin | diff before -
}
`;

t.test('both devices are lost, and then the data device changes', { skip }, async (t) => {
  passes(t, String.raw`${HELPERS}
    create; dump; manifest >/scratch/manifest; lose_host
    interrupt newdata 4K $KIT $NEW $DIR

    attach newdata /scratch/data
    refuses 'newdata is not the device.*never overwrites' $KIT $NEW $DIR
    refuses 'newdata is not the device.*never overwrites' --force $KIT $NEW $DIR

    attach_unknown newdata
    refuses 'newdata contains unknown data.*--force' $KIT $NEW $DIR

    attach newdata /thin/image
    recover 3 $KIT $NEW $DIR; says 'was interrupted'
    same_files`);
});

t.test('the returning data device comes from an earlier recovery', nightly(), async (t) => {
  passes(t, String.raw`${HELPERS}
    create; dump; lose_host
    recover 3 $KIT $NEW $DIR; lose_host; blank meta
    interrupt data 4K $KIT $OLD $DIR

    # Its super block still has the temporary quorum slot of that recovery.
    attach data /scratch/newdata
    refuses 'data is not the device' $KIT $OLD $DIR`);
});

t.test('the metadata device is lost, and then it returns', nightly(), async (t) => {
  passes(t, String.raw`${HELPERS}
    create; dump; echo uncopied >$DIR/uncopied; manifest >/scratch/manifest; scoutfs umount $DIR
    interrupt meta 192K $KIT $DIR

    attach_unknown meta
    refuses 'meta contains unknown data.*--force' $KIT $DIR

    # Without its super block, the original looks like a half loaded device.
    detach meta; dd if=/dev/zero of=/dev/meta bs=4K seek=16 count=1 conv=notrunc
    recover 4 $KIT $DIR; says 'can be repaired'
    manifest | diff /scratch/manifest -`);
});

t.test('the data device is lost, and it returns after the repair', nightly(), async (t) => {
  passes(t, String.raw`${HELPERS}
    create; manifest >/scratch/manifest; echo uncopied >$DIR/uncopied; scoutfs umount $DIR
    interrupt data 4K $KIT $DIR

    detach data
    refuses 'data is not the device' $KIT $DIR

    attach_unknown data
    refuses 'data contains unknown data.*--force' $KIT $DIR

    attach data /thin/image
    recover 4 $KIT $DIR; says 'was interrupted'; reports '^loss: /uncopied'
    same_files`);
});

t.test('a new start needs no --force for devices that were only claimed', nightly(), async (t) => {
  passes(t, String.raw`${HELPERS}
    create; manifest >/scratch/manifest; lose_host
    interrupt newmeta 4K $KIT $NEW $DIR

    rm $CONFIG/recovery.json
    recover 3 $KIT $NEW $DIR; omits 'was interrupted'
    same_files`);
});
