/**
 * `scoutfs stat` and `scoutfs statfs`: attributes of a file or mount beyond those of stat(2) and
 * statfs(2). They print one field per line, or the value of a single field.
 *
 * As upstream does, a failed ioctl is reported but the exit status is 0: scripts rely on there
 * being no further line. Spec: cli.md 1.4.
 */
import type { FileStat } from '../../api/file.js';
import { timeText } from '../../api/file.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { hex16 } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from '../command.js';
import { PATH_OPTION, withFile, withFilesystem } from '../mounted.js';

const NAME_WIDTH = 17;
const FIELD_OPTION: OptionSpec = {
  short: 's', long: 'single-field', value: 'NAME', description: 'Print only the value of a field',
};

/** Printed field names and their accessors. */
type Fields<S> = readonly (readonly [name: string, text: (s: S) => string])[];

/** Prints the result of `query`. */
async function show<S>(args: Args, io: CommandIo, fields: Fields<S>, query: () => Promise<S>):
Promise<number> {
  const single = args.value('single-field');
  const wanted = fields.filter(([name]) => single === undefined || single === name);
  if (wanted.length === 0) throw errnoError('EINVAL', `unknown field: '${single ?? ''}'`);
  let s: S;
  try {
    s = await query();
  } catch (e) {
    const { code, errno } = asScoutfsError(e);
    const message = strerrorNr(errno);
    io.err(`ioctl failed: ${message}`);
    io.result({ error: { code, errno, message } });
    return 0;
  }
  for (const [name, text] of wanted) {
    io.out(single === undefined ? `${name.padEnd(NAME_WIDTH)} ${text(s)}` : text(s));
  }
  io.result(Object.fromEntries(wanted.map(([name, text]) => [name, text(s)])));
  return 0;
}

export const statCommand: CommandSpec = {
  name: 'stat',
  group: 'Additional Information',
  args: ['FILE'],
  description: 'Show the scoutfs-specific attributes of a file',
  options: [FIELD_OPTION],
  json: true,
  run: (args, io) => withFile(args.positional(0), 'r', (file) => show<FileStat>(args, io, [
    ['meta_seq', (s) => String(s.metaSeq)],
    ['data_seq', (s) => String(s.dataSeq)],
    ['data_version', (s) => String(s.dataVersion)],
    ['online_blocks', (s) => String(s.onlineBlocks)],
    ['offline_blocks', (s) => String(s.offlineBlocks)],
    ['crtime', (s) => timeText(s.crtime)],
  ], () => file.stat())),
};

export const statfsCommand: CommandSpec = {
  name: 'statfs',
  group: 'Additional Information',
  args: [],
  description: 'Show the identity and the totals of a mounted filesystem',
  options: [PATH_OPTION, FIELD_OPTION],
  json: true,
  run: (args, io) => withFilesystem(args, (fs) => show(args, io, [
    ['fsid', (s) => hex16(s.fsid)],
    ['rid', (s) => hex16(s.rid)],
    ['committed_seq', (s) => String(s.committedSeq)],
    ['total_meta_blocks', (s) => String(s.totalMetaBlocks)],
    ['total_data_blocks', (s) => String(s.totalDataBlocks)],
  ], () => fs.stat())),
};
