/**
 * `scoutfs setup --members` and `--join` on hosts that boot systemd, with simulated BMCs.
 *
 * The first case follows "Create the cluster" in docs/cluster.md: a host with files grows to
 * three, and survives the loss of its leader. The second has the mistakes and interruptions, and a
 * recovery. The third has a host that the members cannot fence.
 * Nightly only. `cli/setup_cluster` and `mounted/setup_cluster` have parsing and refusals.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { backgroundSetup, leaderOf, makeSite, skipWithoutSite, textOn }
  from '../lib/cluster_site.js';
import { parseExamples } from '../lib/doc_examples.js';
import type { Machine } from '../lib/machines.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';

const DIR = '/mnt/archive';
const CONFIG = '/etc/scoutfs/mnt-archive';
const KIT = '/root/scoutfs-mnt-archive.kit';
const DEVICES = '--meta /dev/mapper/scoutfs-meta --data /dev/mapper/scoutfs-data';
const AGAIN = `scoutfs setup ${DIR}`;
const RELEASE = `seq 500000 >${DIR}/numbers; scoutfs archive copy ${DIR}/numbers
  scoutfs archive release ${DIR}/numbers; sync ${DIR}`;
const READ_RELEASED = `[ $(scoutfs stat -s online_blocks ${DIR}/numbers) = 0 ]
  seq 500000 | cmp - ${DIR}/numbers`;
const READY = `${DIR} is ready`;

const skip = skipUnlessNightly() || skipWithoutSite();
const page = fs.readFileSync(join(repoDir, 'docs/cluster.md'), 'utf8');
const [, FENCE_TABLE = '', MEMBERS = '', , JOIN_AND_REMOVE = ''] =
  parseExamples(page).steps.map(({ shell }) => shell.trim());
const GROW = `${FENCE_TABLE}\n${MEMBERS}`;
/** The cases add options to the join, and inspect the join file. */
const JOIN = JOIN_AND_REMOVE.replace('\nrm cluster.join', '');

/** @returns all that the script prints @throws unless it exits with this status */
function exits(m: Machine, status: number, script: string): Promise<string> {
  return m.run(`exec 2>&1; set +e; (set -e\n${script}\n); [ $? = ${status} ]`);
}

/** Repeats a command, and kills each run when it starts a step that no earlier run has started. */
const killedAtEachStep = (command: string): string => String.raw`: >seen; rm -f fifo; mkfifo fifo
  while :; do
    ${command} >fifo 2>&1 &
    while read -r nr text; do
      echo "$nr $text"
      if [[ $nr = \[* ]] && ! grep -qxF "$text" seen; then
        echo "$text" >>seen; kill -9 $!; break
      fi
    done <fifo
    status=0; wait $! || status=$?; [ $status = 137 ] || exit $status
  done`;

async function installedSite(t: Test, hostsNr = 3) {
  const site = await makeSite(t, hostsNr);
  await Promise.all(site.machines.map((m) => m.run('dpkg -i scoutfs_*.deb')));
  return { ...site, machines: site.machines as [Machine, Machine, Machine] };
}

t.test('one host with files grows to three', { skip }, async (t) => {
  const { machines, bmcs } = await installedSite(t);
  const [node1, node2, node3] = machines;
  await node1.run(`scoutfs setup ${DEVICES} --target /backup/near --encrypt ${DIR}\n${RELEASE}`);

  t.match(await exits(node1, 5, GROW), 'not mounted yet: waiting for 10.0.0.2, 10.0.0.3');
  t.match(await exits(node3, 5, JOIN), 'not ready: waiting for 10.0.0.2.');
  t.match(await exits(node2, 0, JOIN), READY);
  await backgroundSetup(machines);
  for (const m of machines) {
    t.equal(await m.run('scoutfs doctor -q || echo "status $?"'), '', `${m.name} is healthy`);
    t.notMatch(await m.run(AGAIN), '[1/', `${m.name} needed no second command`);
  }
  t.notMatch(await node2.run(JOIN), '[1/', 'a second join has nothing to do');

  const identitiesIn = (text: string): string[] => text.match(/AGE-SECRET-KEY-1\w+/g) ?? [];
  const payload = await node2.run("grep -v ' ' cluster.join | base64 -d");
  t.equal(identitiesIn(textOn(node1, KIT)).length, 2);
  t.strictSame(identitiesIn(payload), identitiesIn(textOn(node1, `${CONFIG}/archive.age`)),
    'the join file has the identity of the hosts, and not the offline one');

  // The device of a replaced machine: it responds, but does not control 10.0.0.3.
  const withOldDevice = (status: number): string => `
    printf '#!/bin/sh\\ncat >/dev/null; exit ${status}\\n' >/root/agent; chmod +x /root/agent
    sed '3s| .*| /root/agent|' fence.conf | install -m 600 /dev/stdin old.conf
    ${AGAIN} --fence old.conf`;
  t.match(await exits(node1, 1, withOldDevice(2)), 'is off, but it is connected');
  t.match(await exits(node1, 5, withOldDevice(0)), 'name different fence devices');
  t.match(await node1.run(`${AGAIN} --fence fence.conf`), READY);

  const leader = await leaderOf(machines);
  const survivor = leader === node2 ? node3 : node2;
  const others = machines.filter((m) => m !== leader);
  for (const m of others) await m.run('systemctl stop scoutfs-fenced');
  await leader.run('kill -STOP $(cut -d " " -f 1 /run/scoutfs/.mounts/*/pid)');
  await Promise.all(others.map((m) =>
    m.run('until grep ^server /run/scoutfs/f.*/debug/pending; do sleep 1; done')));
  t.match((await Promise.all(others.map((m) => exits(m, 5, AGAIN)))).join(), 'was blocked',
    'setup starts the fencing daemons of a blocked cluster');
  await survivor.run(`touch ${DIR}/survived; sync ${DIR}`);
  t.strictSame(bmcs.map((bmc) => bmc.isOn()), machines.map((m) => m !== leader),
    'the hung leader, and no other host, is powered off through IPMI');
  t.notOk(leader.isOn);
  await t.resolves(survivor.run(READ_RELEASED), 'a survivor reads the released file');

  await bmcs[leader.nr]?.stop();
  await survivor.run('systemctl stop scoutfs-fenced');
  t.match(await survivor.run(`table=/etc/scoutfs/fence-agents.conf; mv $table table
    scoutfs doctor || true; mv table $table`), 'cannot load its configuration');
  t.match(await exits(survivor, 1, AGAIN), 'NOT ready, because this host cannot fence');
  await t.resolves(survivor.run('systemctl is-active scoutfs-fenced'), 'it repairs the rest');
});

t.test('mistakes, kills and a recovery', { skip }, async (t) => {
  const { machines } = await installedSite(t);
  const [node1, node2, node3] = machines;
  const members = (list: string): string =>
    `scoutfs setup --members ${list} --fence fence.conf ${DIR}`;
  const all = members('10.0.0.1,10.0.0.2,10.0.0.3');
  const fetch = `scp -p node1:${CONFIG}/cluster.join .`;
  await node1.run(`scoutfs setup ${DEVICES} --target /backup/near ${DIR}\n${RELEASE}`);

  t.match(await exits(node1, 1, `exec 7<${DIR}\n${GROW}; exit`), /is in use: bash \(process/);
  t.match(await exits(node1, 1, `unshare --mount sleep 600 >/dev/null 2>&1 &
    trap "kill $!" EXIT; ${all}`), 'in the mount namespace of sleep');
  t.match(await exits(node1, 5, killedAtEachStep(all)), 'waiting for 10.0.0.2, 10.0.0.3');
  t.match(await exits(node2, 1, `${GROW} ${DEVICES}`), 'scoutfs setup --join FILE');

  await node2.run(fetch);
  t.match(await node1.run(`scoutfs setup --members 127.0.0.1 ${DIR}`), READY, 'the way back');
  t.match(await exits(node2, 1, 'scoutfs setup --join cluster.join'), 'volume of a single host');

  // The first host's mount times out before another host joins.
  await node1.run('sed -i s/mount-timeout=10min/mount-timeout=30s/ /etc/fstab');
  await exits(node1, 5, all);
  await node1.run('until journalctl -u mnt-archive.mount | grep "timed out"; do sleep 1; done');
  await node1.run('sed -i s/timeout=30s/timeout=10min/ /etc/fstab; systemctl daemon-reload');

  await node3.run('truncate -s 64G copy; dd if=/dev/mapper/scoutfs-data of=copy bs=1M count=1 '
    + 'conv=notrunc; ln /dev/mapper/{scoutfs,other}-data');
  const [copied] = await Promise.all([exits(node3, 1, `${JOIN} --data copy --force`),
    exits(node2, 5, killedAtEachStep('scoutfs setup --join cluster.join'))]);
  t.match(copied, 'no other host responds through /root/copy');
  await backgroundSetup([node1, node2]);
  t.match(await node3.run(`${JOIN} --data /dev/mapper/other-data`), READY, 'another device name');
  t.match(await node3.run(`${JOIN} --data /dev/mapper/other-data`), READY, 'and a second time');
  t.match(await exits(node1, 1, members('10.0.0.1')), 'unmount it on all hosts first');

  await Promise.all(machines.map((m) => m.run('systemctl stop mnt-archive.mount')));
  // Both devices and the configuration of the first host are lost.
  await node1.run(`for size in 0 64G; do truncate -s $size /dev/mapper/scoutfs-{meta,data}; done
    rm -r /etc/scoutfs; : >/etc/fstab`);
  t.match(await node1.run(`scoutfs recover --original-gone ${KIT} ${DEVICES} ${DIR}`),
    /mount it on all hosts[^]*see "Clusters" in recover\.md/);
  await exits(node1, 5, `${all} ${DEVICES}`);
  t.match(await exits(node2, 1, JOIN), 'another cluster key than the join file');
  await exits(node2, 5, `rm ${CONFIG}/cluster.key\n${JOIN}`);
  t.match(await node3.run(`rm ${CONFIG}/cluster.key\n${JOIN}`), READY, 'the cluster is back');
  await t.resolves(node3.run(READ_RELEASED));
  t.ok(machines.every((m) => m.isOn), 'no host was fenced');
});

t.test('a host that the members cannot fence', { skip }, async (t) => {
  const { machines } = await installedSite(t, 4);
  const [node1, node2, node3] = machines;
  const members = [node1, node2, node3];
  const node4 = machines.at(3) as Machine;
  const oldJoin = 'scoutfs setup --join cluster.join';
  const table = '/etc/scoutfs/fence-agents.conf';
  const addLine = `sed -i '3{p;s/\\.3 /.4 /g}' ${table}; ${AGAIN} || [ $? = 5 ]`;
  const dropLine = `sed -i 4d ${table}; ${AGAIN} || :`;
  const hasLeft = `! grep '^[^#]* ${DIR} ' /etc/fstab /proc/mounts`;

  await exits(node1, 5, `${GROW} ${DEVICES} --target /backup/near`);
  await node1.run(addLine);
  await node4.run(`scp -p node1:${CONFIG}/cluster.join .`);
  await node1.run(dropLine);

  t.match(await exits(node4, 5, oldJoin), 'only if every member can fence it');
  // The leader's fence test fails, with status 1, if it runs while node4 is mounted.
  await node2.run(`! { ${JOIN}\n}`);
  await node4.run(`until ${hasLeft}; do sleep 1; done`);
  t.match(await node4.run('journalctl -t scoutfs-setup'), '(10.0.0.4) is not verified');
  t.match(await node4.run('scoutfs doctor || :'), 'has not joined its cluster');
  await node4.run('systemctl disable scoutfs-setup@mnt-archive');

  await backgroundSetup([node1, node2]);
  await exits(node2, 5, AGAIN);
  t.match(await node3.run(JOIN), READY);
  t.match(await exits(node4, 1, oldJoin), /is not verified.*was unmounted/);
  await t.resolves(node4.run(hasLeft), 'with a quorum, the join itself fails');

  for (const m of members) await m.run(addLine);
  t.match(await node4.run(oldJoin), READY);

  for (const m of members) await m.run(dropLine);
  for (const m of members) t.match(await m.run('scoutfs doctor || :'), 'no line for 10.0.0.4');
  await exits(node4, 5, AGAIN);
  t.match(await node4.run('scoutfs doctor || :'), /fence devices has failed|is not verified/,
    'a host that has joined stays mounted, and reports the fault');
});
