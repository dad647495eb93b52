/**
 * `scoutfs report`: writes a support bundle (admin/report.ts) that only its owner can read.
 */
import * as fs from 'node:fs';
import { bundleTexts, packBundle } from '../../admin/report.js';
import { WARNING } from '../../disk/advice.js';
import { timeText } from '../../env/clock.js';
import { removeFile } from '../../env/os/whole_file.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { gather } from '../../admin/doctor/facts.js';

/** Called first, so that a permission error is reported before the slow part. */
function create(path: string): number {
  try {
    return fs.openSync(path, 'wx', 0o600);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `${path}: ${strerror(errno)}`);
  }
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const path = args.positional(0);
  const fd = create(path);
  try {
    const facts = await gather(io.env, {});
    const isOpen = args.flag('names');
    const texts = await bundleTexts(facts, isOpen);
    const time = timeText(io.env.clock.now()).replace(/[-:]/g, '').replace(' ', '-');
    fs.writeFileSync(fd, packBundle(`scoutfs-report-${time}`, texts));
    if (!facts.isRoot) io.err(`${WARNING}not root: some devices, logs and mounts are omitted`);
    const nr = texts.size;
    io.out(`created ${path}: ${nr} files${isOpen ? '' : '; paths and process names are redacted'}`);
    io.result({ path, files: nr });
    return 0;
  } catch (e) {
    removeFile(path);
    throw e;
  } finally {
    fs.closeSync(fd);
  }
}

export const reportCommand: CommandSpec = {
  name: 'report',
  group: 'Monitoring',
  args: ['FILE'],
  description: 'Create a .tar.gz support bundle with the state, logs and versions of this ' +
    'host\'s mounts; it contains no file data',
  options: [
    { long: 'names', description: 'Do not redact paths and process names, which may be sensitive' },
  ],
  json: true,
  usageStatus: 2,
  run,
};
