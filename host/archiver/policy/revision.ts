/**
 * Orders the policies of an archive. The volume, the kit and the owner records carry a revision.
 *
 * A new revision exceeds all known ones, and is at least the time in seconds. The time orders it
 * after those that are not known: that of a kit which no target has seen, and one that release
 * 0.4.0 has dropped when it rewrote the policy and the owner records.
 *
 * Invariants
 *   - 0 means "no revision", and orders nothing
 *   - a policy gets a new revision only by an administrator's choice, so a recovery from an old
 *     dump or kit does not make the newest kit look outdated
 */
import { hash } from 'node:crypto';
import type { Policy } from './policy.js';

const DIGEST_CHARS = 8;

export interface Revised {
  revision: number;
  /** Changes with the policy's meaning, not with its comments. */
  policyDigest: string;
}

/** What an owner record says about the policy. */
export interface PolicyStamp extends Revised {
  /** Of the names of its targets. */
  targetsDigest: string;
}

export const NO_STAMP: PolicyStamp = { revision: 0, policyDigest: '', targetsDigest: '' };

/** Identifies a policy or a part of it. */
export const idOf = (value: object): string => hash('sha256', JSON.stringify(value)).slice(0, 16);

export const digestOf = (value: Policy | readonly string[]): string =>
  idOf(value).slice(0, DIGEST_CHARS);

export function targetsDigestOf(names: readonly string[]): string {
  return digestOf(names.toSorted());
}

export function stampOf(policy: Policy, revision: number): PolicyStamp {
  const names = policy.targets.map(({ name }) => name);
  return { revision, policyDigest: digestOf(policy), targetsDigest: targetsDigestOf(names) };
}

/** The stamp with the highest revision, and of those the first. */
export function newestStamp(stamps: readonly PolicyStamp[]): PolicyStamp {
  const { revision, policyDigest, targetsDigest } =
    stamps.reduce((newest, each) => (each.revision > newest.revision ? each : newest), NO_STAMP);
  return { revision, policyDigest, targetsDigest };
}

export function nextRevision(highest: number, nowMs: number): number {
  return Math.max(highest + 1, Math.floor(nowMs / 1000));
}

/** For a policy that an administrator stores or confirms. No known one is newer than it. */
export function chosenRevision(policy: Policy, known: readonly PolicyStamp[], nowMs: number):
number {
  const { revision } = newestStamp(known);
  const digest = digestOf(policy);
  const isUnchanged = revision > 0 &&
    known.every((each) => each.revision < revision || each.policyDigest === digest);
  return isUnchanged ? revision : nextRevision(revision, nowMs);
}

/** A policy file has no revision of its own, but the targets can recognize it. */
export function knownRevision(given: Revised, seen: Revised): number {
  const isSeen = given.policyDigest === seen.policyDigest;
  return isSeen ? Math.max(given.revision, seen.revision) : given.revision;
}

/**
 * For the policy that a recovery takes from a kit or a policy file.
 * @param seen the newest on the targets
 */
export function recoveredRevision(given: Revised, seen: Revised, nowMs: number): number {
  const isEdited = given.revision > 0 && given.revision === seen.revision &&
    given.policyDigest !== seen.policyDigest;
  return isEdited ? nextRevision(seen.revision, nowMs) : knownRevision(given, seen);
}
