/**
 * `scoutfs archive forget TARGET`: removes the copies of a target from the volume's records, for a
 * target that is lost or retired. It deletes nothing on the target.
 */
import { forgetTarget } from '../../archiver.js';
import { counted } from '../../util/text.js';
import { archiveCommand, withArchive } from './session.js';

export const forgetCommand = archiveCommand({
  name: 'forget',
  args: ['TARGET'],
  description: 'Forget the copies on a target that no rule uses, unless it has a last copy',
  options: [{ long: 'confirm',
    description: 'Give up the history that only this target has, and trust unread copies' }],
  run: (args, io) => withArchive(args, io, async (ctx) => {
    const target = args.positional(0);
    const copies = await forgetTarget(ctx, target, { confirm: args.flag('confirm') });
    io.out(`Forgot ${counted(copies, 'copy', 'copies')} on ${target}; no object was deleted.`);
    if (ctx.targets.find(target) !== undefined) {
      io.out('It receives the catalogue until you remove it from the policy.');
    }
    io.result({ target, copies });
    return 0;
  }),
});
