/**
 * The table of fence devices: which ClusterLabs agent powers off which host.
 *
 *   # ADDRESS[,ADDRESS]  AGENT          PARAMETERS
 *   10.0.0.1             fence_ipmilan  ip=10.0.1.1 lanplus=1 username=admin password='a b'
 *
 * A host may have several lines, such as one for each power supply. Quotes group characters, a word
 * that starts with # begins a comment, and nothing is expanded. The table contains passwords, so no
 * message quotes a parameter's value, or a word that might be part of one.
 */
import * as fs from 'node:fs';
import { delimiter, join } from 'node:path';
import { leadingZeroFault, parseIpv4 } from '../../env/net.js';
import { readSecretFile } from '../../env/os/secret_file.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';

/** Searched before PATH, which lacks them under cron and for some users. */
const AGENT_DIRS = ['/usr/local/sbin', '/usr/sbin', '/sbin'];
/** The names under which agents accept the action. */
const ACTION_NAMES = ['action', 'option', 'operation'];
const WORD = /\s*(?:#.*|((?:[^\s"']|"[^"]*"|'[^']*')+)(?=\s|$))/sy;

export interface FenceDevice {
  /** `PATH: line N`, for messages. */
  where: string;
  addrs: readonly number[];
  /** The agent's absolute path. */
  agent: string;
  parameters: ReadonlyMap<string, string>;
}

function invalid(why: string): Error {
  return errnoError('EINVAL', why);
}

function wordsOf(line: string): string[] {
  if (/[^\P{Cc}\t]/u.test(line)) throw invalid('contains a control character');
  const words: string[] = [];
  for (WORD.lastIndex = 0; WORD.lastIndex < line.length;) {
    const match = WORD.exec(line);
    if (match === null) throw invalid('a quote is not closed');
    if (match[1] !== undefined) words.push(match[1].replace(/"([^"]*)"|'([^']*)'/g, '$1$2'));
  }
  return words;
}

function addrOf(text: string): number {
  if (/^(\d{1,3}\.){3}\d{1,3}$/.test(text)) return parseIpv4(text);
  throw invalid((/^[\d.]{1,20}$/.test(text) ? leadingZeroFault(text) : null) ??
    'must start with the IPv4 address of a host, followed by the agent and its parameters');
}

function isExecutable(path: string): boolean {
  try {
    fs.accessSync(path, fs.constants.X_OK);
    return fs.statSync(path).isFile();
  } catch {
    return false;
  }
}

function findAgent(name: string): string {
  if (!/^(\/[^=]+|[\w.-]+)$/.test(name)) {
    throw invalid('the second word must be an agent, such as fence_ipmilan, or its absolute path');
  }
  const dirs = [...AGENT_DIRS, ...(process.env['PATH'] ?? '').split(delimiter)]
    .filter((dir) => dir.startsWith('/'));
  const found = (name.startsWith('/') ? [name] : dirs.map((dir) => join(dir, name)))
    .find(isExecutable);
  if (found !== undefined) return found;
  throw errnoError('ENOENT', `the agent ${name} is not installed (package fence-agents)`);
}

function parametersOf(words: readonly string[]): Map<string, string> {
  const parameters = new Map<string, string>();
  for (const [i, word] of words.entries()) {
    const [, name, value = ''] = /^([a-z][\w-]*)=(.*)$/is.exec(word) ?? [];
    if (name === undefined) {
      throw invalid(`parameter ${i + 1} must be NAME=VALUE; quote a value that contains spaces`);
    }
    if (ACTION_NAMES.includes(name)) {
      throw invalid(`remove the parameter ${name}: scoutfs-fenced chooses the action`);
    }
    if (parameters.has(name)) throw invalid(`the parameter ${name} is given twice`);
    parameters.set(name, value);
  }
  return parameters;
}

/** @throws a one-line error that names the file and the line */
export function parseAgentTable(text: string, path: string): FenceDevice[] {
  const devices = text.split('\n').flatMap((line, i) => {
    const where = `${path}: line ${i + 1}`;
    try {
      const [addrs, agent = '', ...parameters] = wordsOf(line.trim());
      return addrs === undefined ? [] : [{
        where, addrs: addrs.split(',').map(addrOf), agent: findAgent(agent),
        parameters: parametersOf(parameters),
      }];
    } catch (e) {
      const { errno, message } = asScoutfsError(e);
      throw errnoError(errno, `${where}: ${message}`);
    }
  });
  if (devices.length === 0) throw invalid(`${path}: lists no host`);
  return devices;
}

export async function readAgentTable(path: string): Promise<FenceDevice[]> {
  return parseAgentTable(await readSecretFile(path), path);
}
