/** Which mount options a recovery kit carries to another host (docs/reference/recovery-kit.md). */
import t from 'tap';
import { splitOptions } from '../../host/mount/options.js';
import { portableOptions } from '../../host/mount/portable_options.js';

const portable = (list: string): string => portableOptions(splitOptions(list)).join();

for (const list of ['capacity=5T,data_wait=hard,idmap=1,locks=local,noacl,nodev,nosuid,syncfs',
  'metrics=9400', 'metrics=127.0.0.1:9400', 'metrics=[::1]:9400', 'drain_timeout_ms=5m']) {
  t.equal(portable(list), list);
}

t.equal(portable('metadev_path=sdb,quorum_slot_nr=1,cluster_key=key,peer_networks=10.0.0.0/8,'
  + 'metrics=10.1.2.3:9400,metrics_file=/m.prom,ro,nostage,norecovery,_netdev,nofail,users,'
  + 'context=a:b:c,x-systemd.requires=evil.service'), '', 'nothing of the old host');

for (const address of ['0.0.0.0', '[::]']) {
  t.equal(portable(`metrics=${address}:9400`), '', 'a new host can be on other networks');
}

t.equal(portable('nosuid,suid,relatime,noatime,sync,async,idmap=0,idmap=1,metrics=1,metrics=10.0.0.1:1'),
  'async,idmap=1,noatime,suid', 'the last use counts');

t.strictSame(portableOptions(['nosuid 0 0\n/dev/x /etc none bind', 'nodev,users', 'idmap=7',
  'locks="local"', 'capacity=1P\\040', 'noexec=1', 'future=1', '']), [], 'nothing else reaches fstab');
