/**
 * The control file `debug/growth`: the outcome of this mount's last request to grow the volume.
 * The ioctl returns only an errno, so `resize-devices` reads the hosts' names here.
 *
 *   meta <blocks> data <blocks> <grown|refused> [<warning or reason>]
 */
export const GROWTH_FILE = 'debug/growth';

export interface GrowthOutcome {
  /** As requested. */
  metaBlocks: number;
  dataBlocks: number;
  isRefused: boolean;
  /** Empty if every mount has confirmed the sizes. */
  text: string;
}

export function growthLine({ metaBlocks, dataBlocks, isRefused, text }: GrowthOutcome): string {
  const line = `meta ${metaBlocks} data ${dataBlocks} ${isRefused ? 'refused' : 'grown'} ${text}`;
  return `${line.trimEnd()}\n`;
}

export function parseGrowthLine(line: string): GrowthOutcome | null {
  const m = /^meta (\d+) data (\d+) (grown|refused) ?(.*)\n$/.exec(line);
  return m === null ? null : {
    metaBlocks: Number(m[1]), dataBlocks: Number(m[2]), isRefused: m[3] === 'refused',
    text: m[4] ?? '',
  };
}
