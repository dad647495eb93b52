/**
 * A host after `scoutfs setup`: a target that hangs, a loaded dump, and a recovery from tapes after
 * a power failure.
 */
import { execSync } from 'node:child_process';
import t from 'tap';
import { KEYS } from '../archiver/codec_rig.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';
import { SingleHost, skipWithoutSingleHost, sparseDevices } from '../lib/single_host.js';

const [META, DATA] = ['/dev/mapper/meta', '/dev/mapper/data'];
const DUMP_UNIT = 'scoutfs-dump@dev-mapper-meta';
const TAPE = '/dev/mapper/tape';
const KIT = '/dev/mapper/kit';
const MARKER = '/backup/near/scoutfs-archive.json';
/** A FUSE mount without a daemon blocks like a hard NFS mount with cached dentries. */
const HANG = `exec 3<>/dev/fuse; trap 'exec 3<&-; umount -i -l ${MARKER}' EXIT
  mount -i -t fuse -o fd=3,rootmode=100000,user_id=0,group_id=0 none ${MARKER}`;

const moduleAt = (path: string): string =>
  `(await import("${new URL(path, import.meta.url).href}"))`;
const node = (code: string): string =>
  `$(dpkg -L scoutfs | grep '/node$') --input-type=module -e '${code}'`;

t.test('setup', { skip: skipUnlessNightly() || skipWithoutSingleHost() }, async (t) => {
  const host = new SingleHost(t);
  const outcome = (script: string): Promise<string> =>
    host.run(`exec 2>&1; ${script} && echo status 0 || echo status $?`);
  await host.install();

  await t.test('an fsid with a leading zero', async (t) => {
    await host.run(`mkdir -p /backup /etc/scoutfs/mnt-a; truncate -s 64G ${META} ${DATA}
      printf '4660 ${META} ${DATA}' >/etc/scoutfs/mnt-a/mkfs.pending
      scoutfs setup --meta ${META} --data ${DATA} --target=/backup/{near,b,c} --encrypt /mnt/a`);
    t.match(await host.run('ls /var/lib/scoutfs/dumps'), /^1234-/);
    t.notMatch(await outcome('scoutfs setup /mnt/a'), /\[1\/|warning/, 'nothing to do');
  });

  await t.test('a dump that is due at boot waits for the mount', async (t) => {
    t.match(await outcome(`umount /mnt/a; systemctl start mnt-a.mount ${DUMP_UNIT}`), /status 0$/);
    await host.run('scoutfs setup /mnt/a');
  });

  await t.test('a dependency on the metadata device is dropped while mounted', async (t) => {
    t.match(await outcome(`cp /etc/fstab .; systemctl disable scoutfs-mount-retry@mnt-a
      sed -i 's|,nofail|&,x-systemd.requires=${META}|' /etc/fstab
      scoutfs setup /mnt/a; cmp fstab /etc/fstab`), /2] Update the line[^]*2] Retry[^]*status 0$/);
  });

  await t.test('a mount that another host has prevented is not retried', async (t) => {
    // Without the saved request, the host is as after a boot.
    await host.run(`umount /mnt/a; rm /run/scoutfs/.requests/mnt-a; mkdir /mnt/other
      unshare -mnpf --mount-proc bash -ec 'mount -t tmpfs none /run; ip link set lo up
        scoutfs mount -o metadev_path=${META},quorum_slot_nr=0 ${DATA} /mnt/other; touch up
        while [ -e up ]; do sleep 0.2; done; scoutfs umount /mnt/other; touch down' &>other.log &`);
    await host.until('test -e up');
    await t.rejects(host.run('systemctl start mnt-a.mount'));
    await host.until('systemctl is-failed scoutfs-mount-retry@mnt-a');

    await host.until('rm -f up; test -e down');
    t.match(await outcome('scoutfs supervise --retry-mount /mnt/a'), /another host.*\nstatus 1$/);
    await host.run('scoutfs setup /mnt/a');
  });

  await t.test('a mount of an outdated metadata device is not retried', async (t) => {
    await host.run(`umount /mnt/a; dd if=${META} of=old bs=4k skip=16 count=1
      systemctl start mnt-a.mount; umount /mnt/a; rm /run/scoutfs/.requests/mnt-a
      dd if=${META} of=new bs=4k skip=16 count=1 iflag=direct
      dd if=old of=${META} bs=4k seek=16 conv=notrunc,fsync`);
    await t.rejects(host.run('systemctl start mnt-a.mount'));
    t.match(await outcome('timeout 60 scoutfs supervise --retry-mount /mnt/a'),
      /not retried.*scoutfs repair.*\nstatus 1$/);
    await host.run(`dd if=new of=${META} bs=4k seek=16 conv=notrunc,fsync; scoutfs setup /mnt/a`);
  });

  await t.test('a mount starts the unit that opens its metadata device', async (t) => {
    // systemd-cryptsetup-generator makes such a link.
    t.match(await outcome(String.raw`umount /mnt/a; mv ${META}{,.closed}; cd /run/systemd/system
      printf '[Service]\nExecStart=mv ${META}.closed ${META}\n' >open.service
      mkdir dev-mapper-meta.device.requires; ln -s ../open.service dev-mapper-meta.device.requires
      systemctl daemon-reload; timeout 60 systemctl start mnt-a.mount`), /status 0$/);
  });

  await t.test('stopping a failed mount ends its retries', async (t) => {
    await host.run(`umount /mnt/a; rm /run/scoutfs/.requests/mnt-a; mv ${DATA}{,.late}`);
    await t.rejects(host.run('systemctl start mnt-a.mount'));
    const isActive = 'systemctl is-active scoutfs-mount-retry@mnt-a';
    await host.until(isActive);
    await host.run('systemctl stop mnt-a.mount');
    await host.until(`! ${isActive}`);
    await host.run(`mv ${DATA}{.late,}; scoutfs setup /mnt/a`);
  });

  await t.test('a target that hangs', async (t) => {
    t.match(await outcome(`${HANG}; timeout 60 scoutfs setup /mnt/a`),
      /warning: target near: .*does not respond[^]*status 0$/);
    t.match(await outcome(`${HANG}; timeout 200 systemctl start ${DUMP_UNIT}`), /status 1$/,
      'the dump exits, so the timer can start the next one');
    t.match(await host.run(`journalctl -n 12 -u ${DUMP_UNIT}`),
      /not uploaded to target near:[^]*Uploaded it to target near2[^]*status=3/);
  });

  await t.test('a lost target does not prevent the hourly dumps', async (t) => {
    t.match(await outcome(`systemctl disable --now ${DUMP_UNIT}.timer; mv /backup/{near,away}
      scoutfs setup /mnt/a`), /if target near is lost[^]*status 0$/);
    t.match(await outcome(`mv /backup/{away,near}; systemctl is-active ${DUMP_UNIT}.timer`), /^active/);
  });

  await t.test('a kit from before a key rotation', async (t) => {
    const { identity, recipient } = KEYS[0];
    t.match(await host.run(String.raw`cd /etc/scoutfs/mnt-a; echo '${identity}' >>archive.age
      sed -i -E 's/encrypt: \[("\w+")/trust: [\1]\n    encrypt: [${recipient}/' policy.yaml
      scoutfs archive policy -p /mnt/a policy.yaml >&2; scoutfs setup /mnt/a 2>&1`), 'kit is outdated');
    await host.run('echo text >/mnt/a/file; scoutfs archive copy /mnt/a/file');
    // The other directory stands for a host that lacks the new identity.
    t.match(await outcome(`sed 's/mnt-a/mnt-b/; s/^sha256:.*/sha256: edited/' *.kit >old
      scoutfs setup --from-kit old --drill ${sparseDevices('b')} /mnt/b`),
    /setup: .*scoutfs archive rebuild -p \/mnt\/b \/root\/old --drill --allow-gaps.*\[spare]/);
    t.match(await outcome('scoutfs archive kit --check old'), '[spare]');
  });

  await t.test('a loaded dump gets its agent only after the takeover', async (t) => {
    const isActive = 'systemctl is-active scoutfs-archive@mnt-a';
    await host.run(`systemctl stop ${DUMP_UNIT}.timer; umount /mnt/a
      scoutfs dump-metadata ${META} dump; truncate -s 0 ${META}; truncate -s 64G ${META}
      scoutfs load-metadata dump ${META} ${DATA}; systemctl start mnt-a.mount`);
    await host.until(`${isActive} || journalctl -t scoutfs-supervisor | grep 'No archive agent'`);
    t.match(await outcome('scoutfs setup /mnt/a'), /archive takeover -p \/mnt\/a.*\nstatus 1$/);
    t.match(await outcome(isActive), /^inactive/);
    t.match(await outcome(`scoutfs archive takeover -p /mnt/a; ${isActive}`), /status 0$/);
  });

  await t.test('tapes', async (t) => {
    const recover = `scoutfs setup --from-kit ${KIT} ${sparseDevices('new')} /mnt/t`;
    const createLibrary = node(`await ${moduleAt('../archiver/tape/bundle.js')}.bundleProgram(
      new ${moduleAt('../archiver/tape/rig.js')}.TapeRig("${TAPE}"))`);
    // The configuration and the index are on the system disk.
    t.notMatch(await host.run(`(cd ${repoDir}; ${createLibrary})
      sed -i 's/^SCOUTFS_TAPE_CONFIG=[^ ]*//' ${TAPE}/scoutfs-tape; mkdir /etc/scoutfs/tape
      sed 's/^index.*/linger: 1s/' ${TAPE}/tape.yaml >/etc/scoutfs/tape/tape.yaml
      ${TAPE}/scoutfs-tape label A00001
      echo 'targets: {tape: {command: ${TAPE}/scoutfs-tape, sequential: true}}' >policy
      scoutfs setup ${sparseDevices('old')} --policy policy --kit ${KIT} /mnt/t`),
    'not archived');
    await host.run('echo old >/mnt/t/old; scoutfs archive copy /mnt/t/old');
    // The agent writes its lease in the background. The ninth field is its length.
    await host.until(`${TAPE}/scoutfs-tape list n/ | grep owner | cut -d. -f9 | grep '^[1-9]'`);
    execSync(host.machine.powerOffCommand);
    host.machine.replaceDisk();
    await host.install();
    // A real reboot changes it. Otherwise the agent can count as a dead process of this boot.
    await host.run('echo other >boot_id; mount --bind boot_id /proc/sys/kernel/random/boot_id');

    t.match(await outcome(recover), `scoutfs archive kit --install ${KIT}`);
    const summary = (await host.run(`scoutfs archive kit --install ${KIT}; ${TAPE}/scoutfs-tape scan
      ${recover} || [ $? = 4 ]`)).split('\n\n').at(-1) ?? '';
    t.match(summary, /^\/mnt\/t is mounted, but new files are not archived: .* has a lease/);
    t.equal(await host.run('umount /mnt/t >&2; mount /mnt/t; timeout 90 cat /mnt/t/old'), 'old',
      'the agent starts with the mount');
    t.match(await outcome(`${/scoutfs archive takeover[^'\n]*/.exec(summary)?.[0]} &&
      echo new >/mnt/t/new && scoutfs archive copy /mnt/t/new && ${recover}`),
    /copied 1 file[^]*is ready[^]*\nstatus 0$/, 'the suggested takeover works');
  });
});
