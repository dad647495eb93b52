/**
 * Root of the daemon's user namespace administers a volume, and root of a namespace below it gains
 * nothing. The daemon runs as the host's root, and as root of a namespace with several uids.
 *
 * Every command that is refused is also run by the administrator, for whom it must succeed.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { MANAGE, MANAGE_BYTES } from '../../host/fs/ioctl/managed.js';
import { IOCTLS } from '../../host/fs/ioctl/table.js';
import type { Background } from '../lib/background.js';
import { freePort, nightly } from '../lib/mounted.js';
import { RootlessRig, USER_ID, asUser, skipWithoutUserNamespaces } from '../lib/rootless.js';
import { until } from '../lib/until.js';

const how = { skip: skipWithoutUserNamespaces(), timeout: 900_000 };
const WAIT_MS = 180_000;
const DENIED = /not permitted|Permission denied|rootless container/;
t.setTimeout(1_800_000);

/** Both have all capabilities in their namespace. Uid 1 owns the files. */
const USERS_NAMESPACE = `${asUser(2)} unshare -r`;
const ROOTS_NAMESPACE = 'unshare -r';

const python = (code: string): string => `python3 -c "import os; ${code}"`;

/** An empty call on a read-only descriptor, which only the daemon can refuse. */
const managed = (name: 'RELEASE' | 'STAGE'): string => python('import fcntl, struct; '
  + `fd = os.open('public', os.O_RDONLY); arg = struct.pack('II', ${IOCTLS[name].cmd}, fd); `
  + `fcntl.ioctl(fd, ${MANAGE}, arg.ljust(${MANAGE_BYTES}, bytes(1)))`);

const PRIVILEGED = [
  managed('RELEASE'),
  managed('STAGE'),
  python("os.setxattr('writable', 'scoutfs.hide.note', b'x')"),
  python("os.getxattr('private', 'scoutfs.hide.note')"),
  ...nightly() ? [
    'scoutfs list-hidden-xattrs private',
    'scoutfs search-xattrs scoutfs.hide.srch.note',
    'scoutfs ino-path $(stat -c %i private)',
    'scoutfs release public -V $VERSION',
    'scoutfs stage ../../original public -V $VERSION',
  ] : [],
  'scoutfs archive release public',
  'scoutfs archive stage public',
];

/** Reads the agent's greeting, which admits a connection. */
const GREETING = python('import socket, sys; '
  + "os.chdir(os.environ['SCOUTFS_RUN_DIR'] + '/.agents'); s = socket.socket(socket.AF_UNIX); "
  + "s.connect(os.listdir()[0]); r = s.recv(999); print(r); sys.exit(b'protocol' not in r)");

async function namespacedShell(rig: RootlessRig): Promise<Background> {
  // Capabilities come with the first exec after the ids are mapped.
  const shell = rig.start(
    `exec ${asUser(USER_ID)} unshare --user --mount sh -c 'echo ready; read x; exec sh'`);
  await until(() => shell.out === 'ready\n', 'the namespace');

  for (const map of ['uid_map', 'gid_map']) {
    fs.writeFileSync(`/proc/${shell.child.pid ?? 0}/${map}`, `0 ${USER_ID} 3\n`);
  }
  shell.child.stdin?.write('\n');
  return shell;
}

for (const daemon of ["the host's root", 'root of a user namespace']) {
  void t.test(`a daemon of ${daemon}`, how, async (t) => {
    const rig = new RootlessRig();
    t.teardown(() => rig.end());
    const shell = daemon === "the host's root" ? rig.start('exec sh') : await namespacedShell(rig);
    const run = async (command: string): Promise<string> => {
      shell.out = '';
      shell.child.stdin?.write(`{ ${command}; } 2>&1 </dev/null; echo "status $?"\n`);
      await until(() => /status \d+\n$/.test(shell.out), command, WAIT_MS);
      return shell.out;
    };
    const allowed = async (command: string): Promise<void> => {
      t.match(await run(command), /status 0\n$/, `allowed: ${command}`);
    };
    const refused = async (command: string): Promise<void> => {
      const output = await run(command);
      t.ok(DENIED.test(output) && !output.endsWith('status 0\n'), command, { output });
    };

    await allowed(`export SCOUTFS_RUN_DIR=$PWD/run && seq 5000 >original &&
      scoutfs demo --archive -P ${await freePort()} && cd demo/mnt &&
      install -o 1 -g 1 -m 644 ../../original public &&
      install -o 1 -g 1 -m 600 /dev/null private && install -o 1 -g 1 -m 666 /dev/null writable &&
      ${python("os.setxattr('private', 'scoutfs.hide.note', b'secret')")} &&
      scoutfs archive copy public && VERSION=$(scoutfs stat -s data_version public)`);
    for (const nested of [USERS_NAMESPACE, ROOTS_NAMESPACE]) await allowed(`${nested} wc public`);

    for (const command of [...PRIVILEGED, GREETING]) {
      await refused(`${USERS_NAMESPACE} ${command}`);
      await refused(`${ROOTS_NAMESPACE} ${command}`);
      await allowed(command);
    }

    // Reading a hidden xattr needs only read permission on the file (spec/xattr.md).
    await allowed(python("os.setxattr('public', 'scoutfs.hide.note', b'x')"));
    for (const caller of [asUser(2), USERS_NAMESPACE, ROOTS_NAMESPACE]) {
      await allowed(`${caller} ${python("os.getxattr('public', 'scoutfs.hide.note')")}`);
    }

    // As in sysfs, the owner and mode of a control file decide.
    const control = 'sh -c "echo 8 >$(echo ../../run/f.*)/mount_options/data_prealloc_blocks"';
    await refused(`${USERS_NAMESPACE} ${control}`);
    await allowed(control);

    await allowed('cmp public ../../original && cd .. && scoutfs umount mnt');
  });
}
