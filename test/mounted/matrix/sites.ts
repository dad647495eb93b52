/**
 * The sites of the matrix. Every CI run has the first one, and the nightly run has all.
 */
import { WITH_BUCKET, WITH_TAPE, garagePrefix } from '../../lib/recover_host.js';

export interface Site {
  name: string;
  /** Directories of this machine with programs that the site needs. */
  prefixes?: () => string[];
  /** The names of the targets. */
  copies: string[];
  /** Creates the targets, and prints their lines of the policy. */
  targets: string;
  /** `set_up POLICY` creates the volume, `start` mounts it, and `stop` unmounts it. */
  functions: string;
  /** The exit status of a recovery without losses. */
  recoveredStatus: number;
  /** Whether its files are all its state, so that the routes can start from copies of one site. */
  isCopyable: boolean;
}

/** Without systemd, 3 means success. */
const SINGLE_HOST = String.raw`
set_up() {
  exits 3 scoutfs setup --yes $DEVICES --policy $1 --kit $KIT -o nosuid,nodev,locks=local $DIR
}
start() { mountpoint -q $DIR || mount $DIR; }
stop() { scoutfs umount $DIR; }
WRITER=$DIR SLOTS=
`;

/** The kinds of state are created and changed through another member than the observed one. */
const MEMBERS = String.raw`
WRITER=/mnt/1 SLOTS="-Q 0,10.0.0.1,12345 -Q 1,10.0.0.2,12345 -Q 2,10.0.0.3,12345"
set_up() {
  scoutfs mkfs -A $SLOTS /dev/meta /dev/data; start
  scoutfs archive init -p $DIR $1; scoutfs archive kit -p $DIR $KIT
}
start() {
  mkdir -p /mnt/{1,2} /var/lib/scoutfs/dumps
  printf 'metadev_path=/dev/meta,quorum_slot_nr=%s /dev/data %s\n' 0 $DIR 1 /mnt/1 2 /mnt/2 |
    xargs -P 3 -L 1 scoutfs mount -o
}
stop() { printf '%s\n' $DIR /mnt/{1,2} | xargs -P 3 -L 1 scoutfs umount; }
`;

/** The lost host had the library's configuration and index. */
const TAPE_HOST = String.raw`
lose_host() {
  while pgrep -f '/scratch/[t]ape/scoutfs-tape [a-z]*$' >/dev/null; do sleep 0.1; done
  rm -rf /etc/scoutfs /var/lib/scoutfs/* /var/lib/tape-index; : >/etc/fstab
  scoutfs archive kit --install $KIT; /scratch/tape/scoutfs-tape scan
}
`;

export const DIRECTORIES: Site = {
  name: 'two directories',
  copies: ['near', 'far'],
  targets: `echo 'near: {folder: /backup/near}'
    echo 'far: {folder: /backup/far, compress: gzip}'`,
  functions: SINGLE_HOST,
  recoveredStatus: 3,
  isCopyable: true,
};

export const CLUSTER: Site = {
  name: 'a cluster',
  copies: ['near'],
  targets: "echo 'near: {folder: /backup/near}'",
  functions: MEMBERS,
  recoveredStatus: 0,
  isCopyable: true,
};

export const BUCKET: Site = {
  name: 'an encrypted bucket',
  prefixes: () => [garagePrefix()],
  copies: ['bucket'],
  targets: `{ ${WITH_BUCKET}
    mkdir -p /etc/scoutfs; age-keygen -o /etc/scoutfs/node.age; age-keygen -o /root/offline.age
    install -m 600 $keys /etc/scoutfs/bucket.keys; } >/scratch/targets.log 2>&1
    echo "bucket: {s3: '$url', region: $region, keys: /etc/scoutfs/bucket.keys," \\
      "encrypt: [$(age-keygen -y /etc/scoutfs/node.age), $(age-keygen -y /root/offline.age)]," \\
      "identity: /etc/scoutfs/node.age}"`,
  functions: SINGLE_HOST,
  recoveredStatus: 3,
  isCopyable: false,
};

export const TAPE: Site = {
  name: 'tape',
  copies: ['tape'],
  targets: `{ ${WITH_TAPE} } >/scratch/targets.log 2>&1
    echo "tape: {command: $TAPE, sequential: true, dumps: {every: 1s, keep: 24}}"`,
  functions: SINGLE_HOST + TAPE_HOST,
  recoveredStatus: 3,
  isCopyable: true,
};

export const SITES = [DIRECTORIES, CLUSTER, BUCKET, TAPE];
