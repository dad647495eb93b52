/**
 * Writes a recovery kit from this host's files, reads one, and installs its files on a host.
 *
 *   state: arc.kit   {at,host,policy,files,options,keys}   the latest kit's sources, and the public
 *                                                          keys of the identities that kits have
 *
 * Invariants
 *   - a new kit has every identity of the kit that it replaces
 *   - a file gets its name only when it is complete and durable, and has mode 0600 from the start
 *   - an installation changes no existing file
 */
import { hash } from 'node:crypto';
import * as fs from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import type { Context, Policy, PolicyFile, TargetSpec } from '../../archiver.js';
import { STATE, parseIdentities, parseKeys, profilesIn, readCa, readPolicy }
  from '../../archiver.js';
import { WARNING } from '../../disk/advice.js';
import { readSmallFile, realTargetIo } from '../../env/archive_io.js';
import { readSafe } from '../../env/os/proc.js';
import { decodeSavedText } from '../../env/os/saved_text.js';
import { readSecretFile } from '../../env/os/secret_file.js';
import { createFile, replaceFile } from '../../env/os/whole_file.js';
import { FSTAB, parseFstab } from '../../mount/fstab.js';
import { SETUP_OPTIONS, portableOptions } from '../../mount/portable_options.js';
import { nowMs } from '../../observe/archive/stored.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { hex16, printable, shellWord } from '../../util/text.js';
import { checkFoldersRespond } from './hung_folders.js';
import { tapeConfigPath } from './target_paths.js';
import { fsidAt } from './volume_mounts.js';
import type { OutputIo } from '../io.js';
import { compact } from '../kit/compact_text.js';
import { hasEncodedCopy } from '../kit/encoded_copy.js';
import { recipientOf } from '../kit/kit_checksum.js';
import type { Kit, KitFile } from '../kit/kit_format.js';
import { decodeKit, encodeKit, filesOf, identityLines, isKit, normalized } from
  '../kit/kit_format.js';

const KIT_BYTES_MAX = 16 << 20;
const PIPE = '-';

type Io = Pick<OutputIo, 'env' | 'err'>;

export interface KitSource {
  policy: PolicyFile;
  archiveId: string | null;
  /** The revision of the policy. */
  revision?: number | undefined;
  /** By default, those of the kit that is replaced. */
  mountOptions?: readonly string[] | undefined;
  /** Identities that the host does not have, such as the offline one. */
  spare?: readonly string[];
}

export interface WrittenKit {
  kit: Kit;
  changed: boolean;
  /** They have been printed. */
  warnings: string[];
}

export interface InstallStep {
  path: string;
  /** `keep`: the host has another file, which is used in place of the kit's. */
  action: 'create' | 'same' | 'keep';
}

function attempt<T>(what: string, path: string, call: () => T): T {
  try {
    return call();
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `cannot ${what} '${printable(path)}': ${strerrorNr(errno)}`);
  }
}

function readBytes(path: string, what: string): Buffer {
  return attempt(`read ${what}`, path,
    () => readSmallFile(path === PIPE ? '/dev/stdin' : path, KIT_BYTES_MAX));
}

/** A mail that is saved in a Windows code page has the byte A0 for each no-break space. */
function decodeText(bytes: Buffer): string {
  const isWide = bytes.includes(0);
  if (isWide) return decodeSavedText(bytes);

  // In UTF-8, this byte never follows an ASCII character.
  const spaced = bytes.toString('latin1')
    .replace(/(?<![\x80-\xff])\xa0+/g, (run) => ' '.repeat(run.length));
  return decodeSavedText(Buffer.from(spaced, 'latin1'));
}

const readText = (path: string, what = 'the file'): string => decodeText(readBytes(path, what));

function kitOf(text: string, path: string, io: Io): Kit {
  const kit = decodeKit(text, printable(path), (warning) => { io.err(WARNING + warning); });
  const stats = path === PIPE ? null : fs.statSync(path);
  if (stats?.isFile() === true && (stats.mode & 0o077) !== 0) {
    io.err(`${WARNING}other users can access the keys in the recovery kit: run chmod 600 ${
      shellWord(path)}`);
  }
  return kit;
}

/** `-` is standard input. */
export function readKit(path: string, io: Io): Kit {
  return kitOf(readText(path, 'the recovery kit'), path, io);
}

export function readPolicyOrKit(path: string, io: Io): PolicyFile & { kit: Kit | null } {
  const bytes = readBytes(path, 'the policy');
  const text = decodeText(bytes);
  const kit = isKit(text) ? kitOf(text, path, io) : null;
  return { ...kit ?? readPolicy(bytes, printable(path)), kit };
}

function identitiesIn({ files, spare }: Pick<Kit, 'files' | 'spare'>): string[] {
  return [...files.flatMap(({ kind, text }) => (kind === 'identity' ? identityLines(text) : [])),
    ...spare];
}

/** The public keys of all identities in a kit, including the spare ones. */
export const recipientsIn = (kit: Kit): string[] => identitiesIn(kit).map(recipientOf);

/** The identities of an identity file or a kit. */
export function readIdentities(path: string, io: Io): string[] {
  const text = readText(path, 'the identity file');
  if (isKit(text)) return identitiesIn(kitOf(text, path, io));
  parseIdentities(text, printable(path));
  return identityLines(text);
}

/** Spare identities are not used unasked, so an error can ask for one that the kit has. */
export function withSpareAdvice({ spare }: Kit, message: string): string {
  return !spare.map(recipientOf).some((key) => key !== '' && message.includes(key)) ? message
    : `${message}; the kit has such an identity under [spare]: use a newer kit, or follow `
      + '"Edit a kit" in reference/recovery-kit.md of the manual';
}

const keysOf = ({ encrypt }: TargetSpec): string[] =>
  (encrypt === undefined ? [] : [...encrypt.recipients, ...encrypt.trusted]);

const pathOf = ({ kind, name }: Omit<KitFile, 'text'>): string =>
  (kind === 'tape' ? tapeConfigPath(name) : name);

/** The agent calls this too, so it must not block. */
async function hostFiles(policy: Policy): Promise<KitFile[]> {
  const files: KitFile[] = [];
  for (const { kind, name, target } of filesOf(policy)) {
    const path = pathOf({ kind, name });
    // Not every program is scoutfs-tape.
    if (kind === 'tape' && (await fs.promises.stat(path).catch(() => null))?.isFile() !== true) {
      continue;
    }
    const text = kind === 'tape' ? decodeSavedText(await fs.promises.readFile(path))
      : kind === 'ca' ? await readCa(target, path, realTargetIo) : await readSecretFile(path);
    files.push({ kind, name, text: normalized(text) });
  }
  return files;
}

/** @returns undefined without a line in fstab, and for a mount that only serves backups */
function hostOptions(mountPath: string): string[] | undefined {
  const entry = parseFstab(readSafe(FSTAB)).find(({ dir }) => dir === mountPath);
  const isForBackups = entry?.options.some((o) => ['ro', 'norecovery', 'nostage'].includes(o));
  return entry?.isScoutfs !== true || isForBackups ? undefined : portableOptions(entry.options);
}

/** @returns what a blank host needs besides the kit @throws if a file of the kit is unusable */
function checkContents({ policy, files }: Kit): string[] {
  const textOf = (path: string): string => files.find(({ name }) => name === path)?.text ?? '';
  return policy.targets.flatMap((spec) => {
    const { name, encrypt } = spec;
    const refuse = (why: string): Error => errnoError('EINVAL', `target ${name}: ${why}`);
    if (encrypt !== undefined && !parseIdentities(textOf(encrypt.identity), encrypt.identity)
      .some(({ recipient }) => encrypt.recipients.includes(recipient))) {
      throw refuse(`${encrypt.identity} has no identity of a recipient in encrypt; add one`);
    }
    const lacks = (what: string): string => `target ${name}: the recovery kit lacks ${what}`;
    if (spec.kind === 'command' && textOf(name) === '') {
      return lacks(`the program ${spec.command} and its configuration; keep a copy with the kit`);
    }
    if (spec.kind !== 's3') return [];
    const keys = parseKeys(Buffer.from(textOf(spec.keys)), spec.profile);
    if (typeof keys === 'string') throw refuse(`keys file ${spec.keys}: ${keys}`);
    const mayNeedCa = spec.ca === undefined && spec.url.startsWith('https:') &&
      (process.env['NODE_EXTRA_CA_CERTS'] ?? '') !== '';
    return [
      ...'command' in keys || keys.sessionToken !== undefined
        ? [lacks('permanent access keys; a recovery needs credential_process or new keys')] : [],
      ...mayNeedCa ? [lacks("NODE_EXTRA_CA_CERTS; if the server has a private CA, add 'ca: FILE' "
        + 'to the target')] : [],
    ];
  });
}

/** What another host of the cluster needs: this host's files, and no spare identity. */
export async function hostKit({ policy, text }: PolicyFile, archiveId: string | null):
Promise<Kit> {
  const kit = { policy, text, files: await hostFiles(policy), createdMs: 0, archiveId, spare: [] };
  checkContents(kit);
  return kit;
}

/** A credentials file of the AWS CLI can have keys with far more privileges than the archive's. */
function unusedKeysWarnings({ policy: { targets }, files }: Kit): string[] {
  return files.filter(({ kind }) => kind === 'keys').flatMap(({ name, text }) => {
    const idOf = (profile?: string): string[] => {
      const keys = parseKeys(Buffer.from(text), profile);
      return typeof keys === 'string' || 'command' in keys ? [] : [keys.accessKeyId];
    };
    const used = targets.flatMap((spec) =>
      (spec.kind === 's3' && spec.keys === name ? idOf(spec.profile) : []));
    return profilesIn(text).flatMap(idOf).every((id) => used.includes(id)) ? []
      : `the recovery kit has all of ${name}, including access keys that no target uses; give the `
        + 'archive its own keys file';
  });
}

/** An identity that the host has lost stays in use for as long as the policy names its key. */
function withEarlierIdentities(file: KitFile, { targets }: Policy, old: Kit | null): KitFile {
  if (file.kind !== 'identity') return file;
  const named = targets.filter(({ encrypt }) => encrypt?.identity === file.name).flatMap(keysOf);
  const own = identityLines(file.text);
  const lost = identityLines(old?.files.find(({ name }) => name === file.name)?.text ?? '')
    .filter((line) => !own.includes(line) && named.includes(recipientOf(line)));
  return { ...file, text: file.text + lost.map((line) => `${line}\n`).join('') };
}

/** The kit that a new one would replace. @throws if the file must not be replaced */
function replacedKit(path: string, { archiveId, policy }: KitSource): Kit | null {
  const stats = fs.statSync(path, { throwIfNoEntry: false });
  if (stats === undefined || (stats.isFile() && stats.size === 0)) return null;
  const text = stats.isFile() ? readText(path) : '';
  const refuse = (why: string): Error =>
    errnoError('EEXIST', `${printable(path)} ${why}; choose another file name`);
  if (!isKit(text)) throw refuse('exists and is not a recovery kit');
  const old = decodeKit(text, printable(path));
  if (old.archiveId === null || old.archiveId === archiveId ||
    (archiveId === null && old.text === normalized(policy.text))) return old;
  throw refuse(`is the recovery kit of another archive (${printable(old.archiveId)})`);
}

/** Other hosts may write to the same directory. */
function writePrivate(path: string, text: string, io: Io, write: typeof replaceFile): void {
  const partial = join(dirname(path), `.scoutfs-kit.${hex16(io.env.random.u64())}.partial`);
  attempt('write', path, () => { write(path, text, { partial }); });
}

const realOf = (path: string): string => (fs.existsSync(path) ? fs.realpathSync(path) : path);

async function checkOutsideTargets(path: string, policy: Policy): Promise<void> {
  await checkFoldersRespond(policy);

  const dir = `${realOf(dirname(realOf(resolve(path))))}/`;
  const holder = policy.targets.find((spec) =>
    spec.kind === 'folder' && dir.startsWith(`${realOf(spec.folder)}/`));
  if (holder === undefined) return;
  throw errnoError('EINVAL', `${printable(path)} is inside target ${holder.name}, whose readers `
    + 'would get the keys; write the recovery kit to other storage');
}

/** Needs no volume and contacts no target. `-` is standard output. */
export async function writeKit(path: string, source: KitSource,
  io: Io & Pick<OutputIo, 'write'>): Promise<WrittenKit> {
  const { policy, text } = source.policy;
  if (path !== PIPE) await checkOutsideTargets(path, policy);
  const old = path === PIPE ? null : replacedKit(path, source);
  const files = (await hostFiles(policy)).map((file) => withEarlierIdentities(file, policy, old));
  const used = identitiesIn({ files, spare: [] });
  const known = [...old === null ? [] : identitiesIn(old), ...source.spare ?? []];
  const kit: Kit = { policy, text, files, createdMs: nowMs(io.env.clock),
    archiveId: source.archiveId ?? old?.archiveId ?? null, revision: source.revision,
    mountOptions: source.mountOptions ?? old?.mountOptions,
    spare: [...new Set(known.flatMap(identityLines))].filter((line) => !used.includes(line)) };
  const warnings = [...checkContents(kit), ...unusedKeysWarnings(kit)].map(printable);
  // A kit that gains its encoded copy is worth storing again.
  const changed = old === null || !hasEncodedCopy(compact(readText(path))) ||
    encodeKit({ ...old, createdMs: kit.createdMs }) !== encodeKit(kit);
  const encoded = encodeKit(changed ? kit : old);
  decodeKit(encoded.slice(0, KIT_BYTES_MAX), 'the new recovery kit');
  if (path === PIPE) io.write(encoded);
  else if (changed || readText(path) !== encoded || (fs.statSync(path).mode & 0o077) !== 0) {
    writePrivate(realOf(path), encoded, io, replaceFile);
  }
  for (const warning of warnings) io.err(WARNING + warning);
  return { kit, changed, warnings };
}

/** Temporary access keys are left out: they change hourly, and no kit can keep up with them. */
function digestOf({ targets }: Policy, files: readonly KitFile[]): string {
  const lasting = files.filter(({ kind, name, text }) => kind !== 'keys' || targets.some((spec) => {
    if (spec.kind !== 's3' || spec.keys !== name) return false;
    const keys = parseKeys(Buffer.from(text), spec.profile);
    return typeof keys === 'string' || !('sessionToken' in keys);
  }));
  return hash('sha256', JSON.stringify(lasting.map(({ text }) => text))).slice(0, 16);
}

/**
 * Notes that a kit with the volume's policy exists.
 * @param files those of the host
 * @returns the keys in the policy whose identities only an earlier kit has
 */
export async function recordKit(ctx: Context, kit: Kit, files = kit.files): Promise<string[]> {
  const own = recipientsIn(kit);
  const known = [own, (await ctx.state.get(STATE.kit))?.keys].flat();
  const keys = [...new Set(ctx.policy.targets.flatMap(keysOf))].filter((k) => known.includes(k));
  const options = kit.mountOptions && portableOptions(kit.mountOptions);
  await ctx.state.set(STATE.kit, { at: kit.createdMs, host: ctx.effects.process.host, options,
    policy: ctx.policyId, files: digestOf(ctx.policy, files), keys }).catch((e: unknown) => {
    if (asScoutfsError(e).errno !== 'EROFS') throw e;
  });
  return keys.filter((key) => !own.includes(key));
}

/** Writes the kit of a volume's archive, and records that in the volume. */
export async function saveKit(ctx: Context, mountPath: string, path: string, io: OutputIo,
  spare: readonly string[] = []): Promise<WrittenKit> {
  const { policy, policyText: text } = ctx;
  if (policy.targets.length === 0) {
    throw errnoError('EINVAL', 'the policy has no targets, so there is nothing to recover from');
  }
  if (path !== PIPE && await fsidAt(resolve(path)) === (await ctx.volume.stat()).fsid) {
    throw errnoError('EINVAL', `${printable(path)} would be lost with the volume; write the `
      + 'recovery kit to other storage');
  }
  const files = await hostFiles(policy);
  const revision = ctx.policyRevision === 0 ? undefined : ctx.policyRevision;
  const source = { policy: { policy, text }, archiveId: ctx.archive.id, revision, spare,
    mountOptions: hostOptions(mountPath) };
  const written = await writeKit(path, source, io);
  for (const key of await recordKit(ctx, written.kit, files)) {
    const warning = `this kit lacks the identity of ${key}, which an earlier kit has; keep that `
      + 'kit, or add its identities with --identity EARLIER-KIT';
    io.err(WARNING + warning);
    written.warnings.push(warning);
  }
  return written;
}

/** @returns a warning with the remedy; null if the latest kit is current, or there is none */
export async function outdatedKitText(ctx: Context, mountPath: string): Promise<string | null> {
  const last = await ctx.state.get(STATE.kit);
  if (last === null) return null;
  const remedy = `run "scoutfs archive kit -p ${shellWord(mountPath)} FILE"`;
  const text = (what: string): string =>
    `the recovery kit is outdated, because ${what} has changed: ${remedy}`;
  if (last.policy !== ctx.policyId) return text('the policy');
  // Each host can have its own keys and mount options.
  if (last.host !== ctx.effects.process.host) return null;

  // A kit without options is sufficient as long as a recovery would choose the same ones.
  const options = hostOptions(mountPath);
  const lacksOptions = last.options === undefined
    ? options?.some((option) => !SETUP_OPTIONS.includes(option)) === true
    : options !== undefined && options.join() !== last.options.join();
  if (lacksOptions) {
    return `the recovery kit is outdated, because it does not have the mount options in ${FSTAB}: ${
      remedy}`;
  }

  // An unreadable file is reported as a problem of its target.
  const digest = await hostFiles(ctx.policy)
    .then((files) => digestOf(ctx.policy, files), () => last.files);
  return digest === last.files ? null : text("a target's key or configuration file");
}

function stepFor(file: KitFile): InstallStep {
  const path = pathOf(file);
  // A mistyped identity would stay on the host, and be in the way of the corrected kit.
  if (file.kind === 'identity') {
    parseIdentities(file.text, `the recovery kit's [identity ${printable(path)}]`);
  }
  const stats = attempt('read', path, () => fs.statSync(path, { throwIfNoEntry: false }));
  if (stats === undefined) return { path, action: 'create' };
  if (!stats.isFile()) {
    throw errnoError('EEXIST', `${printable(path)} is not a regular file; move it away`);
  }
  const text = normalized(readText(path));
  if (file.kind !== 'identity') return { path, action: text === file.text ? 'same' : 'keep' };
  const own = identityLines(text);
  const lacking = identityLines(file.text).filter((line) => !own.includes(line));
  if (lacking.length === 0) return { path, action: 'same' };
  throw errnoError('EEXIST', `${printable(path)} lacks an identity of the recovery kit; append the `
    + "kit's AGE-SECRET-KEY lines to it, or move it away if no other archive uses it");
}

/** Changes nothing. @throws EEXIST if a file of the host is in the way */
export function planInstall(kit: Kit): InstallStep[] {
  return kit.files.map(stepFor);
}

/** Creates the files of a kit that the host lacks. */
export function installKit(kit: Kit, io: Io & Pick<OutputIo, 'out'>): InstallStep[] {
  planInstall(kit);
  return kit.files.map((file) => {
    // Tape targets can share a file.
    const { path, action } = stepFor(file);
    if (action === 'keep') {
      io.err(`${WARNING}${printable(path)} differs from the recovery kit and is used unchanged; to `
        + "install the kit's file, move it away");
    } else if (action === 'create') {
      attempt('create', dirname(path),
        () => fs.mkdirSync(dirname(path), { recursive: true, mode: 0o755 }));
      writePrivate(path, file.text, io, createFile);
      io.out(`Installed ${printable(path)}.`);
    }
    return { path, action };
  });
}
