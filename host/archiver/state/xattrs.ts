/**
 * The families of xattrs that are not used through `State` (`keys.ts`), by the inode that has them.
 * Their values are read in bulk, in pages or by the daemon, so each names the module that decodes
 * it. Run `npm run man` after a change.
 *
 * All state is in xattrs, because they change atomically and need no space on the data device.
 */
import { family, gone, restored, rewritten } from './family.js';

/** A user's file or directory. */
export const ON_FILE = {
  record: family('arc.VERSION[.GENERATION]', 'archiver/state/record.ts', {
    meaning: 'the **record**: `{"size","dataSeq","mtime","segments":[[offset, length, container, '
      + 'at, sha256], ...]}`; `mtime` is optional, in nanoseconds. After a merge, `was` has the '
      + 'earlier `[container, at]`',
    ifLost: restored('an offline file gets it back from the catalogue'),
  }),
  reference: family('srch.totl.arc.6386275.CONTAINER.0', 'archiver/state/record.ts', {
    meaning: "a **reference**: the number of the file's bytes in that container",
    ifLost: gone('the container stays as long as the catalogue shows a file that needs it'),
  }),
  failed: family('srch.arc.failed', 'archiver/store/inspect.ts', {
    meaning: "the step, reason and time of the last failure. Users can read it, so the target's "
      + "name, the host and the failure class replace a target's message",
    ifLost: gone('`status` omits the failure until it recurs'),
  }),
  conflict: family('srch.arc.conflict', 'archiver/state/record.ts', {
    meaning: '`{"since","kept"}`: the names of the records whose bytes the file no longer has, '
      + 'until `resolve`',
    ifLost: gone('the kept records are removed like other earlier ones'),
  }),
  noRoom: family('arc.no_room', 'archiver/state/stage_requests.ts', {
    meaning: 'an agent of an earlier release has failed the last stage request, because the file '
      + 'did not fit on the data device',
    ifLost: gone('the failure is reported without that cause'),
  }),
  unread: family('arc.unread', 'archiver/state/stage_requests.ts', {
    meaning: '`{"uid","since","seq"}`: the request that this user made at that time has staged the '
      + 'file, which is unused as long as its meta seq is `seq`',
    ifLost: gone('the file counts as used'),
  }),
  pin: family('srch.arc.pin.UID', 'archiver/state/file_pins.ts', {
    meaning: 'a pin of root or of the owner: `{"since","until","bytes"}`. `until` can be null, and '
      + "`bytes` is the file's usage when it was first pinned; the keeper lowers it when a file "
      + "that can lose root's pin shrinks. A pin that comes from the directory has "
      + '`"inherited":true`. A directory can have a pin of any user, with `next`, the readdir '
      + 'position from which entries have yet to inherit it',
    ifLost: gone('the file can be released'),
  }),
  pinRevoked: family('arc.pin_revoked', 'archiver/state/file_pins.ts', {
    meaning: 'a pin was removed, or not inherited, because it exceeded a limit',
    ifLost: gone('the user is not told'),
  }),
  unverified: family('srch.arc.unverified', 'archiver/state/unverified.ts', {
    meaning: '`adopt` could not verify the blocks of this data `version`, so it is not copied. '
      + 'In the quarantine, it also has the `former` owner, mode and ctime',
    ifLost: gone('the unverified data is copied'),
  }),
  busy: family('srch.arc.busy', 'archiver/state/busy.ts', {
    meaning: 'the file was leased when an agent came to it',
    ifLost: gone('the removal moves the file in the meta index, so agents come to it again'),
  }),
  queued: family('srch.arc.queued', 'archiver/state/stage_requests.ts', {
    meaning: 'a stage request is pending; with `"rule":true`, that of `release: never`',
    ifLost: gone('`status` does not count the request'),
  }),
  request: family('srch.arc.request.UID', 'archiver/state/stage_requests.ts', {
    meaning: "that user has requested the stage (`since`); valid only while the gateway's request "
      + 'flag is set',
    ifLost: gone("the request counts as root's"),
  }),
};

/**
 * What a recovery does with each family. It copies from the catalogue what users have asked for,
 * and derives from the archive what locates data. The others describe work on the lost volume.
 * The gateway's flags are no family, and return like any other xattr.
 */
export const IN_RECOVERY: Record<keyof typeof ON_FILE, 'copied' | 'derived' | 'dropped'> = {
  pin: 'copied', pinRevoked: 'copied', request: 'copied',
  record: 'derived', reference: 'derived', conflict: 'derived', queued: 'derived',
  failed: 'dropped', noRoom: 'dropped', unread: 'dropped', unverified: 'dropped', busy: 'dropped',
};

/** The root directory. */
export const ON_ROOT = {
  noTargets: family('arc.no_targets', 'cli/archive/release_guard.ts', {
    meaning: 'shows users that the policy has no targets. Its value is the inode number of '
      + '`.scoutfs-archive`',
    ifLost: gone('the low-level `release` refuses users a file without a copy'),
  }),
};

/** The ledger of a container. */
export const ON_LEDGER = {
  want: family('arc.want.TARGET', 'archiver/state/ledger.ts', {
    meaning: 'the target should have a copy; `since` if the container was not written for it',
    ifLost: gone('a lost copy on that target is not replaced until the rules are applied to the '
      + 'files again'),
  }),
  more: family('arc.more.TARGET', 'archiver/state/ledger.ts', {
    meaning: "the target's copies may lack a member that belongs there",
    ifLost: gone('the member is not added until the rules are applied to its file again'),
  }),
  put: family('arc.put.TARGET:KEY', 'archiver/state/ledger.ts', {
    meaning: 'an upload has started; optional `purge` if `archive purge` writes it',
    ifLost: gone('the object stays on the target as an unknown one'),
  }),
  copy: family('arc.copy.TARGET:KEY', 'archiver/state/ledger.ts', {
    meaning: 'a confirmed object: `size`, `sha256`, `gaps`, `cold`, `written`, `verified`, '
      + 'optionally the original number of `members` and `names`, a hash of their checksum lines, '
      + 'and `failing` since its last read has failed. With `assumed`, `rebuild` has taken '
      + '`sha256` from another copy; the first repair or verification that reads the object '
      + 'compares its members with their records, and corrects it',
    ifLost: gone('the object permits no release, and stays on the target as an unknown one'),
  }),
  bad: family('arc.bad.TARGET:KEY', 'archiver/state/ledger.ts', {
    meaning: 'the object is missing or corrupt: `since`, `reason`',
    ifLost: gone('the object counts as good until it is checked again'),
  }),
  old: family('arc.old.TARGET:KEY', 'archiver/state/ledger.ts', {
    meaning: 'the object was replaced or abandoned: `since`; optional `started` for an upload that '
      + '`archive purge` has cancelled',
    ifLost: gone('the object stays on the target'),
  }),
  locked: family('arc.locked.TARGET:KEY', 'archiver/state/ledger.ts', {
    meaning: "the object's deletion has waited `since` for an Object Lock that lasts `until`",
    ifLost: gone('the deletion is tried again'),
  }),
  done: family('arc.done', 'archiver/state/ledger.ts', {
    meaning: 'the writer has set all references',
    ifLost: rewritten('the sweep sets it again'),
  }),
  dead: family('arc.dead', 'archiver/state/ledger.ts', {
    meaning: 'no file has referred to the container `since` that time. The field `revived` means '
      + 'that restored files refer to it again, so it permits releases. `needed` means that a '
      + 'sweep has found a file again, and permits releases only of partly offline files',
    ifLost: rewritten('the sweep sets it again, and `keep` starts again'),
  }),
  died: family('arc.died', 'archiver/state/ledger.ts', {
    meaning: 'the `seq` at which the `keep` period starts, for the `arc.dead` mark with the time '
      + '`dead`',
    ifLost: gone('`keep` starts again'),
  }),
  expired: family('arc.expired', 'archiver/state/ledger.ts', {
    meaning: 'the deletion for that mark has begun',
    ifLost: gone('the sweep decides again'),
  }),
  purged: family('arc.purged.TIME.AT', 'archiver/state/purge_marks.ts', {
    meaning: 'a [purge mark](archive-purge.md#purge-marks): `members` has the offsets of up to '
      + '2,000 members that were purged at that time, in milliseconds. `AT` is the first of them',
    ifLost: gone('purged data that a target still has can be restored and copied to other targets, '
      + 'until the next purge'),
  }),
  noData: family('srch.arc.nodata', 'archiver/store/no_data.ts', {
    meaning: 'an offline file may have no good copy here; a hint for `status`',
    ifLost: gone('`status` can omit those files until the next rescan'),
  }),
  into: family('arc.into.ID', 'archiver/state/ledger.ts', {
    meaning: 'members were merged into that container. This one is deleted only after that one has '
      + 'been verified',
    ifLost: gone('the deletion does not wait for that verification'),
  }),
  unneeded: family('arc.unneeded', 'archiver/reclaim/facts.ts', {
    meaning: 'on a full target: since when neither references nor the catalogue have needed a dead '
      + 'container',
    ifLost: gone('`keep` starts again'),
  }),
  pieces: family('arc.pieces.AT', 'archiver/state/piece_hashes.ts', {
    meaning: 'optional, for a segment above 8 MiB at that offset (release 0.4.0 uses it only above '
      + '1 GiB): `bytes` is the size of a piece, and `hashes` the SHA-256 digests of up to 1,024 '
      + 'pieces, concatenated, in Base64. It is ignored unless `check` is the SHA-256 of the text '
      + '`SEGMENT-SHA256 SEGMENT-LENGTH BYTES HASHES`',
    ifLost: gone('the segment is staged as a whole'),
  }),
  resume: family('srch.arc.resume.HASH', 'archiver/copy/resume.ts', {
    meaning: 'the container has a segment of an unfinished copy: `offset`, `length`, `at`, '
      + '`sha256`',
    ifLost: gone('the segment is copied again'),
  }),
  thaw: family('srch.arc.thaw', 'archiver/keeper/thaw_window.ts', {
    meaning: "the container is in an agent's [thaw window](cold-storage.md#filling-a-target): "
      + '`since`, `target`, `size`',
    ifLost: gone('more data can be thawed than the window allows'),
  }),
  repair: family('srch.arc.repair', 'archiver/state/ledger.ts', {
    meaning: 'a wanted copy may be missing or bad',
    ifLost: gone('the sweep sets it again if a copy is lacking'),
  }),
};

/** Those of the file `state` that are used without `State`. */
export const ON_STATE = {
  tenure: family('arc.tenure', 'archiver/state/tenure.ts', {
    meaning: "the volume's side of its owner record, its timeline and origin, whether it is a "
      + 'drill, whether its agent starts before a takeover, and the seq and inode number by which '
      + 'a load is detected; also on `spare`',
    ifLost: gone('the copy on `spare` is used'),
  }),
  recovering: family('arc.recovering', 'archiver/state/tenure.ts', {
    meaning: 'the volume was loaded or repaired, and neither `takeover` nor an agent has run '
      + 'since; also on `spare`',
    ifLost: gone('the copy on `spare` is used'),
  }),
  takeover: family('arc.takeover', 'archiver/state/pending_recovery.ts', {
    meaning: 'no target has recorded the takeover yet; the newest owner record at its time; also '
      + 'on `spare`',
    ifLost: gone('the copy on `spare` is used'),
  }),
  applied: family('arc.applied', 'archiver/state/pending_recovery.ts', {
    meaning: 'the open tips that `recover` has applied, and that the agent closes when a target '
      + 'accepts writes; also on `spare`',
    ifLost: gone('the copy on `spare` is used'),
  }),
  recovery: family('arc.recovery', 'archiver/state/recovery.ts', {
    meaning: "the `step` that `adopt` has reached, and where the volume left the archive's "
      + 'history; also on `spare`. Agents only stage until the step is `done`',
    ifLost: gone('the copy on `spare` is used'),
  }),
  adopted: family('arc.adopted', 'archiver/state/recovery.ts', {
    meaning: 'written by 0.4.0 until a roll-forward; it becomes an open tip',
    ifLost: gone('the copy on `spare` is used, if there is one'),
  }),
  elapsed: family('arc.elapsed', 'archiver/state/elapsed.ts', {
    meaning: 'the uptime that counts towards `keep`, and the latest clock jump',
    ifLost: rewritten("the count continues from that of the catalogue's newest part"),
  }),
  usageLock: family('arc.usage_lock.UID', 'archiver/quota/user_usage.ts', {
    meaning: 'a lease: a process is changing `arc.usage.UID`',
    ifLost: gone('`arc.usage.UID` can be too low until the files are counted again'),
  }),
};

export const ON_AGENTS = {
  agent: family('arc.agent.ID', 'archiver/store/heartbeat.ts', {
    meaning: "an agent's heartbeat, `release`, counters and task times; the results of its write "
      + 'probes (`reached`, `unreached`), `standby`, the shares whose files it may be copying to '
      + 'tape (`copying`), the pending stage requests by user and time (`backlogs`), and the '
      + 'targets with `drives 0` (`driveless`)',
    ifLost: rewritten('the next heartbeat replaces it'),
  }),
  offer: family('arc.offer.ID.JOB', 'archiver/agent/helping.ts', {
    meaning: 'a job of agent `ID`: `policy`, `targets`, a `kind` (`pack`, `segment` or `release`) '
      + 'and its files. The agent that removes the xattr runs the job',
    ifLost: gone('the job runs on the agent that has offered it'),
  }),
  claim: family('arc.claim.ID.JOB.AGENT', 'archiver/agent/job_board.ts', {
    meaning: '`AGENT` is taking or running the job; valid as long as its heartbeat',
    ifLost: gone('the job can run twice'),
  }),
  result: family('arc.result.ID.JOB', 'archiver/agent/job_board.ts', {
    meaning: 'the `container` of a finished segment',
    ifLost: gone('the segment is copied again'),
  }),
  fetch: family('arc.fetch.CONTAINER[.OFFSET]', 'archiver/stage/claims.ts', {
    meaning: 'an advisory [claim on a read](archive-behaviour.md#readers-on-several-mounts): `by` '
      + 'a random ID, renewed `at` a time. On a sequential target it covers the container',
    ifLost: gone('the data can be fetched twice'),
  }),
  caller: family('arc.caller.CALLER', 'archiver/agent/call_server.ts', {
    meaning: 'the lease of a process that has [calls](archive-behaviour.md#hosts-without-a-drive); '
      + 'when it expires, any agent removes them',
    ifLost: gone('the process writes it again'),
  }),
  call: family('arc.call.CALLER.NR.AGENT.PAGE', 'archiver/state/calls.ts', {
    meaning: 'a call to `AGENT`, in pages of 65,535 bytes, of which page 0 is written last. Its '
      + '`kind` is `stage` (with `ranges` of files), `split` (hash the pieces of a `segment`), '
      + '`catalogue`, `copy` or `release` (with `inos`), or `queue` (for agents whose heartbeat '
      + 'has `hasQueue`; the reply has `processes` and `requests`)',
    ifLost: gone('the caller repeats the call'),
  }),
  reply: family('arc.reply.CALLER.NR.AGENT.PAGE', 'archiver/state/calls.ts', {
    meaning: "an `error`, or the distinct `results` and in `items` the index of each item's "
      + 'result; `copy` and `release` add `counters`',
    ifLost: gone('the call runs again'),
  }),
  promise: family('arc.promise.RID', 'observe/archive/space_protocol.ts', {
    meaning: 'a lease: an agent frees space on demand',
    ifLost: gone('writers do not wait for space until the next renewal'),
  }),
  demand: family('arc.demand.ID', 'observe/archive/space_protocol.ts', {
    meaning: 'a lease: writers or a stager wait for space',
    ifLost: gone('the next renewal replaces it'),
  }),
};

export const ON_CATALOGUE = {
  state: family('arc.state.REVISION', 'archiver/catalogue/state.ts', {
    meaning: "the newest part and the catalogue's cursors; the highest revision counts. Optional: "
      + '`sinceInit` (the cursor of the changes during the first scan), `tally` (lines and parts '
      + 'since the base), `deferred` (directories that are still to be listed), `quota` (the '
      + 'part that has the quota rules, and their digest)',
    ifLost: rewritten('a new base starts'),
  }),
  target: family('arc.target.NAME', 'archiver/catalogue/coverage.ts', {
    meaning: 'the newest part that the target was seen to have with its whole chain',
    ifLost: rewritten("the target's listing replaces it; releases wait while the target is down"),
  }),
  writer: family('arc.writer.NUMBER.RANDOM', 'archiver/catalogue/writer_queue.ts', {
    meaning: 'a process that writes a part or waits to, lowest first; advisory, and removed unless '
      + 'it changes within 15 s',
    ifLost: gone('two processes can write at once, and one repeats its part'),
  }),
  filler: family('arc.filler.NUMBER.RANDOM', 'archiver/catalogue/writer_queue.ts', {
    meaning: 'the same for a process that copies more than four parts to a lagging target',
    ifLost: gone('parts can be copied twice'),
  }),
  full: family('arc.full.NAME', 'archiver/catalogue/coverage.ts', {
    meaning: 'the target had no space for the last part',
    ifLost: gone('the next part that does not fit sets it again'),
  }),
};

export const ON_PARTS = {
  part: family('arc.part.NUMBER', 'archiver/catalogue/state.ts', {
    meaning: 'the id of each part that this volume wrote or adopted',
    ifLost: rewritten("`arc.head` shows that the parts are this volume's"),
  }),
};

export const ON_CHILDREN = {
  dir: family('arc.dir.INODE', 'archiver/catalogue/children.ts', {
    meaning: 'the inode numbers that the catalogue has in that directory',
    ifLost: rewritten('a restore can bring back deleted files until the next base'),
  }),
  page: family('arc.dir.INODE.GENERATION.PAGE', 'archiver/catalogue/children.ts', {
    meaning: 'the pages of a set that exceeds one xattr; empty pages at the end are room for '
      + 'growth',
    ifLost: gone('as for `arc.dir.INODE`'),
  }),
  index: family('arc.dir.INODE.index', 'archiver/catalogue/children.ts', {
    meaning: 'where each page ends and where the last listing ended, so that a new name changes '
      + 'only one page; ignored if it names another generation',
    ifLost: gone('the next change writes a new generation'),
  }),
  lock: family('arc.dir.INODE.GENERATION.lock', 'archiver/catalogue/children.ts', {
    meaning: 'an agent is changing pages in place, or was killed doing so; other agents write a '
      + 'new generation instead',
    ifLost: gone('two agents can change a page at once, with the result of a lost set'),
  }),
  linked: family('arc.dir.INODE.linked', 'archiver/catalogue/children.ts', {
    meaning: 'up to 64 directories that share hard links with it. A part with a removal describes '
      + 'them too',
    ifLost: gone('a part with a removal omits those directories'),
  }),
  since: family('arc.since', 'archiver/catalogue/children.ts', {
    meaning: 'the first part that those sets cover; a base before it is replaced',
    ifLost: rewritten('a new base starts'),
  }),
};

export const ON_JOURNAL = {
  copied: family('arc.copied.TIME.SINCE.ID.PAGES.PAGE', 'archiver/catalogue/journal.ts', {
    meaning: 'gzipped lines of copied files and their ancestors that no part has yet',
    ifLost: gone('the catalogue lacks the versions that were replaced or deleted before the next '
      + 'part'),
  }),
};

export const ON_CHANGES = {
  changed: family('arc.changed.INODE', 'archiver/state/first_changes.ts', {
    meaning: "for 256 inode numbers, each file's first change without a copy",
    ifLost: gone('the copy of a file that keeps changing is delayed'),
  }),
};

export const ON_PLACES = {
  at: family('arc.at.INODE', 'archiver/copy/places.ts', {
    meaning: "a directory's parent and entry position, which show a rename; only if a `match` "
      + 'pattern depends on directories',
    ifLost: rewritten('a rename of the directory is not noticed until the next rescan'),
  }),
};

export const ON_RESIDUE = {
  page: family('arc.residue.PAGE', 'archiver/recovery/offline/residue.ts', {
    meaning: 'until `recover` has verified a volume that it has written offline: the inodes of '
      + 'the catalogue that are left to the rebuild on the mount, and the counts of the others',
    ifLost: gone('without the file, the rebuild walks the whole catalogue'),
  }),
};

/** The directory `spare`. It also has copies of some xattrs of `state`. */
export const ON_SPARE = {
  head: family('arc.head', 'archiver/catalogue/state.ts', {
    meaning: 'the id of the newest part, in case `catalogue` and `parts` are lost',
    ifLost: rewritten('the next part replaces it'),
  }),
};
