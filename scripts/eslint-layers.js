/**
 * Three lint rules of our own.
 *
 * `layers`: the program is a stack of layers, and imports may only go downward
 * (docs/architecture.md). host/util, host/env and host/observe are outside the stack: every layer
 * may import them, and they import no layer. The archive manager has layers of its own and one
 * entry module. Only commands and entry points import commands. Tests and benchmarks may import
 * anything, and nothing in host/ may import a test or a benchmark.
 *
 * `effects`: clocks, timers, randomness, sockets, threads, child processes and files belong to
 * host/env. Everything else gets them passed in, so that a whole cluster can run under a simulated
 * clock. The exceptions for files and child processes are listed below.
 *
 * `destruction`: in the archive manager, only reclaim/ frees a file's blocks or deletes an object.
 * The exceptions are listed below. Only the survey of losses obtains a permit to change the policy.
 */
import { dirname, join, relative, resolve, sep } from 'node:path';

/** Layers from the bottom up; a layer may import itself and those before it. */
const DAEMON = ['core', 'disk', 'net', 'server', 'mount', 'fs', 'fuse', 'super'];
const LAYERS = [...DAEMON, 'tools', 'api', 'archiver', 'tape', 'admin', 'index', 'cli'];
/** The folders of host/archiver from the bottom up. Its top level is below all of them. */
const ARCHIVER = ['spill', 'volume', 'policy', 'users', 'targets', 'format', 'state', 'catalogue',
  'codec', 'pool', 'store', 'stage', 'restore', 'view', 'quota', 'copy', 'keeper', 'reclaim',
  'agent', 'commands', 'recovery'];
const ARCHIVER_TOP = ['expected_errors', 'passes', 'stats', 'stop', 'tuning'];
const SHARED = new Set(['util', 'env', 'observe']);

/** A mount refuses an outdated super block on the same evidence as `check` and `repair`. */
const UPWARD_EXCEPTIONS = new Map([['host/super/refusal.ts', 'host/tools/repair/newer.js']]);

const TIMERS = new Set([
  'Date', 'setTimeout', 'setInterval', 'setImmediate', 'clearTimeout', 'clearInterval',
  'clearImmediate', 'performance',
]);
const MEMBERS = new Map([['Math', new Set(['random'])], ['process', new Set(['hrtime'])]]);
const EFFECT_MODULES = new Set([
  'node:net', 'node:dgram', 'node:tls', 'node:worker_threads', 'node:timers',
  'node:timers/promises', 'node:perf_hooks',
]);
const FILE_MODULES = new Set(['node:fs', 'node:fs/promises']);
/** Tools that work on ordinary files, log files, and the assembly of a mount. */
const MAY_USE_FILES = ['host/api/', 'host/tape/', 'host/admin/', 'host/cli/',
  'host/tools/dump/file.ts', 'host/tools/dump/rotation.ts', 'host/observe/', 'host/super.ts'];
/** Fence programs and their bash configuration, tar, the daemon, umount and the demo's agents. */
const MAY_SPAWN = ['host/admin/fencing/child.ts', 'host/admin/fencing/config.ts',
  'host/admin/report.ts', 'host/cli/mounting/daemon.ts', 'host/cli/mounting/unmounting.ts',
  'host/cli/demo_archive.ts', 'host/cli/demo_targets.ts'];
/** Methods that destroy data, and the folder of host/archiver that declares and wraps them. */
const DESTRUCTIVE = new Map([['release', 'volume/'], ['punch', 'volume/'], ['delete', 'targets/'],
  ['erase', 'targets/']]);
const MAY_DESTROY = ['reclaim/',
  // Wrappers of a target.
  'pool/target_pool.ts', 'codec/sealed_catalogue.ts',
  // Offline blocks that read as zeros.
  'stage/holes.ts',
  // A failed upload, by its writer.
  'store/objects.ts', 'catalogue/writer.ts',
  // Expired parts of the catalogue, and replaced tables of its index.
  'catalogue/maintain.ts', 'catalogue/index/index_replicas.ts',
  // Superseded owner records.
  'keeper/owner_renewal.ts'];
const SURVEY = 'host/archiver/commands/losses/survey.ts';
const RANDOM_NAMES = new Set(['randomBytes', 'randomUUID', 'randomInt', 'randomFillSync']);

/** Path of a linted file relative to the repository, with forward slashes. */
function repoPath(context) {
  return relative(context.cwd, context.filename).split(sep).join('/');
}

/** The layer that a repository path belongs to; null for paths outside host/. */
function layerOf(path) {
  const m = /^host\/([^/]+)/.exec(path);
  return m === null ? null : m[1].replace(/\.[jt]s$/, '');
}

/** The rank of a path below host/archiver/; NaN if it is in no layer. */
function archiverRank(path) {
  const [name, below] = path.slice('host/archiver/'.length).replace(/\.[jt]s$/, '').split('/');
  if (below === undefined) return ARCHIVER_TOP.includes(name) ? -1 : NaN;
  return ARCHIVER.includes(name) ? ARCHIVER.indexOf(name) : NaN;
}

/** Why `from` may not import `to` (repository paths), or null if it may. */
function violation(from, to) {
  const fromLayer = layerOf(from);
  if (fromLayer === null) return null;
  const toLayer = layerOf(to);
  if (toLayer === null) {
    return /^(test|bench|dist)\//.test(to) ? `${from} imports ${to}, which is not product code` : null;
  }
  if (fromLayer === 'util' && toLayer !== 'util') return `host/util must import only itself: ${to}`;
  if (SHARED.has(toLayer) || UPWARD_EXCEPTIONS.get(from) === to) return null;
  if (SHARED.has(fromLayer)) return `host/${fromLayer} must not import a layer: ${to}`;
  const fromRank = LAYERS.indexOf(fromLayer);
  const toRank = LAYERS.indexOf(toLayer);
  if (fromRank < 0) return `${from} is in no layer (${LAYERS.join(' < ')})`;
  if (toRank < 0) return `${to} is in no layer (${LAYERS.join(' < ')})`;
  if (toRank > fromRank) return `upward import from '${fromLayer}' to '${toLayer}': ${to}`;
  if (to.startsWith('host/archiver/') && fromLayer !== 'archiver') {
    return `import host/archiver.ts instead of ${to}`;
  }
  if ([from, to].every((path) => path.startsWith('host/archiver/')) &&
    !(archiverRank(to) <= archiverRank(from))) {
    return `${from} may not import ${to} (${ARCHIVER.join(' < ')})`;
  }
  const isCommandOrEntry = /^host\/cli\/(commands(\/|\.ts)|man\.ts|[^/]*scoutfs[^/]*$)/.test(from);
  return to.startsWith('host/cli/commands/') && !isCommandOrEntry
    ? `only commands and entry points may import a command: ${to}` : null;
}

/** Calls `visit(node, specifier)` for everything that imports a module by a constant name. */
function eachImport(visit) {
  const declared = (node) => {
    if (node.source !== null && typeof node.source.value === 'string') visit(node, node.source.value);
  };
  return {
    ImportDeclaration: declared,
    ExportNamedDeclaration: declared,
    ExportAllDeclaration: declared,
    ImportExpression: declared,
    TSImportType(node) {
      const literal = node.source ?? node.argument?.literal;
      if (typeof literal?.value === 'string') visit(node, literal.value);
    },
  };
}

const layers = {
  meta: { type: 'problem', schema: [], docs: { description: 'imports go downward only' } },
  create(context) {
    const from = repoPath(context);
    return eachImport((node, specifier) => {
      if (!specifier.startsWith('.')) return;
      const abs = resolve(dirname(join(context.cwd, from)), specifier);
      const to = relative(context.cwd, abs).split(sep).join('/');
      const message = violation(from, to);
      if (message !== null) context.report({ node, message });
    });
  },
};

/** Reports `import { randomBytes } from 'node:crypto'` and similar imports. */
function reportRandomImports(context, node) {
  for (const s of node.specifiers ?? []) {
    if (RANDOM_NAMES.has(s.imported?.name)) {
      context.report({ node: s, message: `${s.imported.name} is random: use host/env` });
    }
  }
}

/** Whether `name` at `node` is the global of that name. */
function isGlobal(context, node, name) {
  for (let s = context.sourceCode.getScope(node); s !== null; s = s.upper) {
    const v = s.set.get(name);
    if (v !== undefined) return v.defs.length === 0;
  }
  return true;
}

const effects = {
  meta: { type: 'problem', schema: [], docs: { description: 'effects belong to host/env' } },
  create(context) {
    const from = repoPath(context);
    if (!from.startsWith('host/') || from.startsWith('host/env/')) return {};
    const mayUseFiles = MAY_USE_FILES.some((p) => from.startsWith(p));
    const report = (node, what) => {
      context.report({ node, message: `${what} is an effect: take it from host/env` });
    };
    return {
      ...eachImport((node, specifier) => {
        const name = specifier.startsWith('node:') ? specifier : `node:${specifier}`;
        if (EFFECT_MODULES.has(name)) report(node, specifier);
        if (FILE_MODULES.has(name) && node.importKind !== 'type' && !mayUseFiles) {
          report(node, specifier);
        }
        if (name === 'node:child_process' && !MAY_SPAWN.includes(from)) report(node, specifier);
        if (name === 'node:crypto') reportRandomImports(context, node);
      }),
      'Program:exit'(program) {
        const scope = context.sourceCode.getScope(program);
        const globals = [...scope.through, ...scope.variables.flatMap((v) =>
          v.defs.length === 0 ? v.references : [])];
        for (const ref of globals) {
          if (TIMERS.has(ref.identifier.name) && ref.isValueReference !== false) {
            report(ref.identifier, ref.identifier.name);
          }
        }
      },
      MemberExpression(node) {
        const members = node.object.type === 'Identifier' ? MEMBERS.get(node.object.name) : undefined;
        const name = node.computed ? node.property.value : node.property.name;
        if (members?.has(name) === true && isGlobal(context, node, node.object.name)) {
          report(node, `${node.object.name}.${name}`);
        }
      },
    };
  },
};

const destruction = {
  meta: { type: 'problem', schema: [], docs: { description: 'only reclaim/ destroys data' } },
  create(context) {
    const from = repoPath(context);
    const { program, getTypeAtLocation } = context.sourceCode.parserServices;
    const isIn = (path, prefix) => path.includes(`host/archiver/${prefix}`);
    if (!from.startsWith('host/')) return {};
    const permits = {
      'ImportSpecifier[imported.name="judgeChange"]'(node) {
        if (from !== SURVEY) context.report({ node, message: `take a permit from ${SURVEY}` });
      },
    };
    if (MAY_DESTROY.some((prefix) => isIn(from, prefix))) return permits;
    const report = (node, name) => {
      context.report({ node, message: `${name} destroys data: only host/archiver/reclaim may` });
    };
    return {
      ...permits,
      ImportSpecifier(node) {
        if (node.imported.name === 'deleteObject') report(node, 'deleteObject');
      },
      MemberExpression(node) {
        const name = node.computed ? node.property.value : node.property.name;
        const home = DESTRUCTIVE.get(name);
        if (home === undefined || isIn(from, home) || !program) return;
        const method = getTypeAtLocation(node.object).getNonNullableType().getProperty(name);
        if (method?.declarations?.some((d) => isIn(d.getSourceFile().fileName, home))) {
          report(node, name);
        }
      },
    };
  },
};

export default {
  meta: { name: 'scoutfs', version: '1.0.0' }, rules: { layers, effects, destruction },
};
