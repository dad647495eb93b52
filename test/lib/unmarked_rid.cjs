/** Preloaded into a daemon that is not bundled. Its rid then lacks our mark (net/rid_mark.ts). */
const { registerHooks } = require('node:module');

const MARKED = 'return markRid(random)';

registerHooks({
  load(url, context, nextLoad) {
    const loaded = nextLoad(url, context);
    if (!url.endsWith('/host/super/volume.js')) return loaded;

    const source = String(loaded.source);
    if (!source.includes(MARKED)) throw new Error(`${url} lacks '${MARKED}'`);
    return { ...loaded, source: source.replace(MARKED, `${MARKED} ^ 1n`) };
  },
});
