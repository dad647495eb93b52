/**
 * `scoutfs get-fiemap`: the extents of a file, on any file system that supports FIEMAP.
 *
 * Spec: cli.md 1.4.
 */
import type { FileExtent } from '../../api/extents.js';
import type { CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { printAll, explain, withFile } from '../mounted.js';

const flag = (isSet: boolean, letter: string): string => (isSet ? letter : '.');

export const getFiemapCommand: CommandSpec = {
  name: 'get-fiemap',
  group: 'Debugging commands',
  args: ['FILE'],
  description: 'List the extents of a file: O offline, U unwritten, L last',
  options: [
    { short: 'P', long: 'physical', description: 'Print only offsets on the data device' },
    { short: 'L', long: 'logical', description: 'Print only offsets in the file' },
    { short: 'b', long: 'byte', description: 'Use bytes, not blocks' },
  ],
  json: 'lines',
  run: async (args, io) => {
    const [physical, logical] = [args.flag('physical'), args.flag('logical')];
    if (physical && logical) throw new UsageError('--physical and --logical exclude each other');
    const path = args.positional(0);
    await withFile(path, 'r', (file) => explain(`fiemap ioctl failed on '${path}'`, async () => {
      const unit = args.flag('byte') ? 1n : (await file.inode()).blksize;
      const line = (e: FileExtent, nr: number): string => {
        const [at, on, length] = [e.offset / unit, e.physical / unit, e.length / unit];
        if (physical || logical) return String(physical ? on : at);
        return `${nr}: offset: ${at} ${on} length: ${length} flags: `
          + `${flag(e.unknown, 'O')}${flag(e.unwritten, 'U')}${flag(e.last, 'L')}`;
      };
      let found = 0;
      const counted = async function* (): AsyncGenerator<FileExtent> {
        for await (const e of file.extents()) {
          found += 1;
          yield e;
        }
      };
      await printAll(io, counted(), line, (e) => ({ ...e }));
      io.out(`extents: ${found}`);
    }));
    return 0;
  },
};
