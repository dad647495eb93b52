/**
 * Reads and writes the lines of fstab(5).
 */
import { unescapePath } from '../env/os/mount_table.js';
import { splitElement, splitOptions } from './options.js';

export const FSTAB = '/etc/fstab';

export interface FstabEntry {
  source: string;
  dir: string;
  isScoutfs: boolean;
  options: readonly string[];
}

export function parseFstab(text: string): FstabEntry[] {
  return text.split('\n').flatMap((line) => {
    const [source = '', dir = '', type = '', options = ''] =
      line.trim().split(/[ \t]+/).map(unescapePath);
    return source.startsWith('#') || dir === '' ? [] : [{ source,
      dir: dir.replace(/(?<=.)\/+$/, ''), isScoutfs: /^(fuse(blk)?\.)?scoutfs$/.test(type),
      options: splitOptions(options) }];
  });
}

/** A source such as `UUID=...`, and the link that udev creates for it. Null for other sources. */
export function tagOf(source: string): { name: string; value: string; link: string } | null {
  const [, name, , value = ''] =
    /^((?:PART)?(?:UUID|LABEL)|ID)=(["']?)(.+)\2$/s.exec(source) ?? [];
  if (name === undefined) return null;
  const encoded = value.replace(/[^\w#+.:=@\P{ASCII}-]/gu,
    (char) => `\\x${char.charCodeAt(0).toString(16).padStart(2, '0')}`);
  return { name, value, link: `/dev/disk/by-${name.toLowerCase()}/${encoded}` };
}

/** The value that takes effect for a mount option. */
export function optionOf(entry: Pick<FstabEntry, 'options'> | undefined, name: string):
string | null {
  return entry?.options.map(splitElement).findLast((o) => o.name === name)?.value ?? null;
}

/** Empty for another file system. */
export function metaDeviceOf(entry: FstabEntry): string {
  return optionOf(entry, 'metadev_path') ?? '';
}

function escapeField(field: string): string {
  return field.replace(/[ \t\n\\]/g,
    (char) => `\\${char.charCodeAt(0).toString(8).padStart(3, '0')}`);
}

export function fstabLine(source: string, dir: string, options: readonly string[]): string {
  return [source, dir, 'scoutfs', options.join(','), '0', '0'].map(escapeField).join(' ');
}

/** Replaces the source and the options of a line, and keeps the rest of it. */
export function changedLine(line: string, source: string, options: readonly string[]): string {
  return line.replace(/[^ \t]+((?:[ \t]+[^ \t]+){2}[ \t]+)[^ \t]+/,
    (_, between: string) => escapeField(source) + between + escapeField(options.join(',')));
}
