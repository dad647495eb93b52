/**
 * `scoutfs archive adopt`: makes a volume that was loaded from an older dump the owner of its
 * archive again. The steps and their invariants are in `archiver/catalogue/adopt.ts`.
 */
import {
  importLedgers, importRecords, markMissingCopies, takeOver,
} from '../../archiver/catalogue/adopt.js';
import { Catalogue } from '../../archiver/catalogue/catalogue.js';
import { State } from '../../archiver/state.js';
import { errnoError } from '../../observe/errors.js';
import type { Args, CommandIo } from '../command.js';
import {
  GAPS_OPTION, catalogueJson, catalogueText, openRecovery, storedPolicy,
} from './recovery.js';
import { archiveCommand, counted, openVolume } from './session.js';

async function run(args: Args, io: CommandIo): Promise<number> {
  await using volume = await openVolume(args);
  await using state = await State.open(volume);
  await using recovery =
    await openRecovery(args, io, await storedPolicy(state), (await state.archiveId()).id);
  const { store, progress } = recovery;
  const deps = recovery.deps(volume);
  const catalogue = new Catalogue(deps);
  if ((await catalogue.status()).rebuilding) {
    throw errnoError('EBUSY', (await catalogue.ownership()).reason);
  }
  if (store.unreachable.length > 0 && !args.flag('allow-gaps')) {
    throw errnoError('EAGAIN', 'an unreachable target may have the newest catalogue parts: make it '
      + 'available, or continue without it with --allow-gaps');
  }
  if ((await catalogue.ownership()).owned) {
    io.out('This volume owns its archive; there is nothing to adopt.');
    io.result({ adopted: false });
    return 0;
  }
  await using snapshot = await recovery.load();
  const containers =
    await importLedgers(deps, snapshot, (done) => { progress.count('containers', done); });
  const records = await importRecords(deps, snapshot,
    (done) => { progress.update('comparing', done, snapshot.size, 'names'); });
  progress.print('checking the containers');
  const missing = await markMissingCopies(deps, store.reachable);
  const parts = await takeOver(deps, store);
  progress.stop();

  io.out(`Adopted the archive up to ${catalogueText(snapshot)}: `
    + `${counted(parts, 'newer part')}, ${counted(containers, 'newer container')}, `
    + `copies of ${counted(records, 'offline file')}.`);
  if (missing > 0) io.out(`Missing on the targets: ${counted(missing, 'container object')}.`);
  io.out("Files that are newer than this volume stay available for the time 'keep':\n"
    + `  scoutfs archive restore PATH --at @${Math.floor(snapshot.chain.head.timeMs / 1000)}`);
  io.result({ adopted: true, catalogue: catalogueJson(recovery, snapshot), parts, containers,
    records, missing_copies: missing });
  return recovery.hasGaps ? 1 : 0;
}

export const adoptCommand = archiveCommand({
  name: 'adopt',
  args: [],
  description: 'Take over the archive after an older metadata dump was loaded',
  options: [GAPS_OPTION],
  run,
});
