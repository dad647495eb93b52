/**
 * Parses the `targets` section of a policy.
 *
 * Invariants
 *   - no two targets share a location, which would count one copy twice
 *   - the values of `s3`, `keys`, `encrypt`, `trust` and `identity` are never quoted in an error:
 *     they could hold misplaced keys
 */
import { posix } from 'node:path';
import { publicKeyOf } from './age_keys.js';
import { parseDumps } from './dumps.js';
import type { Encryption, S3Spec, TargetSpec } from './policy.js';
import { READ_KEYS, readSettings } from './read_keys.js';
import { S3_OPTION_KEYS, endpointOf, s3OptionsOf } from './s3_options.js';
import { parseThaw } from './thaw.js';
import { parseDuration, parseRate } from './values.js';
import type { Value } from './yaml.js';
import { quote } from './yaml.js';

const KINDS = ['folder', 's3', 'command'] as const;
const KEY_KEYS = ['encrypt', 'identity', 'recipients', 'trust'] as const;
const COMMON_KEYS = ['parallel', 'limit', 'repack', 'verify', 'compress', 'dumps', ...KEY_KEYS,
  ...READ_KEYS] as const;
const S3_KEYS = ['s3', 'region', 'keys', 'class', 'thaw', 'addressing', 'timeout', 'proxy', 'ca',
  ...S3_OPTION_KEYS] as const;
const TARGETS_MAX = 32;
const PARALLEL_MAX = 64;
/** A lower value is a missing unit. */
const LIMIT_MIN = 1024;
/** More would not fit into the header of a catalogue object. */
const RECIPIENTS_MAX = 16;
const RECIPIENTS_MIN = 2;
const DAY_MS = 86_400_000;
const DEFAULTS = { verifyMs: 90 * DAY_MS, s3TimeoutMs: 60_000, commandTimeoutMs: 3_600_000 };
const TIMEOUT_MS_MAX = 7 * DAY_MS;
const DURATION = 'a duration with a unit, such as 90s, 5min, 12h or 30d';

export function isNever(value: Value): boolean {
  return value.text().toLowerCase() === 'never';
}

export function duration(value: Value | undefined, defaultMs: number): number {
  return value?.parse(parseDuration, DURATION) ?? defaultMs;
}

export function durationOrNever(value: Value | undefined, defaultMs: number | null): number | null {
  if (value === undefined) return defaultMs;
  return isNever(value) ? null : value.parse(parseDuration, `never or ${DURATION}`);
}

/** For switches that are on unless set to `never`. */
export function isAllowed(value: Value | undefined): boolean {
  return value?.parse((text) => /^(?:never|no|false|off)$/i.test(text) ? false :
    /^(?:auto|yes|true|on)$/i.test(text) || null, 'never or auto') ?? true;
}

function timeout(value: Value | undefined, defaultMs: number): number {
  const ms = duration(value, defaultMs);
  if (value !== undefined && (ms === 0 || ms > TIMEOUT_MS_MAX)) {
    throw value.error('timeout must be more than 0s and at most 7d');
  }
  return ms;
}

function absolutePath(value: Value, what: string): string {
  const text = value.text();
  if (!text.startsWith('/') || /\p{Cc}/u.test(text)) {
    throw value.error(`${value.key} must be the absolute path of ${what}`);
  }
  return posix.normalize(text).replace(/(?<=.)\/$/, '');
}

function s3Url(value: Value): URL {
  const text = value.text();
  if (!/^https?:\/\/[^/]/i.test(text) || !URL.canParse(text)) {
    throw value.error('s3 must be a URL with the endpoint: https://HOST/BUCKET[/PREFIX]');
  }
  const url = new URL(text);
  if (text.includes('@') || url.search !== '' || url.hash !== '') {
    throw value.error('the s3 URL must have no credentials or query; keys go in the keys file');
  }
  url.pathname = url.pathname.replace(/\/+/g, '/');
  if (!/^[\w./-]{1,512}$/.test(url.pathname)) {
    throw value.error('bucket and prefix may contain only letters, digits and . _ - /');
  }
  return url;
}

/** The value is not quoted in an error, because it could hold a password. */
function proxyOrigin(value: Value): string {
  const text = value.text();
  if (text.includes('@')) {
    throw value.error('proxy must have no credentials; allow the nodes in the proxy by address');
  }
  if (/^http:\/\/[^/?#\\]+\/?$/i.test(text) && URL.canParse(text)) return new URL(text).origin;
  throw value.error('proxy must be a URL of the form http://HOST:PORT');
}

function s3Settings(target: Value, location: Value):
Omit<S3Spec, 'name' | 'parallel' | 'repack' | 'verifyMs'> {
  const f = target.fields([...S3_KEYS, ...COMMON_KEYS]);
  const url = s3Url(location);
  const endpoint = endpointOf(url.hostname);
  const addressing =
    f.addressing?.choice(['path', 'virtual'], 'path or virtual') ?? endpoint.addressing;
  if (addressing === 'path' && url.pathname === '/') {
    throw location.error('the s3 URL has no bucket; append /BUCKET, or set addressing: virtual ' +
      'if the bucket is part of the host name');
  }
  if (f.keys === undefined) {
    throw target.error(`target ${target.key} needs keys: the path of a file with its access keys`);
  }
  if (f.ca !== undefined && url.protocol !== 'https:') throw f.ca.error('ca needs an https URL');
  const word = (text: string): string | null => /^[\w-]+$/.test(text) ? text : null;
  return {
    kind: 's3', url: url.origin + url.pathname.replace(/\/$/, ''), addressing,
    region: f.region?.parse(word, 'a name such as eu-west-1') ?? endpoint.region,
    keys: absolutePath(f.keys, 'a file with mode 0600; the keys do not go in the policy'),
    storageClass: f.class?.parse((text) => word(text.toUpperCase().replace(/[ -]/g, '_')),
      'a storage class such as STANDARD_IA or DEEP_ARCHIVE') ?? null,
    timeoutMs: timeout(f.timeout, DEFAULTS.s3TimeoutMs),
    ...f.proxy && { proxy: proxyOrigin(f.proxy) },
    ...f.ca && { ca: absolutePath(f.ca, 'a PEM file with CA certificates') },
    ...s3OptionsOf(f),
  };
}

function count(value: Value | undefined, max: number): number | undefined {
  return value?.parse((text) => (/^\d+$/.test(text) && Number(text) >= 1 && Number(text) <= max
    ? Number(text) : null), `a number from 1 to ${max}`);
}

function limitOf(value: Value): number {
  if (/[KMGT]i?b/.test(value.text())) {
    throw value.error('limit must be bytes per second, not bits; write it as in 50M or 50MB/s');
  }
  return value.parse((text) => ((parseRate(text) ?? 0) < LIMIT_MIN ? null : parseRate(text)),
    'bytes per second from 1K up, such as 50M or 50M/s');
}

function recipientsOf(list: Value | undefined): string[] {
  return [...new Set(list?.items().map((value) => {
    const recipient = value.text().toLowerCase();
    if (publicKeyOf(recipient) !== null) return recipient;
    throw value.error(`${value.key} must list public keys of the form age1..., as `
      + "'age-keygen -y IDENTITY' prints them; this one is mistyped or of another type");
  }))];
}

function encryptionOf(f: Partial<Record<(typeof KEY_KEYS)[number], Value>>): Encryption | null {
  const stray = f.identity ?? f.recipients ?? f.trust;
  if (f.encrypt === undefined) {
    if (stray === undefined) return null;
    throw stray.error(`${stray.key} needs encrypt: the list of public keys`);
  }
  const recipients = recipientsOf(f.encrypt);
  if (recipients.length > RECIPIENTS_MAX) {
    throw f.encrypt.error(`encrypt has more than ${RECIPIENTS_MAX} recipients`);
  }
  const least = count(f.recipients, RECIPIENTS_MAX) ?? RECIPIENTS_MIN;
  if (recipients.length < least) {
    throw f.encrypt.error(`encrypt needs ${least} different recipients, because a lost key loses `
      + `all data; add one${recipients.length === 0 ? ''
        : `, or accept that with 'recipients: ${recipients.length}'`}`);
  }
  if (f.identity === undefined) {
    throw f.encrypt.error('encrypt needs identity: the path of a file with a private key');
  }
  return { recipients, trusted: recipientsOf(f.trust), identity:
    absolutePath(f.identity, 'a file with mode 0600; the key does not go in the policy') };
}

function parseTarget(target: Value): TargetSpec {
  const f = target.fields(['folder', 'command', 'sequential', ...S3_KEYS, ...COMMON_KEYS]);
  const [kind, second] = KINDS.filter((k) => f[k] !== undefined);
  const location = kind === undefined ? undefined : f[kind];
  if (location === undefined || second !== undefined) {
    throw target.error(`target ${target.key} needs exactly one of ${KINDS.join(', ')}`);
  }
  const encrypt = encryptionOf(f);
  const isCompressed = f.compress?.parse((text) => /^(?:none|never|no|false|off)$/i.test(text)
    ? false : /^(?:gzip|yes|true|on)$/i.test(text) || null, 'gzip or none') ?? false;
  const isSequential = f.sequential?.parse((text) => /^(?:no|false|off)$/i.test(text) ? false
    : /^(?:yes|true|on)$/i.test(text) || null, 'true or false') ?? false;
  const common = {
    name: target.key,
    parallel: count(f.parallel, PARALLEL_MAX) ?? (kind === 'command' ? 1 : 4),
    // A tape is only appended to, so a repack would take space and free none.
    repack: f.repack === undefined ? !isSequential : isAllowed(f.repack),
    verifyMs: durationOrNever(f.verify, DEFAULTS.verifyMs),
    ...readSettings(f, kind !== 'folder'),
    ...isCompressed && { compress: 'gzip' as const }, ...encrypt && { encrypt },
    ...isSequential && { sequential: true as const },
    ...f.limit && { limit: limitOf(f.limit) }, ...f.thaw && { thaw: parseThaw(f.thaw, f.class) },
    ...f.dumps && { dumps: parseDumps(f.dumps) },
  };
  if (kind === 's3') return { ...common, ...s3Settings(target, location) };
  if (kind === 'folder') {
    target.fields(['folder', ...COMMON_KEYS]);
    return { ...common, kind, folder: absolutePath(location, 'a directory') };
  }
  target.fields(['command', 'timeout', 'sequential', ...COMMON_KEYS]);
  return { ...common, kind: 'command', command: absolutePath(location, 'a program'),
    timeoutMs: timeout(f.timeout, DEFAULTS.commandTimeoutMs) };
}

/** One program may serve several command targets, so those never overlap. */
export function overlap(a: TargetSpec, b: TargetSpec): boolean {
  if (a.kind === 'command' || b.kind === 'command') return false;
  const [x = '', y = ''] = [a, b].map((spec) =>
    (spec.kind === 'folder' ? spec.folder : spec.url.replace(/^https?/, '')).replace(/\/?$/, '/'));
  return x.startsWith(y) || y.startsWith(x);
}

export function parseTargets(section: Value): TargetSpec[] {
  const specs: TargetSpec[] = [];
  for (const [key, value] of section.entries()) {
    if (!/^[a-z0-9][\w-]{0,31}$/i.test(value.key)) {
      throw key.error(`invalid target name ${quote(value.key)}; use up to 32 letters, digits, ` +
        '_ and -, and begin with a letter or digit');
    }
    if (specs.length === TARGETS_MAX) throw key.error(`more than ${TARGETS_MAX} targets`);
    const spec = parseTarget(value);
    const other = specs.find((earlier) => overlap(earlier, spec));
    if (other !== undefined) {
      throw key.error(`targets ${other.name} and ${spec.name} overlap; use separate locations`);
    }
    specs.push(spec);
  }
  for (const { name, encrypt } of specs) {
    const holder = specs.find((spec) =>
      spec.kind === 'folder' && encrypt?.identity.startsWith(`${spec.folder}/`));
    if (holder === undefined) continue;
    throw section.error(`the identity of ${name} is inside target ${holder.name}; move it out`);
  }
  if (specs.length === 0) throw section.error('targets must have at least one entry');
  return specs;
}
