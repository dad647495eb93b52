/**
 * Runs `scoutfs` with a module that changes its behaviour. The bundles do not allow that.
 */
const pathOf = (path: string): string => new URL(path, import.meta.url).pathname;

/** The start of a command line. @param name of a module in test/mounted/offline */
export const scoutfsWith = (name: string): string =>
  `node --import ${pathOf(`../mounted/offline/${name}.js`)} ${pathOf('../../host/cli/scoutfs.js')}`;
