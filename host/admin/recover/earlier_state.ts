/**
 * Catalogues a volume that `--at` or `--keep-state` has left at an earlier state. Until then the
 * abandoned state is the archive's newest, and another recovery returns it without a question.
 *
 * Invariant: this follows every roll-forward, because one after the first part deletes nothing.
 */
import { isFatal, openTipsOf, publishCatalogue, readTenure } from '../../archiver.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Site } from '../operations/site.js';
import { withContextAt } from '../operations/verify.js';
import type { Journal } from './journal.js';

export async function catalogueEarlierState(site: Site,
  { at, answers }: Pick<Journal, 'at' | 'answers'>): Promise<void> {
  if (at === null && answers.rollback !== 'keep-state') return;

  await withContextAt(site, async (ctx) => {
    if (openTipsOf(await readTenure(ctx.volume)).length === 0) return;

    await publishCatalogue(ctx).catch((e: unknown) => {
      if (isFatal(e)) throw e;
      site.report.add('detail', asScoutfsError(e).message);
      site.report.add('loss', 'the catalogue lacks this state until the agent writes it; before '
        + 'that, another recovery needs --at to leave out the later changes');
    });
  });
  site.report.sync();
}
