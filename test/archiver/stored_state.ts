/** The declared families of xattrs, and a stored value for those that a scene does not write. */
import type { Family } from '../../host/archiver/state/family.js';
import { FAMILIES } from '../../host/archiver/state/reference.js';

export const HIDDEN = 'scoutfs.hide.';
export const DECLARED = Object.entries(FAMILIES)
  .flatMap(([place, families]) => families.map((family) => ({ place, family })));

const NUMBERS = ['VERSION', 'GENERATION', 'INODE', 'PAGE', 'NUMBER', 'CONTAINER', 'OFFSET'];

function regExpOf({ pattern }: Family): RegExp {
  const source = pattern.replaceAll('.', '\\.').replace(/\[(.*)\]/, '($1)?')
    .replace(/[A-Z]+/g, (word) => (NUMBERS.includes(word) ? '\\d+' : '.+'));
  return new RegExp(`^${HIDDEN}${source}$`);
}

const MATCHERS = DECLARED.map(({ family }) => ({ family, regExp: regExpOf(family) }));

/** @param name the full name of an xattr */
export function familiesOf(name: string): Family[] {
  return MATCHERS.filter(({ regExp }) => regExp.test(name)).map(({ family }) => family);
}

const SHA = 'a'.repeat(64);
const FOUND = { partial: false, stranded: false };
const COUNTS = [{ target: 'far', containers: 3, encoding: { size: 9, sha256: SHA, stride: 1,
  frames: '', age: { header: 'aGk=', recipients: ['age1x'] } } }];

/** Each shape that releases 0.2.0 to 0.5.0 have written for the keys of `State`, oldest first. */
export const RELEASED: readonly (readonly [name: string, value: object])[] = [
  ['arc.id', { id: 'ab', created: 1 }],
  ['arc.policy', { text: '' }],
  ['arc.policy', { text: '', hold: { keepMs: null, since: 1, elapsedMs: 0 }, revision: 2 }],
  ['arc.first_seq', { seq: '4294967296' }],
  ['arc.sources', { files: [['0123456789ab', '89abcdef']] }],
  ['arc.changing.0123456789abcdef', { serial: 3 }],
  ['arc.directories', { markers: [['/backup/near', 1]] }],
  ['arc.init', { id: 'ab' }],
  ['arc.cursor.copy', { epoch: '', shares: [['1', '18446744073709551615']] }],
  ['arc.rescan', { policy: 'p', started: 1, endSeq: '2' }],
  ['arc.rescan', { policy: 'p', placement: 'q', started: 1, endSeq: '2', periodic: true }],
  ['arc.gaps', { end: ['3', '4'], gaps: [[['1', '2'], ['3', '4'], 5]] }],
  ['arc.unreleasable', { inos: ['7'] }],
  ['arc.clock', { pairs: [[1, '2']] }],
  ['arc.reads', { r0000000000000001: 7 }],
  ['arc.once', { id: 'a.b', host: 'h', pid: 1, started: 1, at: 2, beat: 0, problems: [] }],
  ['arc.swept', { at: 1, policy: 'p' }],
  ['arc.dormant.3', { terms: 't', seq: '2', at: 1, digests: { 7: 'abc' }, active: '' }],
  ['arc.ledgers', { at: 1, host: 'h', pid: 1, dirs: [3] }],
  ['arc.audit', { at: 1, policy: 'p', unknown: { near: 0 } }],
  ['arc.audit', { at: 1, policy: 'p', placement: 'q', unknown: {} }],
  ['arc.audit.near', {}],
  ['arc.auditing', { placement: 'q', at: 1, next: 200, unknown: { near: 1 }, digests: { near: 5 },
    keys: COUNTS, found: FOUND }],
  ['arc.verifying', { placement: 'q', at: 1, next: 9, findings: { unknown: {}, found: FOUND } }],
  ['arc.history', { rules: 'r' }],
  ['arc.searched', { near: 2 ** 47 }],
  ['arc.keys', { policy: 'p', at: 1, counts: COUNTS }],
  ['arc.index', { at: 1, policy: 'p' }],
  ['arc.index', { at: 1, policy: 'p', placement: 'q' }],
  ['arc.index.paused', { since: { near: 1 }, policy: 'p' }],
  ['arc.verified', { policy: 'p', at: [0, 1] }],
  ['arc.verified', { policy: 'p', intervals: 'near 1', at: [0, 1] }],
  ['arc.verified.far', { verifyMs: 1, at: 0, agent: 'a.b', medium: 'T1' }],
  ['arc.verified.far', { verifyMs: 1, at: 1.5 }],
  ['arc.moved', { targets: [['near', 1]] }],
  ['arc.moved.near', { at: 1, isCorrupt: false }],
  ['arc.online.0', { started: 1, ino: null }],
  ['arc.online.0', { started: 1, ino: 1024 }],
  ['arc.locks.near', { terms: 't', at: 1, after: '', failed: ['c/1.a.tar'], skipped: 0 }],
  ['arc.locks.near', { terms: 't', at: 1, after: null, failed: [], skipped: 0, confirmed: 2 }],
  ['arc.usage.1000', { files: 1, bytes: 2, requests: 3, serial: 'ab' }],
  ['arc.cancelled', { id: 'ab' }],
  ['arc.forgotten.far', {}],
  ['arc.kit', { at: 1, host: 'h', policy: 'p', files: 'f', keys: ['age1x'] }],
  ['arc.fence.10.0.0.1', { hosts: [1], off: [], digest: SHA }],
];

const LEASE = { at: 1, validMs: 30_000 };
const FORK = { coveredSeq: '1', coveredMs: 1, lastSharedSeq: '1', isLoaded: false };

/** Leftovers of the other families. `KEY` stands for an object of the ledger that gets the value. */
export const LEFTOVERS: readonly (readonly [name: string, value: object])[] = [
  ['srch.arc.failed', { step: 'copy', reason: 'r', at: 1, version: '1' }],
  ['srch.arc.conflict', { since: 1, kept: [] }],
  ['arc.no_room', {}],
  ['arc.unread', { uid: 0, since: 1, seq: '1' }],
  ['srch.arc.pin.0', { since: 1, until: 2, bytes: 4096 }],
  ['arc.pin_revoked', {}],
  ['srch.arc.unverified', { version: '1' }],
  ['srch.arc.busy', {}],
  ['srch.arc.queued', { since: 1 }],
  ['srch.arc.request.0', { since: 1 }],
  ['arc.no_targets', {}],
  ['arc.more.near', { since: 1 }],
  ['arc.bad.near:KEY', { since: 1, reason: 'missing' }],
  ['arc.old.near:KEY', { since: 1 }],
  ['arc.locked.near:KEY', { since: 1, until: 2 }],
  ['arc.died', { dead: 1, seq: '1' }],
  ['arc.expired', { dead: 1 }],
  ['arc.purged.1.1536', { members: [1536] }],
  ['srch.arc.nodata', {}],
  ['arc.into.1', { since: 1 }],
  ['arc.unneeded', { since: 1, elapsed: 0, dead: 1 }],
  ['arc.pieces.512', { bytes: 4096, hashes: '', check: SHA }],
  ['srch.arc.thaw', { since: 1, target: 'far', size: 1 }],
  ['srch.arc.repair', { since: 1 }],
  ['arc.recovering', {}],
  ['arc.residue.0', { headId: 'x' }],
  ['arc.takeover', { epoch: 1, seenEpoch: 0, seenSerial: 0 }],
  ['arc.applied', { tips: [], firstSeq: '1', lastSeq: '1' }],
  ['arc.recovery', { step: 'done', seq: '1', checkSeq: '0', continued: [] }],
  ['arc.adopted', { part: 'x', ...FORK }],
  ['arc.usage_lock.0', { holder: 'dead' }],
  ['arc.offer.a.b.1', { policy: 'p', targets: ['near'], kind: 'pack' }],
  ['arc.claim.a.b.1.c.d', {}],
  ['arc.result.a.b.1', { container: '1' }],
  ['arc.fetch.1', { by: 'dead', at: 1 }],
  ['arc.caller.a', LEASE],
  ['arc.call.a.1.c.d.0', { kind: 'catalogue' }],
  ['arc.reply.a.1.c.d.0', { error: 'e' }],
  ['arc.demand.a', { ...LEASE, seq: '1', inos: [], stageBytes: 0 }],
  ['arc.filler.1.ab', {}],
  ['arc.full.near', {}],
  ['arc.dir.1.7.0', {}],
  ['arc.dir.1.index', { generation: 7, revision: 1, ends: [] }],
  ['arc.dir.1.7.lock', {}],
  ['arc.dir.1.linked', { dirs: [1] }],
  ['arc.changed.1024', { 0: [1, '', 0, null] }],
];
