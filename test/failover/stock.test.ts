/**
 * The administrator's guide on a stock Debian that boots as a container. A bind mount stands for
 * the network mount of the target.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { SingleHost } from '../lib/single_host.js';
import { skipWithoutStock, stockContainer } from '../lib/stock.js';
import { followGuide } from './stock_guide.js';

t.test('the guide in a stock container', { skip: skipWithoutStock() }, async (t) => {
  const host = new SingleHost(t, stockContainer);

  await followGuide(t, host, {
    deb: '/dev/mapper/*.deb',
    makeTarget: 'mkdir /nas; echo /nas /backup none bind,_netdev,nofail >>/etc/fstab',
    makeDevices: '(umask 077; truncate -s 64G /dev/mapper/{meta,data})',
    devices: '--meta /dev/mapper/meta --data /dev/mapper/data',
    loseDevices() {
      for (const name of ['meta', 'data']) fs.rmSync(join(host.devices, name));
    },
  });
});
