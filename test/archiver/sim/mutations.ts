/**
 * Known bugs that must be detected: at least one for each check, each class of fault, and each
 * route to a release or deletion. `manager.ts` and `mutate.ts` apply their edits.
 *
 * A change of the manager changes the course of a seed. `main.js --mutations --update` finds new
 * ones, and writes them here.
 */
import type { Fault } from './faults.js';
import type { Edit } from './manager.js';
import type { Check } from './site.js';

/** One that an oracle of the simulation detects. */
interface Simulated {
  name: string;
  /** The seed that last detected it. */
  seed: number;
  check: Check;
  /** The faults that expose it. By default each seed chooses its own. */
  faults?: Fault[];
  /** It is in the default test run, as are all of the checks `release` and `retention`. */
  isQuick?: true;
  /** Only targets with real delays expose it (`progress.ts`). */
  needsDelays?: boolean;
  edits: Edit[];
}

/** One that needs a rare situation, which a scripted test sets up. */
interface Scripted {
  name: string;
  /** A file below test/archiver, and part of the title of a case. */
  test: readonly [file: string, title: string];
  edits: Edit[];
}

export type Mutation = Simulated | Scripted;

/** The executor would refuse the wrong verdict, and no oracle would see it. */
const NO_ASSERTIONS: Edit = ['reclaim/execute.js', 'assertGrounds(verdict, ledger, facts);', ''];
/** It also protects most released files. */
const NO_VERSION_CHECK: Edit = ['commands/last_versions.js', 'check.example === null', 'true'];

export const MUTATIONS: readonly Mutation[] = [
  { name: 'release trusts the version', seed: 1,
    check: 'release', faults: ['rot'],
    edits: [['reclaim/release.js', '!await this.hash(unit)', 'false']] },
  { name: 'one copy is enough to release', seed: 1,
    check: 'release',
    edits: [['reclaim/release.js', 'missing.size === 0', 'true'],
      ['reclaim/release_evidence.js', 'missing.length > 0', 'false']] },
  { name: 'no read-back', seed: 1,
    check: 'release',
    edits: [['store/objects.js', 'side.needsReadBack(ctx, expected)', 'false']] },
  { name: 'small segments are staged unchecked', seed: 9,
    check: 'read',
    edits: [['store/fetch.js', 'sums[i] !== segment.sha256', 'false']] },
  { name: 'large segments are staged unchecked', seed: 20,
    check: 'read',
    edits: [['store/fetch.js', 'await hash.digest() !== segment.sha256', 'false']] },
  { name: 'removal ignores keep', seed: 5,
    check: 'retention',
    edits: [NO_ASSERTIONS, ['reclaim/judge.js',
      'seqOf(retired, f) <= f.expiredSeq && isOlder(retired.since, f.nowMs, keepMs)', 'true']] },
  { name: 'keys are used again', seed: 1,
    check: 'retention',
    edits: [['state/ledger.js', 'random.bytes(8)', '[0]']] },
  { name: 'unknown objects are deleted', seed: 1,
    check: 'retention',
    edits: [['store/verify.js', 'yield entry;', 'await target.io.delete(entry.key);']] },
  { name: 'release passes the catalogue', seed: 1,
    check: 'recovery', isQuick: true,
    edits: [['reclaim/release_evidence.js', 'lagging.length === 0', 'true'],
      ['agent/release_pass.js', 'at.seq > coverage.seq', 'false']] },
  { name: 'the ledger is not committed before the upload', seed: 1,
    check: 'progress', isQuick: true,
    edits: [['store/objects.js', '}\n    await ctx.volume.sync();', '}']] },
  { name: 'a late agent replaces a record', seed: 1,
    check: 'progress',
    edits: [['state/record.js', "encodeRecord(record), 'create')", 'encodeRecord(record))']] },
  { name: 'an outage fails readers', seed: 4,
    check: 'read',
    edits: [['store/fetch.js', 'const before = postponed.get(item);', 'continue;']] },
  { name: 'release marks the file', seed: 1,
    check: 'ctime', isQuick: true,
    edits: [['reclaim/release.js', 'let bytes = 0;',
      "let bytes = 0; await this.subject.file.setXattr('scoutfs.hide.arc.released', Buffer.alloc(0));"]] },

  { name: 'release trusts the ledger',
    test: ['evidence.slow', 'a copy that has vanished'],
    edits: [['reclaim/release_evidence.js', 'probeCopy(this.ctx, segment.container, copy)', "'good'"]] },
  { name: 'release needs no reachable copy',
    test: ['evidence.slow', 'during an outage'],
    edits: [['reclaim/release_evidence.js', "found.includes('good')", 'true']] },
  { name: "one target's catalogue is enough to release", seed: 1,
    check: 'recovery', faults: [], isQuick: true,
    edits: [['reclaim/release_evidence.js', 'lagging.length === 0',
      'lagging.length < view.placement.copies.length']] },
  { name: 'a corrupt part stays on its target',
    test: ['combined_faults.slow', 'with a flipped bit'],
    edits: [['catalogue/writer.js', 'if (result.corrupt)', 'if (false)']] },
  { name: 'a target gets parts after a gap',
    test: ['combined_faults.slow', 'has missed a part'],
    edits: [['catalogue/catalogue.js', 'isOnTarget(part, entry, name)', 'true']] },
  { name: 'deletion does not ask the catalogue', test: ['evidence.slow', 'replaced by rename'],
    edits: [['catalogue/needs.js', 'await this.needs.add(file, segment, line);', '']] },
  { name: 'pruning drops the last archived version',
    test: ['evidence.slow', 'replaced by rename'],
    edits: [['catalogue/needs.js', 'this.needs.parts.add(earlier.part.number);', '']] },
  { name: 'keep trusts the wall clock', test: ['evidence.slow', 'a clock that is off'],
    edits: [['catalogue/state.js', 'now.elapsedMs - (entry.elapsedMs ?? 0) >= ageMs', 'true']] },
  { name: 'corruption replaces the good copy', seed: 2,
    check: 'rot', faults: ['rot'], isQuick: true,
    edits: [['stage/conflict.js', 'kept.includes(name)', 'true']] },
  { name: 'online data is never compared', seed: 2,
    check: 'rot', faults: ['rot'],
    edits: [['stage/conflict.js', 'await differsFrom(ctx, file, record, pace)', 'false']] },
  { name: 'lost records stay lost', seed: 18,
    check: 'read', faults: ['xattrs'],
    edits: [['store/mender.js', 'file.isLine(inode)', 'false']] },
  { name: 'lost ledgers stay lost', seed: 2,
    check: 'read', faults: ['ledgers'],
    edits: [['store/mender.js', 'found.get(id)?.inode', 'undefined']] },
  { name: 'lost state files stay lost', seed: 1,
    check: 'progress', faults: ['state'],
    edits: [['state/state.js', 'values.includes(null)', 'true']] },
  { name: 'rebuild does not look for earlier versions', seed: 2,
    check: 'recovery', faults: [], isQuick: true,
    edits: [['restore/versions.js', 'part.number <= each.lastNumber', 'false']] },
  { name: 'rebuild presents older data as current', seed: 1,
    check: 'report', faults: [],
    edits: [['restore/report.js', 'this.olderCount++ < PROBLEMS_MAX', 'false'],
      ['restore/versions.js', 'version, mtime, holes };',
        'version, mtime: newest.mtime, holes };']] },
  { name: 'rebuild is silent about files without data', seed: 1,
    check: 'report', faults: [], isQuick: true,
    edits: [['restore/versions.js', "this.mode === 'rebuild' && reach !== 'reachable'", 'false']] },
  { name: 'rebuild names every file and creates none', seed: 1,
    check: 'recovery', faults: [], isQuick: true,
    edits: [['restore/versions.js', "reach === 'unknown')", 'true)']] },
  { name: 'adopt is silent about files without data', seed: 1,
    check: 'report', faults: ['adopt'],
    edits: [['recovery/adopt.js', 'await o.onLoss(ino, reason);', '']] },
  { name: 'forget drops the last copy', seed: 4,
    check: 'read', faults: ['forget'],
    edits: [['commands/last_copies.js', 'files.add(member.ino);', ''], NO_VERSION_CHECK] },
  { name: 'forget drops the last copy of an earlier version',
    test: ['needed.slow', 'leaves its history behind'],
    edits: [NO_VERSION_CHECK] },
  { name: 'copies are not journalled', seed: 1,
    check: 'recovery', faults: [],
    edits: [['copy/copy.js', 'await lines.store(all);', '']] },
  { name: 'a target gets whole containers', seed: 17,
    check: 'placement', faults: ['policy'],
    edits: [['keeper/allotment.js', 'allowed.length === members.files.length', 'true']] },
  { name: 'renamed directories wait for the rescan', seed: 1,
    check: 'placement', faults: [],
    edits: [['agent/moves_pass.js', 'await this.judgeFiles(ino);', '']] },

  { name: "catalogue writers void each other's parts", seed: 1,
    check: 'progress', needsDelays: true,
    edits: [['catalogue/catalogue.js', 'this.d.queue?.run(work) ?? work()', 'work()']] },
  { name: 'a tape gets 10 s for a catalogue part', seed: 3,
    check: 'progress', needsDelays: true, isQuick: true,
    edits: [['pool/target_pool.js', "kind !== 'put' && kind !== 'get'", 'true']] },

  { name: 'the catalogue is not encrypted', seed: 2,
    check: 'encoding', isQuick: true,
    edits: [['codec/sealed_catalogue.js', 'key.startsWith(PART_PREFIX)', 'false']] },
  { name: 'only the first recipient can decrypt containers', seed: 2,
    check: 'encoding',
    edits: [['codec/container_codec.js', 'newFileKey(recipients,',
      'newFileKey(recipients.slice(0, 1),']] },

  { name: 'helping: an ended claim counts as a copy', test: ['helping.slow', 'packed files fails'],
    edits: [['copy/job_queue.js', 'return job.review(result);', 'return true;']] },
  { name: 'helping: a claim outlives its heartbeat', test: ['helping.slow', 'one file is killed'],
    edits: [['agent/job_board.js', '!roster.dead.has(agent)', 'true']] },
  { name: 'helping: a hung agent keeps its claim', test: ['helping.slow', 'one file hangs'],
    edits: [['agent/helping.js', 'this.dropStalled();', '']] },
  { name: 'helping: claims are not exclusive', test: ['helping.slow', 'runs once'],
    edits: [['agent/helping.js', '!await agentsFile.removeXattr(offer.name)',
      'await agentsFile.removeXattr(offer.name), false']] },
  { name: 'helping: changed files are copied before they rest',
    test: ['helping.slow', 'packed files does not outlast a write'],
    edits: [['copy/copy_jobs.js', 'plan.dataSeq <= lastSeq', 'true']] },
  { name: 'helping: an offer overrides the rule',
    test: ['helping.slow', 'one file does not outlast a new rule'],
    edits: [['copy/copy_jobs.js', 'isSameSet(plan.copies, targets)', 'true']] },
  { name: 'helping: a file is released although it was used', test: ['helping.slow', 'used meanwhile'],
    edits: [['agent/release_jobs.js', 'await this.stillDue(files)', 'files']] },
  { name: 'helping: a host without the drive claims jobs', test: ['helping.slow', 'does not claim'],
    edits: [['agent/helping.js', '!targets.every(isUsable)', 'false']] },
  { name: 'helping: any outage leads to standby', test: ['helping.slow', 'moves no work'],
    edits: [['agent/reach.js', 'unreached: own } = this;',
      'unreached: own } = this; if (own.length > 0) return true;']] },
  { name: 'helping: a release is taken back although it advances', test: ['helping.slow', 'long release'],
    edits: [['agent/release_jobs.js', 'onlineBytes >= before', 'true']] },

  { name: 'a dead container is not searched again', test: ['sweep', 'only the volume has'],
    edits: [NO_ASSERTIONS, ['reclaim/judge.js', 'let needed = isNeeded(f.members);',
      'let needed = false;']] },
  { name: 'no commit before a deletion', test: ['sweep', 'a commit follows'],
    edits: [['reclaim/facts.js', 'await volume.sync();', ';']] },
  { name: 'a commit serves the searches that follow it', test: ['sweep', 'a commit follows'],
    edits: [['reclaim/facts.js', 'this.clearance = null;', '']] },
  { name: 'the search does not wait for commits', test: ['sweep', 'only the volume has'],
    edits: [['reclaim/facts.js', 'await (this.settled ??= ctx.state.settle(ctx.clock));', '']] },
  { name: 'a search never gets too old', test: ['sweep', 'on a slow target'],
    edits: [['reclaim/sweep.js', 'EVIDENCE_POLLS = 30', 'EVIDENCE_POLLS = Infinity']] },
  { name: 'a look at the targets never gets too old', test: ['sweep', 'falls behind'],
    edits: [['reclaim/facts.js', 'CLEARANCE_POLLS = 5', 'CLEARANCE_POLLS = Infinity']] },
  { name: "deletion ignores the target's own catalogue", test: ['sweep', 'catalogue is behind'],
    edits: [['reclaim/judge.js', 'seen.coveredSeq < seq', 'false']] },
  { name: 'a replaced copy goes without its replacement',
    test: ['sweep', 'replacement is missing'],
    edits: [['reclaim/judge.js', 'shown.copies.some((other) => holds(other, segment))', 'true']] },
  { name: 'a merged container goes without its successor',
    test: ['merge.slow', 'a corrupt merged container'],
    edits: [['reclaim/successors.js', 'new Set(old.into)', 'new Set()']] },
  { name: 'a full target deletes what its catalogue needs',
    test: ['full_target.slow', 'keeps the last version'],
    edits: [['reclaim/full_target.js', '!await isDeleted(this.ctx.volume, need)', 'false']] },
  { name: 'a full target ignores keep', test: ['full_target.slow', 'and a file is deleted'],
    edits: [NO_ASSERTIONS, ['reclaim/judge.js',
      '!isOlder(since.since, f.nowMs, keepMs) || f.elapsedMs - since.elapsed < keepMs', 'false']] },
  { name: 'resolve releases for a copy that it has not read', test: ['sweep', 'resolve keeps'],
    edits: [['reclaim/release.js', 'await readArchived(ctx, stager, record, () => undefined);',
      '']] },
  { name: 'data becomes a hole with the preallocated blocks', test: ['prealloc', 'two places'],
    edits: [['reclaim/prealloc.js', 'uncovered(segments, end)', 'uncovered([], end)']] },
  { name: 'a confirmed upload is discarded', test: ['agent.slow', 'copied once it has rested'],
    edits: [['store/objects.js', 'copy = expected;', '']] },
];
