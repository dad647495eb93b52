/**
 * `scoutfs quota-add`, `quota-del`, `quota-list`, `quota-wipe`, `quota-restore`: the quota rules
 * of a volume, in the text form that list prints and the others read.
 *
 *   scoutfs quota-list -p /mnt/a > rules; scoutfs quota-wipe -p /mnt/a
 *   scoutfs quota-restore -p /mnt/a < rules
 *
 * Spec: cli.md 1.4, quota.md 1 and 5.
 */
import type { Filesystem } from '../../api/filesystem.js';
import { byDecision, parseQuotaRule, quotaRuleText } from '../../api/quota.js';
import type { QuotaRule } from '../../api/quota.js';
import { RULES_MAX } from '../../fs/quota.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from '../command.js';
import { PATH_OPTION, printAll, required, explain, withFilesystem } from '../mounted.js';
import { readRules } from '../quota_file.js';

const PATH: OptionSpec = { ...PATH_OPTION, description: 'A path in the filesystem' };
const RULE: OptionSpec = {
  short: 'r', long: 'rule', value: 'RULE',
  description: 'PRIO V,S,F V,S,F V,S,F OP LIMIT RF, as quota-list prints it',
};
const UNSORTED: OptionSpec = {
  short: 'U', long: 'unsorted', description: 'Use storage order instead of matching order',
};

function ruleJson(r: QuotaRule): object {
  const { priority, names, operation, limit, count } = r;
  return { rule: quotaRuleText(r).trim(), priority, names, operation, limit, count };
}

/** Parses a rule. As upstream does, prints a syntax error on standard output. */
function parse(io: CommandIo, text: string): QuotaRule {
  try {
    return parseQuotaRule(text);
  } catch (e) {
    if (io.json) throw e;
    io.out(asScoutfsError(e).message);
    throw errnoError('EINVAL');
  }
}

/** Adds or deletes the rule of `-r`. */
function modify(name: string, description: string,
  change: (fs: Filesystem, rule: QuotaRule) => Promise<void>): CommandSpec {
  return {
    name, group: 'Core admin', args: [], description, options: [PATH, RULE], json: true,
    run: async (args, io) => {
      required(args, 'path');
      const rule = parse(io, required(args, 'rule'));
      await withFilesystem(args, (fs) =>
        explain('MOD_QUOTA_RULE ioctl failed', () => change(fs, rule)));
      io.result(ruleJson(rule));
      return 0;
    },
  };
}

async function* sorted(rules: AsyncIterable<QuotaRule>): AsyncGenerator<QuotaRule> {
  const all = await Array.fromAsync(rules);
  yield* all.sort(byDecision);
}

function rulesOf(args: Args, fs: Filesystem): AsyncIterable<QuotaRule> {
  return args.flag('unsorted') ? fs.quotaRules() : sorted(fs.quotaRules());
}

/** Applies one change of a batch. The first failure is printed and ends the command. */
async function modifyOne(io: CommandIo, what: string, rule: QuotaRule,
  change: () => Promise<void>): Promise<void> {
  try {
    await change();
  } catch (e) {
    const { errno } = asScoutfsError(e);
    io.out(`Failed to ${what} following rule:\n${quotaRuleText(rule)}`);
    if (io.json) throw errnoError(errno, `${quotaRuleText(rule).trim()}: ${strerrorNr(errno)}`);
    io.err(`Error: ${strerrorNr(errno)}`);
    throw errnoError(errno);
  }
}

export const quotaAddCommand = modify('quota-add', 'Add a quota rule',
  (fs, rule) => fs.addQuotaRule(rule));
export const quotaDelCommand = modify('quota-del', 'Delete the matching quota rule',
  (fs, rule) => fs.deleteQuotaRule(rule));

export const quotaListCommand: CommandSpec = {
  name: 'quota-list',
  group: 'Core admin',
  args: [],
  description: 'List the quota rules in matching order',
  options: [PATH, UNSORTED],
  json: 'lines',
  run: async (args, io) => {
    required(args, 'path');
    await withFilesystem(args, (fs) => explain('GET_QUOTA_RULES ioctl failed', () =>
      printAll(io, rulesOf(args, fs), quotaRuleText, ruleJson)));
    return 0;
  },
};

export const quotaWipeCommand: CommandSpec = {
  name: 'quota-wipe',
  group: 'Core admin',
  args: [],
  description: 'Delete all quota rules',
  options: [PATH, UNSORTED],
  json: true,
  run: async (args, io) => {
    required(args, 'path');
    let deleted = 0;
    await withFilesystem(args, async (fs) => {
      for await (const rule of rulesOf(args, fs)) {
        await modifyOne(io, 'delete', rule, () => fs.deleteQuotaRule(rule));
        deleted += 1;
      }
    });
    io.result({ deleted });
    return 0;
  },
};

/** @returns the number of rules that were added */
async function addMissing(io: CommandIo, fs: Filesystem, rules: readonly QuotaRule[]):
Promise<number> {
  const missing = new Map(rules.map((rule) => [quotaRuleText(rule), rule]));
  let existing = 0;
  await explain('GET_QUOTA_RULES ioctl failed', async () => {
    for await (const rule of fs.quotaRules()) {
      missing.delete(quotaRuleText(rule));
      existing += 1;
    }
  });
  if (existing + missing.size > RULES_MAX) {
    throw errnoError('E2BIG', `the volume would have ${existing + missing.size} rules, and the `
      + `limit is ${RULES_MAX}; run quota-wipe first`);
  }
  for (const rule of missing.values()) {
    await modifyOne(io, 'add', rule, () => fs.addQuotaRule(rule));
  }
  return missing.size;
}

export const quotaRestoreCommand: CommandSpec = {
  name: 'quota-restore',
  group: 'Core admin',
  args: [],
  description: 'Add the missing quota rules from standard input, in the format of quota-list',
  options: [PATH, UNSORTED],
  json: true,
  run: async (args, io) => {
    required(args, 'path');
    // Everything is validated before the first change.
    const rules = await readRules(process.stdin).catch((e: unknown) => {
      // Scripts for upstream read syntax errors from standard output.
      const { errno, message } = asScoutfsError(e);
      if (errno === 'EINVAL') io.out(message);
      throw e;
    });
    if (!args.flag('unsorted')) rules.sort(byDecision);
    const added = await withFilesystem(args, (fs) => addMissing(io, fs, rules));
    io.result({ added, existing: rules.length - added });
    return 0;
  },
};
