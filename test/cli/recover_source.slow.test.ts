/**
 * With both devices lost, `recover` passes over a dump only if the catalogue has all that it has.
 */
import t from 'tap';
import type { ArchiveFacts } from '../../host/admin/recover/archive.js';
import { reasonForDump } from '../../host/admin/recover/source.js';
import type { Recovery } from '../../host/archiver.js';
import { PART_LIMITS } from '../../host/archiver/catalogue/collector.js';

const MINUTE_MS = 60_000;
const DUMP_MS = 100 * MINUTE_MS;

interface FakePart {
  /** After the dump. */
  minutes: number;
  lines?: string[];
  deferred?: number[];
}

const COMPLETE = {
  plan: { incompleteCount: 0 }, head: { id: '0' }, unreachable: [], empty: [], problems: [],
  hasOtherAgentsFiles: false, isPolicyInForce: true, unrecordedRules: null, scratchProblem: null,
  volumeFormat: { version: 2, hasSyncLog: true },
};

/** @param chain the newest part first */
function reason(facts: object, chain: FakePart[] = [{ minutes: 10 }],
  timeMs: number | null = DUMP_MS): Promise<string | null> {
  const parts = new Map(chain.map(({ minutes, lines = ['{}'], deferred }, nr) => [`${nr}`, {
    timeMs: DUMP_MS + minutes * MINUTE_MS, header: { previous: `${nr + 1}`, deferred },
    batches: () => [lines],
  }]));
  const store = { find: (id: string) => parts.get(id), read: async (part: object) => part };

  return reasonForDump({ store } as unknown as Recovery,
    { ...COMPLETE, ...facts } as unknown as ArchiveFacts, { timeMs });
}

t.test('each doubt about the archive keeps the dump', async (t) => {
  t.equal(await reason({}), null);
  t.match(await reason({}, undefined, null), '--dump');

  for (const [facts, text] of [
    [{ unreachable: ['far'] }, 'target'],
    [{ empty: ['far'] }, 'target'],
    [{ problems: ['no key'] }, 'target'],
    [{ plan: null }, 'gaps'],
    [{ plan: null, scratchProblem: 'set TMPDIR' }, 'set TMPDIR'],
    [{ plan: { incompleteCount: 1 } }, 'lacks xattrs'],
    [{ hasOtherAgentsFiles: true }, 'another archive agent'],
    [{ isPolicyInForce: false }, 'policy'],
    [{ volumeFormat: null }, 'format'],
    [{ unrecordedRules: 'no record' }, 'quota rules'],
  ] as const) t.match(await reason(facts), text, JSON.stringify(facts));
});

t.test('the catalogue must have caught up after the dump', async (t) => {
  const mayLack = 'changes that the catalogue lacks';
  t.match(await reason({}, [{ minutes: -1 }]), mayLack, 'the dump is newer');
  t.match(await reason({}, [{ minutes: 0.5 }]), mayLack, 'the part may have begun before it');

  for (const backlog of [{ lines: Array<string>(PART_LIMITS.inodes).fill('{}') },
    { lines: ['x'.repeat(PART_LIMITS.textBytes)] }, { deferred: [1] }]) {
    const head = { minutes: 10, ...backlog };
    t.match(await reason({}, [head, { minutes: -1 }]), mayLack, 'a backlog since the dump');
    t.equal(await reason({}, [head, { minutes: 5 }]), null, 'a backlog that has begun later');
  }
});
