/**
 * Builds the .deb and the .rpm from one staged tree, with dpkg-deb and rpmbuild. Run after the build.
 *
 *   node scripts/package.js [--node PATH | --system-node] [--out DIR] [deb] [rpm]
 *
 * The packages contain the Node that --node names, or else the one that runs this script, and so
 * are for this machine's architecture. With --system-node they depend on the distribution's
 * `nodejs` instead (decision 36).
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { NODE_MIN } from './node_min.js';
import { buildDeb } from './package/deb.js';
import { ARCHITECTURES } from './package/metadata.js';
import { supportWarning } from './package/node_support.js';
import { buildRpm } from './package/rpm.js';
import { stage } from './package/stage.js';

const USAGE = 'usage: npm run package -- [--node PATH | --system-node] [--out DIR] [deb] [rpm]';
const FORMATS = { deb: { tool: 'dpkg-deb', build: buildDeb },
  rpm: { tool: 'rpmbuild', build: buildRpm } };

/** The included Node runs the build, because it has to compile its own code cache. */
function runWith(node, args) {
  const major = /^v(\d+)\./.exec(spawnSync(node, ['--version']).stdout ?? '')?.[1] ?? '0';
  if (Number(major) < NODE_MIN) {
    throw new Error(`--node ${node} is not the executable of Node ${NODE_MIN} or later`);
  }
  return spawnSync(node, [import.meta.filename, ...args], { stdio: 'inherit' }).status ?? 1;
}

/** @returns the exit status */
function main(work) {
  const { values, positionals } = parseArgs({ allowPositionals: true, options: {
    node: { type: 'string' },
    'system-node': { type: 'boolean' }, out: { type: 'string', default: 'dist/packages' } } });
  const formats = positionals.length === 0 ? Object.keys(FORMATS) : positionals;
  for (const format of formats) {
    if (!Object.hasOwn(FORMATS, format)) throw new Error(`unknown format '${format}'; ${USAGE}`);
    const { tool } = FORMATS[format];
    if (spawnSync(tool, ['--version']).error !== undefined) {
      throw new Error(`the .${format} needs ${tool}: install it, or name only the other format; ${
        USAGE}`);
    }
  }
  if (values.node !== undefined) {
    if (values['system-node']) throw new Error('--node and --system-node exclude each other');
    return runWith(values.node, [`--out=${values.out}`, ...formats]);
  }
  if (!(process.arch in ARCHITECTURES)) throw new Error(`${process.arch} is not supported`);
  const [root, out, hasNode] = [join(work, 'root'), resolve(values.out), !values['system-node']];
  const { node, configs } = stage(root, hasNode);
  fs.mkdirSync(out, { recursive: true });
  for (const format of formats) {
    console.log(FORMATS[format].build({ work, root, out, node, configs }));
  }
  const warning = hasNode ? supportWarning(process.versions.node) : null;
  if (warning !== null) console.error(`package: warning: ${warning}`);
  return 0;
}

process.chdir(resolve(import.meta.dirname, '..'));
process.umask(0o022);
const work = fs.mkdtempSync(join(tmpdir(), 'scoutfs-package-'));
try {
  process.exitCode = main(work);
} catch (e) {
  console.error(`package: ${e.message}`);
  process.exitCode = 1;
} finally {
  fs.rmSync(work, { recursive: true, force: true });
}
