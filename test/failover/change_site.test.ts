/**
 * Follows "Change a site" in docs/guide.md as written, on three hosts that boot systemd, with their
 * own block devices, simulated BMCs and a Garage bucket.
 *
 * Every block of the section runs on the hosts that its first line names, and the test does what
 * the prose asks for. The oracle is a tree outside the volume, which grows with each step.
 * Nightly only.
 */
import { exec, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { Test } from 'tap';
import t from 'tap';
import type { Site } from '../lib/cluster_site.js';
import { backgroundSetup, leaderOf, makeSite, skipWithoutSite } from '../lib/cluster_site.js';
import { manualBlock } from '../lib/doc_examples.js';
import type { Garage } from '../lib/garage.js';
import { GARAGE_KEY_ID, GARAGE_SECRET, skipWithoutGarage, startGarage } from '../lib/garage.js';
import { attachLuns, enlargeLuns, rescanLuns, skipWithoutLuns } from '../lib/luns.js';
import type { Machine } from '../lib/machines.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { forwardPort } from '../lib/port_forward.js';
import { repoDir } from '../lib/shared.js';

const DIR = '/mnt/archive';
const KIT = 'scoutfs-mnt-archive.kit';
/** The hosts share /dev/mapper, and lose nothing there with their disks. */
const EXPECTED = '/dev/mapper/expected';
const SAFE_PLACE = '/dev/mapper/safe';
/** In the names and contents of the files. */
const SECRET_WORD = 'confidential';
const NEW_KEY_ID = `GK${'ba9876543210'.repeat(2)}`;
const NEW_SECRET = 'e1e1'.repeat(16);
const WAIT_SEC = 150;

const INSTALL = 'dpkg -i scoutfs_*.deb';
const JOIN = manualBlock('cluster.md', 'setup --join');
const COMPARE = `diff -r ${EXPECTED} ${DIR}/files`;
const RELEASE = `scoutfs archive release ${DIR}/files/*/*/cold`;

/** As cluster.md says, `setup` exits with 5 until its command has run on the other hosts. */
const acceptWaiting = (script: string): string =>
  `scoutfs() { command scoutfs "$@" || [ $?$1 = 5setup ]; }\n${script}`;

/** Fails with the condition's last output. */
const waitFor = (condition: string): string => `until out=$({ ${condition}; } 2>&1); do
  ((SECONDS < ${WAIT_SEC})) || { echo "$out"; exit 1; }; sleep 3; done; echo "$out"`;

const keysFile = (name: string, id: string, secret: string): string =>
  `printf 'aws_access_key_id = ${id}\\naws_secret_access_key = ${secret}\\n' |
    install -m 600 /dev/stdin ${name}`;

/** The blocks of the section, by their heading. */
class Section {
  readonly unused = new Set<string>();
  private readonly blocks = new Map<string, string>();

  constructor(garage: Garage) {
    const guide = fs.readFileSync(join(repoDir, 'docs/guide.md'), 'utf8')
      .replaceAll('https://s3.example.org/bucket', `${garage.endpoint}/${garage.bucket}`)
      .replaceAll('eu-1', garage.region);
    const section = guide.split('\n## ').find((text) => text.startsWith('Change a site\n')) ?? '';

    for (const part of section.split('\n### ')) {
      const [heading = ''] = part.split('\n');
      for (const [, block = ''] of part.matchAll(/^```sh\n([^]*?)^```$/gm)) {
        this.blocks.set(`${heading}\n${block.split('\n')[0] ?? ''}`, block);
        this.unused.add(block);
      }
    }
  }

  block(heading: string, hosts: string): string {
    const block = this.blocks.get(`${heading}\n# On ${hosts}`);
    if (block === undefined) throw new Error(`"${heading}" has no block for ${hosts}`);

    this.unused.delete(block);
    return `exec 2>&1\n${block}`;
  }
}

interface Rig {
  site: Site;
  hosts: [Machine, Machine, Machine];
  garage: Garage;
  guide: Section;
}

function onAll(hosts: readonly Machine[], script: string): Promise<string[]> {
  return Promise.all(hosts.map((m) => m.run(script)));
}

/** Each host writes and archives a directory, which therefore has containers of its own. */
async function addFiles(hosts: readonly Machine[], step: string): Promise<void> {
  await Promise.all(hosts.map((m) => m.run(`own=${m.name}/${step}
    mkdir -p ${EXPECTED}/$own/{cold,hot} ${DIR}/files/${m.name}; cd ${EXPECTED}/$own
    for dir in cold hot; do
      seq -f "${SECRET_WORD} $own %g" 20000 >$dir/${SECRET_WORD}.txt
      head -c 300K /dev/urandom >$dir/random
    done
    cp -r . ${DIR}/files/$own; scoutfs archive copy ${DIR}/files/$own`)));
}

/** Each host stages its own released files, with its own agent and keys, and then reads all. */
async function compareFiles(t: Test, hosts: readonly [Machine, ...Machine[]],
  source: 'any target' | 'the bucket alone'): Promise<void> {
  const [first] = hosts;
  await first.run(RELEASE);
  if (source === 'the bucket alone') await first.run('mv /backup/{near,away}');

  await Promise.all(hosts.map(async (m) => {
    const own = `${DIR}/files/${m.name}`;
    const states = await m.run(`scoutfs archive ls ${own}/*/cold | cut -d ' ' -f 1 | sort -u
      diff -r ${EXPECTED}/${m.name} ${own}`);
    t.equal(states, 'offline\n', `${m.name} reads released files from ${source}`);
  }));
  await t.resolves(onAll(hosts, COMPARE), 'every host has all files');

  if (source === 'the bucket alone') await first.run('mv /backup/{away,near}');
}

async function checkHealth(t: Test, hosts: readonly Machine[]): Promise<void> {
  // The agents' reports lag. The log is judged afterwards, because waiting does not clear it.
  const outputs = await onAll(hosts, waitFor(`text=$(scoutfs doctor --quiet); status=$?
    echo "$text"
    ((status == 0)) || { ((status == 1)) && ! grep -vq '^warning *logs ' <<<$text; }`));
  const findings = outputs.flatMap((text) => text.split('\n')).filter((line) => line !== '');

  t.strictSame(findings, [], 'doctor finds nothing');
}

async function updateKit({ hosts: [, node2], guide }: Rig): Promise<void> {
  await node2.run(`mv ${SAFE_PLACE}/${KIT} .
    ${guide.block('Update the recovery kit', 'one host')}
    mv ${KIT} ${SAFE_PLACE}`);
}

async function createCluster(t: Test): Promise<Rig> {
  const garage = await startGarage();
  t.teardown(() => garage.stop());
  const site = await makeSite(t, 3);
  const hosts = site.machines as Rig['hosts'];
  const [node1, ...others] = hosts;

  await forwardPort(t, Number(new URL(garage.endpoint).port), site.net.hosts, site.dir);
  for (const m of hosts) await attachLuns(site, m);
  await onAll(hosts, INSTALL);

  await node1.run(acceptWaiting(manualBlock('cluster.md', 'fence.conf <<')
    + manualBlock('cluster.md', '--target /backup/near')));
  await onAll(others, acceptWaiting(JOIN));
  await backgroundSetup(hosts);
  await node1.run(`mkdir ${SAFE_PLACE}; mv ${KIT} ${SAFE_PLACE}`);

  await addFiles(hosts, 'first');
  return { site, hosts, garage, guide: new Section(garage) };
}

async function editPolicy(t: Test, rig: Rig): Promise<void> {
  const [, , node3] = rig.hosts;

  t.match(await node3.run(rig.guide.block('Edit the policy', 'one host')), /keep.*30.*90/,
    'the change is listed');
  await updateKit(rig);

  for (const policy of await onAll(rig.hosts, `scoutfs archive policy -p ${DIR}`)) {
    t.match(policy, /^keep: 90d$/m, 'every host has the new policy');
  }
}

async function addTarget(t: Test, rig: Rig): Promise<void> {
  const { hosts, guide } = rig;
  const [node1, , node3] = hosts;
  await node1.run(RELEASE);

  await onAll(hosts, keysFile('s3.keys', GARAGE_KEY_ID, GARAGE_SECRET));
  for (const m of hosts) await m.run(guide.block('Add a target', 'each host in turn'));
  await node1.run(waitFor(`! scoutfs archive ls ${DIR}/files/*/*/* | grep -v ' copied .*far'`));
  await updateKit(rig);

  await t.rejects(node3.run(`scoutfs archive policy -p ${DIR} policy.yaml`), /revision/,
    'the file of the earlier edit cannot retire the target');
}

async function replaceKeys(t: Test, rig: Rig): Promise<void> {
  const { hosts, garage, guide } = rig;
  await garage.admin('key', 'import', '--yes', '-n', 'new', NEW_KEY_ID, NEW_SECRET);
  await garage.admin('bucket', 'allow', '--read', '--write', garage.bucket, '--key', NEW_KEY_ID);

  await onAll(hosts, keysFile('new.keys', NEW_KEY_ID, NEW_SECRET));
  for (const m of hosts) await m.run(guide.block('Replace the S3 keys', 'each host in turn'));
  await updateKit(rig);
  await garage.admin('key', 'delete', '--yes', GARAGE_KEY_ID);

  await t.rejects(hosts[0].run(`scoutfs setup --s3-keys s3.keys ${DIR}`), /keys were not changed/,
    'the old keys are revoked');
}

async function growDevices(t: Test, { site, hosts, guide }: Rig): Promise<void> {
  const grow = guide.block('Grow the devices', 'one host');
  const sizes = async (): Promise<string[]> =>
    onAll(hosts, `scoutfs df -h -p ${DIR} | awk 'NR > 1 { printf "%s ", $3 }'`);
  const leader = await leaderOf(hosts);
  const [caller, late] = hosts.filter((m) => m !== leader) as [Machine, Machine];

  enlargeLuns(site, '256G');
  for (const m of [leader, caller]) await rescanLuns(m);
  const refusal = await caller.run(`if (${grow}); then exit 1; fi`);
  t.strictSame(new Set(refusal.match(/10\.0\.0\.\d/g)), new Set([`10.0.0.${late.nr + 1}`]),
    'the refusal names the host that has not rescanned');
  t.strictSame(await sizes(), hosts.map(() => '64.00GB 64.00GB '), 'and changes nothing');

  await rescanLuns(late);
  await caller.run(grow);
  t.strictSame(await sizes(), hosts.map(() => '128.00GB 256.00GB '), 'both have grown');
  await t.resolves(late.run(`fallocate -l 100G ${DIR}/large; rm ${DIR}/large`),
    'the new space is usable');
}

async function replaceHost(t: Test, { site, hosts }: Rig): Promise<void> {
  const [node1, dead, node3] = hosts;
  await site.bmcs[dead.nr]?.stop();
  await promisify(exec)(dead.powerOffCommand);

  const advice = await node3.run(waitFor('{ scoutfs doctor || :; } | grep -e --confirm-off'));
  const [confirm = ''] = /scoutfs fenced --confirm-off [\d.]*\d/.exec(advice) ?? [];
  await node3.run(`${confirm} --yes`);
  await t.resolves(onAll([node1, node3], COMPARE), 'the survivors continue');

  dead.replaceDisk();
  await site.deliver(dead, '10.0.1.12');
  await attachLuns(site, dead);
  await onAll([node1, node3], acceptWaiting(manualBlock('host-failure.md', 'ip=10.0.1.12')));

  t.match(await dead.run(`${INSTALL}\n${JOIN}`), `${DIR} is ready`, 'the new machine joins');
}

function checkNoPlainText(t: Test, garage: Garage): void {
  const grep = (text: string): number | null =>
    spawnSync('grep', ['-rqF', text, garage.dir]).status;

  t.equal(grep('age-encryption.org'), 0, 'the search sees the contents of the objects');
  t.equal(grep(SECRET_WORD), 1, 'the bucket has no name or data in plain text');
}

async function removeHosts(t: Test, { hosts, guide }: Rig): Promise<void> {
  const remove = guide.block('Remove a host', 'the host that leaves');
  const first = await leaderOf(hosts);
  const others = hosts.filter((m) => m !== first) as [Machine, Machine];

  await first.run(remove);
  await t.rejects(others[0].run(remove), /without a quorum/, 'a second member cannot leave');
  await addFiles(others, 'last');
  await compareFiles(t, others, 'any target');

  await onAll(others, manualBlock('cluster.md', 'systemctl stop mnt-archive.mount'));
  for (const m of others) await m.run(remove);

  for (const m of hosts) {
    t.equal(await m.run(`grep -h ${DIR} /etc/fstab /proc/mounts || :
      systemctl list-units --no-legend --state active,activating,failed 'scoutfs*' 'mnt*'
      find /etc/systemd/system -name 'scoutfs*'`), '', `${m.name} has no mount and no unit`);
  }
}

async function recoverFromBucket(t: Test, { hosts: [node1] }: Rig): Promise<void> {
  await t.resolves(node1.run('scoutfs check /dev/mapper/scoutfs-{meta,data}'), 'check');

  // A dump would bring back the three members, and the volume would wait for them.
  await node1.run(`rm -r /etc/scoutfs /var/lib/scoutfs /backup/near
    truncate -s 256G /dev/mapper/new{meta,data}
    scoutfs recover --yes --no-dump --lost-target near ${SAFE_PLACE}/${KIT} \
      --meta /dev/mapper/newmeta --data /dev/mapper/newdata ${DIR} || [ $? = 4 ]`);
  t.equal(await node1.run(COMPARE), '', 'the kit and the bucket alone give all files');
}

const CHANGES = [
  [editPolicy, 'any target'], [addTarget, 'the bucket alone'], [replaceKeys, 'the bucket alone'],
  [growDevices, 'any target'], [replaceHost, 'the bucket alone'],
] as const;

const skip = skipUnlessNightly() || skipWithoutSite() || skipWithoutGarage() || skipWithoutLuns();

t.test('Change a site', { skip }, async (t) => {
  const rig = await createCluster(t);
  const { hosts } = rig;

  for (const [change, source] of CHANGES) {
    await t.test(change.name, async (t) => {
      await change(t, rig);
      await addFiles(hosts, change.name);
      await compareFiles(t, hosts, source);
      await checkHealth(t, hosts);
    });
  }
  checkNoPlainText(t, rig.garage);

  await t.test('removeHosts', (t) => removeHosts(t, rig));
  await t.test('recoverFromBucket', (t) => recoverFromBucket(t, rig));
  t.ok(hosts.every((m) => m.isOn), 'no host was fenced');
  t.strictSame([...rig.guide.unused], [], 'every block has run');
});
