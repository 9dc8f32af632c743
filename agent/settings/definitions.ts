/** The settings that a cluster can have for all its nodes. Each is also a flag of the agent, with the same name and values. */

import { isHostName } from "../../runtime/lib/hosts.ts";
import type { SettingName } from "../config.ts";
import { parseNetwork } from "../proxy/routing/forwarded.ts";

/** Default base domain. It is a reserved domain (RFC 2606), which no cluster can own. */
export const DEFAULT_BASE_URL = "example.com";
/**
 * Base domain that `hypercore install` passes as a flag to the first node. Flags normally override the
 * cluster's value, but a flag with this value does not.
 */
export const INSTALLED_BASE_URL = "localhost";
/** Whether nodes reschedule the standalone workloads of a failed node, unless a flag or a setting says otherwise. */
export const DEFAULT_RESPAWN = true;
/** Maximum value of the setting `hsts`: two years, in seconds. */
export const MAX_HSTS_SECONDS = 2 * 366 * 86_400;

/** ACME directory URLs of well-known certificate authorities, by name. */
const AUTHORITIES: Readonly<Record<string, string>> = {
  "letsencrypt": "https://acme-v02.api.letsencrypt.org/directory",
  "letsencrypt-staging": "https://acme-staging-v02.api.letsencrypt.org/directory",
};
/** Seconds per unit of `hsts`, the largest first. */
const UNITS: Readonly<Record<string, number>> = { d: 86_400, h: 3_600, m: 60, s: 1 };

interface Definition {
  /** Returns a value in its canonical form. Throws an Error with the reason if it is invalid. */
  parse(text: string): string;
  /** Whether the setting can have several values. */
  isList?: true;
}

export const SETTINGS: Readonly<Record<SettingName, Definition>> = {
  "acme": { parse: parseAuthority },
  "acme-email": { parse: parseEmail },
  "acme-eab": { parse: parseAccountBinding },
  "cluster-base-url": { parse: parseDomain },
  "e2b-hosts": { parse: checkE2bHost, isList: true },
  "hsts": { parse: (text: string) => hstsText(hstsSeconds(text)) },
  "registry-mirror": { parse: parseMirror, isList: true },
  "respawn-on-node-failure": { parse: checkBoolean },
  "trusted-proxy": { parse: checkNetwork, isList: true },
};

export const SETTING_NAMES = Object.keys(SETTINGS) as SettingName[];

/** The settings for which the flags of a cluster's first node are the defaults of all other nodes. */
export const INHERITED_SETTINGS: readonly SettingName[] = ["cluster-base-url", "respawn-on-node-failure"];

export function isSettingName(text: string): text is SettingName {
  return Object.hasOwn(SETTINGS, text);
}

/** Returns the ACME directory URL for a value of the setting `acme`. */
export function directoryOf(authority: string): string {
  return Object.hasOwn(AUTHORITIES, authority) ? AUTHORITIES[authority] : authority;
}

/**
 * Splits a value of the setting `acme-eab` into key id and key. Throws an Error, which does not contain the
 * value, if the value is invalid.
 */
export function accountBindingOf(text: string): { kid: string; key: string } {
  const [, kid, key] = /^(.+):([\w-]+)=*$/.exec(text) ?? [];
  if (key === undefined) throw new Error("must be KID:KEY as given by the authority, or @file");
  return { kid, key };
}

/** Splits a value of the setting `registry-mirror` into the registry's host and the mirror's URL. */
export function mirrorOf(text: string): { registry: string; url: string } {
  const equals = text.indexOf("=");
  if (equals < 1) throw new Error(`"${text}" is not HOST=URL, such as docker.io=https://mirror.example.org`);
  return { registry: text.slice(0, equals), url: text.slice(equals + 1) };
}

/**
 * Converts a value of the setting `hsts`, such as `365d`, to seconds. Throws an Error if the value is
 * invalid.
 */
export function hstsSeconds(text: string): number {
  const [, count, unit] = /^(\d{1,9})([dhms])$/.exec(text) ?? [];
  const seconds = Number(count) * UNITS[unit];
  if (seconds <= MAX_HSTS_SECONDS) return seconds;
  throw new Error(`"${text}" is not a time from 0s to ${hstsText(MAX_HSTS_SECONDS)}`);
}

/** Formats a whole number of seconds as a value of the setting `hsts`, such as `365d`. */
export function hstsText(seconds: number): string {
  const unit = Object.keys(UNITS).find((unit) => seconds > 0 && seconds % UNITS[unit] === 0) ?? "s";
  return `${seconds / UNITS[unit]}${unit}`;
}

function parseAuthority(text: string): string {
  const url = directoryOf(text);
  const names = Object.keys(AUTHORITIES);
  if (URL.parse(url)?.protocol !== "https:") {
    throw new Error(`"${text}" is neither ${names.join(", ")} nor the https:// URL of an ACME directory`);
  }
  return names.find((name) => AUTHORITIES[name] === url) ?? url;
}

function parseEmail(text: string): string {
  if (!/^[^\s@,]+@[^\s@,]+$/.test(text)) throw new Error(`"${text}" is not an e-mail address`);
  return text;
}

function parseAccountBinding(text: string): string {
  const { kid, key } = accountBindingOf(text.trim());
  return `${kid}:${key}`;
}

function parseDomain(text: string): string {
  const domain = text.toLowerCase();
  if (!isHostName(domain)) throw new Error(`"${text}" is not a domain name`);
  return domain;
}

function parseMirror(text: string): string {
  const { url } = mirrorOf(text);
  if (!/^https?:$/.test(URL.parse(url)?.protocol ?? "")) throw new Error(`"${url}" is not an http(s) URL`);
  return text;
}

function checkBoolean(text: string): string {
  if (text !== "true" && text !== "false") throw new Error(`"${text}" is neither true nor false`);
  return text;
}

function checkE2bHost(text: string): string {
  if (text !== "api" && text !== "previews") throw new Error(`"${text}" is neither api nor previews`);
  return text;
}

function checkNetwork(text: string): string {
  parseNetwork(text);
  return text;
}
