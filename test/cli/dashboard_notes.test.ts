/** The dashboard shows a doctor finding once for all mounts that share it. */
import t from 'tap';
import { Feed } from '../../host/admin/dashboard/feed.js';
import { mergeFindings } from '../../host/admin/dashboard/findings.js';
import type { PageFinding } from '../../host/admin/dashboard/state.js';
import { realClock } from '../../host/env/clock.js';

function note(subject: string, changes: Partial<PageFinding> = {}): PageFinding {
  return { check: 'cluster key', level: 'note', subject, text: 'traffic is not encrypted',
    advice: 'run scoutfs keygen', ...changes };
}

t.test('the page receives one note for three mounts', async (t) => {
  const other = note('/mnt/2', { text: 'accepts 2 cluster keys' });
  const feed = new Feed({
    clock: realClock, mounts: () => [],
    query: async (mount) => ({ mount, files: null, stopped: false }),
    doctor: async () => [note('/mnt/10'), other, note('/mnt/1'), note('/mnt/2')],
  });
  t.teardown(() => { feed.stop(); });
  await feed.start();
  await realClock.sleep(0);
  t.strictSame(feed.since(0).doctor?.findings, [note('/mnt/1, /mnt/2, /mnt/10'), other]);
});

t.test('findings that differ in more than the subject stay separate', async (t) => {
  for (const field of ['check', 'level', 'text', 'advice']) {
    const findings = [note('/mnt/1'), note('/mnt/2', { [field]: 'other' })];
    t.strictSame(mergeFindings(findings), findings, field);
  }
});

t.test('subjects', async (t) => {
  t.strictSame(mergeFindings([note('/mnt'), note('/mnt')]), [note('/mnt')], 'are listed once');
  t.strictSame(mergeFindings([note(''), note('/mnt')]), [note(''), note('/mnt')],
    'a finding about the host is not merged with one about a mount');
});
