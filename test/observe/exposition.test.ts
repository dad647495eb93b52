/**
 * The exact text of the metrics. The expected lines are the output of release 0.7.0.
 */
import t from 'tap';
import { expositionText } from '../../host/super/metrics/exposition.js';

/** The lines of the last three metrics. */
function processLines(text: string): string[] {
  return text.slice(text.indexOf('# HELP process_cpu_seconds_total')).split('\n');
}

t.test('escaped labels, and metrics without a value', async (t) => {
  const labels = { fsid: '1', mountpoint: '/a "b"\\\n' };
  t.strictSame(processLines(expositionText({ process_cpu_seconds_total: 1.5 }, labels)), [
    '# HELP process_cpu_seconds_total CPU time of the daemon, all threads',
    '# TYPE process_cpu_seconds_total counter',
    'process_cpu_seconds_total{fsid="1",mountpoint="/a \\"b\\"\\\\\\n"} 1.5',
    '',
    '# HELP process_resident_memory_bytes Resident memory of the daemon',
    '# TYPE process_resident_memory_bytes gauge',
    '',
    '# HELP process_start_time_seconds Daemon start time in Unix seconds',
    '# TYPE process_start_time_seconds gauge',
    '',
  ]);
});

t.test('values that are not finite, without labels', async (t) => {
  const text = expositionText({ process_cpu_seconds_total: NaN,
    process_resident_memory_bytes: Infinity, process_start_time_seconds: -Infinity }, {});
  t.strictSame(text.match(/^\w.*/gm), [
    'process_cpu_seconds_total Nan',
    'process_resident_memory_bytes +Inf',
    'process_start_time_seconds -Inf',
  ]);
});

t.test('a histogram, and the order of labels', async (t) => {
  const waiter = { buckets: [1, 0, 2, 0, 0, 0, 0, 0, 3], sum: 1e21 };
  const values = { scoutfs_archive_stage_duration_seconds: { waiter } };
  const text = expositionText(values, { fsid: '1' });
  t.strictSame(text.match(/^\w.*/gm), [
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="0.01",fsid="1"} 1',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="0.1",fsid="1"} 1',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="1",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="10",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="60",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="600",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="3600",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="43200",fsid="1"} 3',
    'scoutfs_archive_stage_duration_seconds_bucket{trigger="waiter",le="+Inf",fsid="1"} 6',
    'scoutfs_archive_stage_duration_seconds_sum{trigger="waiter",fsid="1"} 1e+21',
    'scoutfs_archive_stage_duration_seconds_count{trigger="waiter",fsid="1"} 6',
  ]);
});
