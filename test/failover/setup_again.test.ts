/**
 * `scoutfs setup` on a host that is not blank: what it refuses, interruptions, and other options.
 */
import type { Test } from 'tap';
import t from 'tap';
import { KEYS_TEXT, noOpenssl, tlsServer } from '../archiver/s3_rig.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { SingleHost, skipWithoutSingleHost, sparseDevices } from '../lib/single_host.js';

const DIR = "'/mnt/my data'";
const DEVICES = '--meta /dev/mapper/meta --data /dev/mapper/data';
const TARGET = '--target /backup/near --encrypt --kit /root/kit';
const USUAL = `${DEVICES} ${TARGET} ${DIR}`;
const CONFIG = `find /etc/{fstab,scoutfs,systemd/system} /root/*kit -printf '%p %C@\\n' 2>&1 || :
  ls /mnt /backup /dev/mapper`;
const EVERYTHING = `${CONFIG}; stat -c %z /dev/mapper/*`;
const STEPS_MAX = 40;

async function refusals(t: Test, host: SingleHost, state: string,
  cases: readonly (readonly [words: string, cause: string])[]): Promise<void> {
  const before = await host.run(state);
  for (const [words, cause] of cases) {
    t.match(await host.run(`scoutfs setup ${words} 2>&1 || echo "status $?"`),
      new RegExp(`^scoutfs: setup: .*${cause}.*\nstatus [12]$`), cause);
  }
  t.equal(await host.run(state), before, 'nothing has changed');
}

t.test('setup', { skip: skipUnlessNightly() || skipWithoutSingleHost() }, async (t) => {
  const host = new SingleHost(t);
  await host.install();
  await host.run(`mkdir -p /backup; cd /dev/mapper; truncate -s 64G meta data swap m2 d2
    truncate -s 1G small; mkswap swap 1024; echo precious | dd of=data bs=1k seek=300 conv=notrunc
    scoutfs mkfs -Q 0,10.0.0.1,1 -Q 1,10.0.0.2,1 -Q 2,10.0.0.3,1 m2 d2
    printf '# no newline' >/etc/fstab; echo notes >/root/no.kit`);

  await t.test('before the first run', async (t) => {
    await refusals(t, host, EVERYTHING, [
      [USUAL, 'contains unknown data'],
      [`${USUAL} --meta /dev/mapper/swap`, 'contains a swap area'],
      [`${USUAL} -f --data /dev/mapper/d2`, 'never overwrites'],
      [`${USUAL} -f --meta /dev/mapper/d2 --data /dev/mapper/m2`, 'is the data device'],
      [`${USUAL} -f --meta /dev/mapper/m2 --data /dev/mapper/d2`, 'volume of a cluster'],
      [`${USUAL} -f --meta /dev/mapper/small`, 'use a larger device'],
      [`${USUAL} -f --meta /dev/mapper/typo`, 'typo'],
      [`${USUAL} -f --kit /root/no.kit`, 'not a .*kit'],
      [`${USUAL} -f --kit ${DIR}/kit`, 'is inside /mnt'],
      [`${USUAL} -f --target ${DIR}/copies`, 'the target .* is inside'],
      [`${USUAL} -f --target /unmounted/copies`, '/unmounted does not exist'],
      [`${USUAL} -f -o data_wiat=hard`, 'data_wiat'],
      [`${DEVICES} ${TARGET} -f /usr/share`, 'not an empty directory'],
      [`${DEVICES} ${TARGET} -f $'/mnt/a\\nb'`, 'printable text'],
      [`--images /dev/mapper/new --size 1P ${TARGET} ${DIR}`, 'has room for'],
    ]);
    const before = await host.run(EVERYTHING);
    t.match(await host.run(`scoutfs setup -n -f ${USUAL}`), 'DESTROYS unknown data');
    t.match(await host.run(`mkdir -p /dev/pts; mountpoint -q /dev/pts || mount -t devpts x /dev/pts
      ln -sf pts/ptmx /dev/ptmx; echo n | script -qc "scoutfs setup -f ${USUAL}" /dev/null`),
    /Continue\?[^]*cancelled/);
    t.equal(await host.run(EVERYTHING), before, 'a dry run and a declined plan change nothing');
  });

  await t.test('an unwritable target, and a failed mkfs', async (t) => {
    await t.rejects(host.run(`mkdir /backup/ro; mount --bind -o ro /backup/ro /backup/ro
      scoutfs setup -f ${DEVICES} --target /backup/ro ${DIR}`), /step 1: target near/);
    t.equal(await host.run('ls /etc/scoutfs; stat -c %b /dev/mapper/meta'), '0');
    await t.rejects(host.run(`ulimit -f 1024; scoutfs setup -f ${USUAL}`), /step 4: .*meta/);
  });

  await t.test('killed in one step after another', async (t) => {
    let output = await host.run(': >killed');
    for (let i = 0; i < STEPS_MAX && !output.includes('is ready'); i++) {
      output = await host.run(`exec 3< <(exec scoutfs setup ${USUAL} 2>&1); pid=$!
        while read -ru 3 nr step; do echo "$nr $step"
          if [[ $nr = '['* ]] && ! grep -qxF "$step" killed; then
            echo "$step" >>killed; kill -9 $pid || :
          fi
        done; wait $pid || :`);
      t.notMatch(output, 'scoutfs: setup:');
    }
    t.match(output, 'is ready');
    // The supervisor can start the agent before setup gets to that step.
    t.match(await host.run('cat killed'), /Format[^]*Mount[^]*Create the archive[^]*Dump/);
    t.equal(await host.run(`cd ${DIR}; echo text >file
      { scoutfs archive copy file; scoutfs archive release file; } >&2
      timeout 60 cat file`), 'text');
    t.match(await host.run('cat /etc/fstab'), /^# no newline\n.* \/mnt\/my\\040data scoutfs .*$/);
    t.equal(await host.run('grep -cE "AGE-SECRET-KEY-1\\w{58}" kit'), '2', 'both identities');
  });

  await t.test('other options', async (t) => {
    await refusals(t, host, CONFIG, [
      [`${USUAL} --compress`, 'target near without this --compress'],
      [USUAL.replace('near', 'other'), 'lacks /backup/other.* without --meta and --data'],
      [`${USUAL} -o nosuid`, 'set up without nosuid'],
      [`${USUAL} -f --data /dev/mapper/swap`, 'set up with /dev/mapper/data'],
      [`${DEVICES} ${TARGET} -f /mnt/other`, 'fstab uses'],
      [`--images /dev/mapper/new --size 64M ${TARGET} /mnt/other`, 'already holds an archive'],
    ]);
    t.equal(await host.run(`umount ${DIR}; scoutfs setup -f ${USUAL} >&2; cat ${DIR}/file`), 'text',
      '--force keeps the volume');
  });

  await t.test('a drill on block devices', async (t) => {
    t.equal(await host.run(`truncate -s 64G /dev/mapper/{m,d}3; mkdir -p /dev/disk/by-id
      m=$(losetup -f --show /dev/mapper/m3); d=$(losetup -f --show /dev/mapper/d3)
      trap 'losetup -d $m $d' EXIT; ln -s $m /dev/disk/by-id/m; ln -s $d /dev/disk/by-id/d
      scoutfs setup --from-kit kit --drill --meta $m --data $d /mnt/drill >&2
      timeout 60 cat /mnt/drill/file; findmnt --fstab -no SOURCE /mnt/drill; umount /mnt/drill`),
    'text\n/dev/disk/by-id/d');
  });

  await t.test('the dump units follow a better device name', async (t) => {
    const output = await host.run(`cd /dev/mapper; truncate -s 64G m4 d4
      m=$(losetup -f --show m4); d=$(losetup -f --show d4); trap 'losetup -d $m $d' EXIT
      rm -f /dev/disk/by-id/*; scoutfs setup --meta $m --data $d --target /backup/r /mnt/r >&2
      cd /etc/systemd/system; touch scoutfs-dump@$(systemd-escape -p $m).service.d/own.conf
      ln -s $m /dev/disk/by-id/better; scoutfs setup /mnt/r >&2; umount /mnt/r >&2
      ls *better.service.d timers.target.wants`);
    t.match(output, /own\.conf[^]*better\.timer/);
    t.notMatch(output, 'loop');
  });

  await t.test('a bucket with a private CA', { skip: noOpenssl }, async (t) => {
    const { s3, cert } = await tlsServer(t, 'localhost');
    await host.forward(s3.port);
    await host.run(`umask 77; echo '${KEYS_TEXT}' >s3.keys; echo '${cert}' >ca.pem
      echo 127.0.0.1 localhost >/etc/hosts`);
    const setup = `scoutfs setup ${sparseDevices('tls')} --encrypt --s3-keys s3.keys \
      --target https://localhost:${s3.port}/bucket --kit tls.kit /mnt/tls`;
    await t.rejects(host.run(setup), /private CA with --ca FILE/);
    t.match(await host.run(`${setup} --ca ca.pem -n`), 'give --billed-egress');
    t.match(await host.run(`${setup} --ca ca.pem -n --billed-egress || :`), 'confirm: "checksum"');
    t.match(JSON.parse(await host.run(`${setup} --ca ca.pem --json 2>errors; rm ca.pem`)),
      { mount_point: '/mnt/tls', dry_run: false, steps: [{ name: 'targets', was_done: false }] });
    t.notMatch(await host.run('cat errors'), 'downloaded', 'no warning about its own defaults');
    t.equal(await host.run(`cd /mnt/tls; echo text >file
      { scoutfs archive copy file; scoutfs archive release file; } >&2
      timeout 60 cat file`), 'text');
    t.match(await host.run(`systemctl mask --now scoutfs-supervisor@mnt-tls
      scoutfs setup /mnt/tls 2>&1 || :`), /is masked[^]*is ready/);

    await host.run(`scoutfs setup --from-kit tls.kit --drill ${sparseDevices('t')} /mnt/t`);
    await refusals(t, host, CONFIG, [
      ['--from-kit tls.kit /mnt/t', 'was rebuilt as a drill'],
      ['--from-kit tls.kit --drill /mnt/tls', 'is not a drill'],
    ]);
    await host.run('umount /mnt/t /mnt/tls');
  });

  await t.test('a target without dumps', async (t) => {
    t.match(await host.run(`echo 'targets: {own: {folder: /backup/own, dumps: never}}' >policy
      scoutfs setup -n --images /dev/mapper/new --size 64M --policy policy /mnt/plain 2>&1`),
    'no target receives metadata dumps');
  });

  await t.test('a policy file, without systemd', async (t) => {
    t.match(await host.run(`echo 'targets: {own: {folder: /backup/own}}' >policy
      unshare -m bash -c 'mount -t tmpfs none /run/systemd
        scoutfs setup ${sparseDevices('new')} --policy policy /mnt/plain 2>&1
        echo "status $?"; scoutfs archive dumps -p /mnt/plain; umount /mnt/plain'`),
    /systemd is not running[^]*scoutfs archive run -p \/mnt\/plain[^]*status 3[^]*\bown\b/);
  });

  await t.test('a new system disk, and the old devices', async (t) => {
    await host.run(`echo uncopied >${DIR}/new; umount ${DIR}; cp -a kit /backup/near /dev/mapper`);
    await host.shutDown();
    host.machine.replaceDisk();
    await host.install();
    t.equal(await host.run(`mkdir -p /backup; cp -a /dev/mapper/near /backup
      scoutfs setup --from-kit /dev/mapper/kit ${DEVICES} ${DIR} >&2; cat ${DIR}/{file,new}`),
    'text\nuncopied');
  });
});
