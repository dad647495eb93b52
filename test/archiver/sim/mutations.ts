/**
 * Known bugs that the oracles must detect, at least one for each check and each class of fault.
 * `manager.ts` applies their edits.
 */
import type { Fault } from './faults.js';
import type { Edit } from './manager.js';
import type { Check } from './site.js';

export interface Mutation {
  name: string;
  check: Check;
  /** The faults that expose it. By default each seed chooses its own. */
  faults?: Fault[];
  /** Almost every seed detects it, so it is in the default test run. */
  isQuick?: boolean;
  /** Only targets with real delays expose it (`progress.ts`). */
  needsDelays?: boolean;
  edits: Edit[];
}

/** The executor would refuse the wrong verdict, and no oracle would see it. */
const NO_ASSERTIONS: Edit = ['reclaim/execute.js', 'assertGrounds(verdict, ledger, facts);', ''];

export const MUTATIONS: readonly Mutation[] = [
  { name: 'release trusts the version', check: 'release', faults: ['rot'],
    edits: [['reclaim/release.js', '!await matches(ctx, file, unit)', 'false']] },
  { name: 'one copy is enough to release', check: 'release',
    edits: [['reclaim/release.js', 'missing.size === 0', 'true'],
      ['reclaim/release_evidence.js', 'missing.length > 0', 'false']] },
  { name: 'no read-back', check: 'release',
    edits: [['store/objects.js', 'await (target.readBacks?.run(readBack) ?? readBack(target));', '']] },
  { name: 'small segments are staged unchecked', check: 'read',
    edits: [['store/fetch.js', "(bytes).digest('hex') !== segment.sha256", '(bytes) === null']] },
  { name: 'large segments are staged unchecked', check: 'read',
    edits: [['store/fetch.js', "hash.digest('hex') !== segment.sha256", 'false']] },
  { name: 'removal ignores keep', check: 'retention',
    edits: [NO_ASSERTIONS, ['reclaim/judge.js',
      'seqOf(retired, f) <= f.expiredSeq && isOlder(retired.since, f.nowMs, keepMs)', 'true']] },
  { name: 'keys are used again', check: 'retention', isQuick: true,
    edits: [['state/ledger.js', 'random.bytes(8)', '[0]']] },
  { name: 'unknown objects are deleted', check: 'retention',
    edits: [['store/verify.js', 'yield entry;', 'await target.io.delete(entry.key);']] },
  { name: 'release passes the catalogue', check: 'recovery', isQuick: true,
    edits: [['reclaim/release_evidence.js', 'lagging.length === 0', 'true'],
      ['agent/release_pass.js', 'at.seq > coverage.seq', 'false']] },
  { name: 'the ledger is not committed before the upload', check: 'progress', isQuick: true,
    edits: [['store/objects.js', 'await ctx.volume.sync();', '']] },
  { name: 'a late agent replaces a record', check: 'progress',
    edits: [['state/record.js', "encodeRecord(record), 'create')", 'encodeRecord(record))']] },
  { name: 'an outage fails readers', check: 'read',
    edits: [['store/fetch.js', 'const before = postponed.get(item);', 'continue;']] },
  { name: 'release marks the file', check: 'ctime', isQuick: true,
    edits: [['reclaim/release.js', 'let bytes = 0;',
      "let bytes = 0; await file.setXattr('scoutfs.hide.arc.released', Buffer.alloc(0));"]] },

  { name: 'release trusts the ledger', check: 'release', faults: ['objects', 'wipe'],
    edits: [['reclaim/release_evidence.js', 'probeCopy(this.ctx, segment.container, copy)', "'good'"]] },
  { name: 'release needs no reachable copy', check: 'release', faults: ['wipe'],
    edits: [['reclaim/release_evidence.js', "found.includes('good')", 'true']] },
  { name: "one target's catalogue is enough to release", check: 'recovery', faults: [],
    edits: [['reclaim/release_evidence.js', 'lagging.length === 0',
      'lagging.length < view.placement.copies.length']] },
  { name: 'a corrupt part stays on its target', check: 'recovery', faults: [],
    edits: [['catalogue/writer.js', 'if (result.corrupt)', 'if (false)']] },
  { name: 'a target gets parts after a gap', check: 'recovery', faults: [],
    edits: [['catalogue/catalogue.js', 'isOnTarget(part, entry, name)', 'true']] },
  { name: 'deletion does not ask the catalogue', check: 'retention', faults: ['xattrs'],
    edits: [['catalogue/needs.js', 'list.push({ ino: BigInt(ino), names, segment, line });', '']] },
  { name: 'pruning drops the last archived version', check: 'recovery', faults: [],
    edits: [['catalogue/needs.js', 'this.needs.parts.add(earlier.part.number);', '']] },
  { name: 'keep trusts the wall clock', check: 'retention', faults: ['clock'],
    edits: [['catalogue/state.js', 'now.elapsedMs - (entry.elapsedMs ?? 0) >= ageMs', 'true']] },
  { name: 'corruption replaces the good copy', check: 'rot', faults: ['rot'], isQuick: true,
    edits: [['stage/conflict.js', 'kept.includes(name)', 'true']] },
  { name: 'online data is never compared', check: 'rot', faults: ['rot'],
    edits: [['stage/conflict.js', 'await differsFrom(ctx, file, record, pace)', 'false']] },
  { name: 'lost records stay lost', check: 'read', faults: ['xattrs'],
    edits: [['store/mender.js', 'file.isLine(inode)', 'false']] },
  { name: 'lost ledgers stay lost', check: 'read', faults: ['ledgers'],
    edits: [['store/mender.js', 'found.get(id)?.inode', 'undefined']] },
  { name: 'lost state files stay lost', check: 'progress', faults: ['state'],
    edits: [['state/state.js', 'values.includes(null)', 'true']] },
  { name: 'rebuild does not look for earlier versions', check: 'recovery', faults: [],
    isQuick: true,
    edits: [['restore/versions.js', 'part.number <= each.lastNumber', 'false']] },
  { name: 'rebuild presents older data as current', check: 'report', faults: [],
    edits: [['restore/report.js', 'this.olderCount++ < PROBLEMS_MAX', 'false'],
      ['restore/versions.js', 'version, mtime, holes };',
        'version, mtime: newest.mtime, holes };']] },
  { name: 'rebuild is silent about files without data', check: 'report', faults: [], isQuick: true,
    edits: [['restore/versions.js', "this.mode === 'rebuild' && reach !== 'reachable'", 'false']] },
  { name: 'rebuild names every file and creates none', check: 'recovery', faults: [], isQuick: true,
    edits: [['restore/versions.js', "reach === 'unknown')", 'true)']] },
  { name: 'adopt is silent about files without data', check: 'report', faults: ['adopt'],
    edits: [['commands/adopt.js', 'await o.onLoss(ino, reason);', '']] },
  { name: 'forget drops the last copy', check: 'read', faults: ['forget'],
    edits: [['commands/setup.js', 'files.add(member.ino);', '']] },
  { name: 'a target gets whole containers', check: 'placement', faults: ['policy'],
    edits: [['keeper/allotment.js', 'allowed.length === members.files.length', 'true']] },
  { name: 'renamed directories wait for the rescan', check: 'placement', faults: [],
    edits: [['agent/moves_pass.js', 'await this.judgeFiles(ino);', '']] },

  { name: "catalogue writers void each other's parts", check: 'progress', needsDelays: true,
    edits: [['catalogue/catalogue.js', 'this.d.queue?.run(work) ?? work()', 'work()']] },
  { name: 'a tape gets 10 s for a catalogue part', check: 'progress', needsDelays: true,
    isQuick: true,
    edits: [['pool/target_pool.js', "kind !== 'put' && kind !== 'get'", 'true']] },

  { name: 'the catalogue is not encrypted', check: 'encoding', isQuick: true,
    edits: [['codec/sealed_catalogue.js', 'key.startsWith(PART_PREFIX)', 'false']] },
  { name: 'only the first recipient can decrypt containers', check: 'encoding',
    edits: [['codec/container_codec.js', 'newFileKey(recipients,',
      'newFileKey(recipients.slice(0, 1),']] },
];
