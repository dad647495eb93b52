/**
 * `scoutfs recover` on a host that boots systemd: the metadata device is lost in a power failure,
 * and the recovery is interrupted by another one. The host must end as after `setup`.
 */
import { execSync } from 'node:child_process';
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { SingleHost, skipWithoutSingleHost, sparseDevices } from '../lib/single_host.js';

const DIR = '/mnt/a';
const RECOVER = `scoutfs recover /dev/mapper/kit --original-gone \
  --meta /dev/mapper/new --data /dev/mapper/old.data ${DIR}`;
const MANIFEST = `cd ${DIR}; timeout 90 sha256sum *; stat -c '%n %a' *`;

t.test('recover', { skip: skipUnlessNightly() || skipWithoutSingleHost() }, async (t) => {
  const host = new SingleHost(t);
  const cutPower = async (): Promise<void> => {
    execSync(host.machine.powerOffCommand);
    await host.boot();
  };

  await host.install();
  await host.run(`scoutfs setup ${sparseDevices('old')} --target /dev/mapper/near \
      --same-disk --kit /dev/mapper/kit ${DIR}
    cd ${DIR}; seq 100000 >released; echo online >online
    scoutfs archive copy .; scoutfs archive release released`);
  const manifest = await host.run(MANIFEST);

  await host.run('rm /dev/mapper/old.meta; truncate -s 64G /dev/mapper/new');
  await cutPower();
  await host.run(`${RECOVER} >log 2>&1 &
    until grep -q '] Roll forward' log; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.01; done
    kill -9 $!`);
  await cutPower();

  t.match(await host.run(RECOVER), /was interrupted[^]*is recovered\./);
  t.equal(await host.run(MANIFEST), manifest, 'the agent stages the files');
  t.notMatch(await host.run(`scoutfs setup ${DIR}`), '[1/', 'setup has nothing left to do');
  t.notMatch(await host.run('systemctl list-timers'), 'old.meta');

  await host.shutDown();
  await host.boot();
  await host.until(`mountpoint ${DIR} && systemctl is-active scoutfs-archive@mnt-a`);
  t.match(await host.run(`echo new >${DIR}/new; scoutfs archive copy ${DIR}/new`), 'copied 1 file');
});
