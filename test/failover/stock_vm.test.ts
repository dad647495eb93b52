/**
 * The administrator's guide on a stock Debian under qemu, with the volume and the target on LVM.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { StockVm, skipWithoutVm } from '../lib/stock_vm.js';
import { followGuide } from './stock_guide.js';

const skip = skipUnlessNightly() || skipWithoutVm();

t.test('the guide in a virtual machine', { skip }, async (t) => {
  const host = new StockVm(t);

  await followGuide(t, host, {
    deb: './scoutfs_*.deb',
    makeTarget: `vgcreate nas /dev/vdc; lvcreate -L 20G -n backup nas; mkfs.ext4 -q /dev/nas/backup
      echo /dev/nas/backup /backup ext4 nofail >>/etc/fstab`,
    makeDevices: 'vgcreate san /dev/vdb; lvcreate -L 64G -n meta san; lvcreate -L 64G -n data san',
    devices: '--meta /dev/san/meta --data /dev/san/data',
    loseDevices() { host.replaceDisk('vdb'); },
  });
});
