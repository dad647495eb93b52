/**
 * The dashboard's copy rate: the mean of the last minute, summed over a volume's local agents.
 */
import t from 'tap';
import type { MountReply } from '../../host/admin/cluster_view.js';
import { CopyRates } from '../../host/admin/dashboard/copy_rates.js';
import type { MountInfo } from '../../host/env/os/rundir.js';
import { REPORT_FILE } from '../../host/observe/archive/agent_report.js';
import { sampleReport } from '../archiver/sample_report.js';

function reply(ident: string, copiedBytes: number, startedMs = 1, running = true): MountReply {
  const counters = { ...sampleReport().counters, copiedBytes };
  const text = JSON.stringify(sampleReport({ counters, startedMs, running }));
  return { mount: { ident } as MountInfo, stopped: false, files: new Map([[REPORT_FILE, text]]) };
}

t.test('the copy rate', async (t) => {
  const rates = new CopyRates();
  const poll = (atSec: number, ...replies: MountReply[]): number | null => {
    rates.add(replies, atSec * 1000);
    return rates.bytesPerSec(replies);
  };

  t.equal(poll(0, reply('a', 5000), reply('b', 0)), null, 'unknown at first');
  t.equal(poll(10, reply('a', 6000), reply('b', 500)), 150, 'two agents');
  t.equal(rates.bytesPerSec([reply('b', 500)]), 50, 'only the mounts of one volume');
  t.equal(poll(50, reply('a', 6000)), 20, 'a mean');
  t.equal(poll(70, reply('a', 6000)), 0, 'idle for a minute');
  t.equal(poll(80, reply('a', 100, 2)), null, 'unknown after a restart');
  t.equal(poll(90, reply('a', 200, 2)), 10);
  t.equal(poll(100, reply('a', 200, 2, false)), null, 'unknown without an agent');
});
