/** `scoutfs recover` turns the sync log on only if all evidence shows that the original had it. */
import t from 'tap';
import { chooseFormat, formatLines } from '../../host/admin/recover/volume_format.js';

const WITH_LOG = { version: 2, hasSyncLog: true };
const WITHOUT_LOG = { version: 2, hasSyncLog: false };
const DUMP_WITH_LOG = { formatVersion: 2, sync_log: true } as const;

t.strictSame(chooseFormat(WITH_LOG), WITH_LOG);
t.strictSame(chooseFormat(null), WITHOUT_LOG);
t.strictSame(chooseFormat(null, DUMP_WITH_LOG), WITH_LOG);
t.strictSame(chooseFormat(WITH_LOG, { formatVersion: 2 }), WITHOUT_LOG);

t.strictSame(chooseFormat(WITHOUT_LOG, DUMP_WITH_LOG), WITHOUT_LOG, 'turned off after the dump');
t.match(formatLines({ meta: '/m', data: '/d' }, WITHOUT_LOG, DUMP_WITH_LOG).join(),
  /disagree.*scoutfs sync-log on \/m \/d/);

t.strictSame(chooseFormat({ version: 99, hasSyncLog: true }), WITH_LOG, 'of a later release');
