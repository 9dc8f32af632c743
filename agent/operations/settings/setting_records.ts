import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { SettingRecordSchema } from "../../../proto/gen/hypercore/v1/settings_pb.ts";
import { bareHost, isLoopback } from "../../../runtime/lib/hosts.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import type { SettingName, SettingValues } from "../../config.ts";
import {
  accountBindingOf,
  DEFAULT_RESPAWN,
  INHERITED_SETTINGS,
  INSTALLED_BASE_URL,
  mirrorOf,
  SETTING_NAMES,
  SETTINGS,
} from "../../settings/definitions.ts";
import type { ClusterSettings } from "../../settings/mod.ts";

export const SETTING_PREFIX = "setting/";
/** Prefix of the records with the flags of the cluster's first node; see {@linkcode INHERITED_SETTINGS}. */
export const INHERITED_PREFIX = `${SETTING_PREFIX}first-node/` as const;
/** Maximum number of values per setting, and maximum length of a value in characters. */
export const MAX_SETTING_VALUES = 256, MAX_VALUE_CHARS = 1_024;

type StoredSettings = Omit<ClusterSettings, "isComplete">;
type ReadableRecords = Pick<RecordStore, "get" | "read" | "table">;

/** Returns the cluster's settings from this node's records. A setting that is not set has the first node's value, if any. */
export function readSettings(records: ReadableRecords): StoredSettings {
  const all = readRecords(records, { prefix: SETTING_PREFIX, names: SETTING_NAMES });
  const names = INHERITED_SETTINGS.filter((name) => !(name in all.inForce));
  const inherited = readRecords(records, { prefix: INHERITED_PREFIX, names });
  for (const name of names) {
    const quarantined = inherited.suspended[name];
    // "localhost" grants nothing, so the revocation of the first node need not change the URLs.
    const values = quarantined?.[0] === INSTALLED_BASE_URL ? quarantined : inherited.inForce[name];
    if (values !== undefined) all.inForce[name] = values;
    else if (quarantined !== undefined) all.suspended[name] ??= quarantined;
  }
  return all;
}

/** Stores the flags of the cluster's first node for the other nodes to inherit. Writes only what has changed. */
export async function shareFlags(
  records: ReadableRecords & Pick<RecordStore, "put" | "remove">,
  flags: SettingValues,
): Promise<void> {
  const { inForce } = readRecords(records, { prefix: INHERITED_PREFIX, names: INHERITED_SETTINGS });
  for (const name of INHERITED_SETTINGS) {
    const [value] = flags[name] ?? [];
    const isDefault = value === undefined ||
      name === "respawn-on-node-failure" && value === `${DEFAULT_RESPAWN}`;
    if (!isDefault && value === inForce[name]?.[0]) continue;
    await writeSetting(records, { prefix: INHERITED_PREFIX, name, values: isDefault ? [] : [value] });
  }
}

function readRecords(
  records: ReadableRecords,
  { prefix, names }: { prefix: string; names: readonly SettingName[] },
): StoredSettings {
  const all: StoredSettings = { inForce: {}, suspended: {} };
  for (const name of names) {
    const record = records.table.get(prefix + name);
    if (record?.value === undefined) continue;
    const values = records.read(record, (value) => decodeSetting(name, value));
    all[values && records.get(record.key) ? "inForce" : "suspended"][name] = values ?? [];
  }
  return all;
}

/** Stores a setting's values, as returned by {@linkcode parseValues}. An empty list removes the setting. */
export async function writeSetting(
  records: Pick<RecordStore, "put" | "remove">,
  { prefix = SETTING_PREFIX, name, values }: {
    prefix?: `setting/${string}`;
    name: SettingName;
    values: string[];
  },
): Promise<void> {
  if (values.length === 0) return await records.remove(prefix + name);
  const value = toBinary(SettingRecordSchema, create(SettingRecordSchema, { values }));
  await records.put(`${prefix}${name}`, value, { isSecret: true });
}

/**
 * Decodes the values in a setting's record. Throws an Error if they are invalid, because a hostile member may
 * have written anything.
 */
export function decodeSetting(name: SettingName, value: Uint8Array): string[] {
  const values = parseValues(name, fromBinary(SettingRecordSchema, value).values);
  if (values.length === 0) throw new Error("it has no value");
  return values;
}

/**
 * Validates the values of a cluster setting, and returns them in canonical form. Throws an Error with the
 * reason if a value is invalid.
 */
export function parseValues(name: SettingName, given: readonly string[]): string[] {
  const { parse, isList } = SETTINGS[name];
  if (given.length > (isList ? MAX_SETTING_VALUES : 1)) {
    throw new Error(isList ? `it takes at most ${MAX_SETTING_VALUES} values` : "it takes one value");
  }
  if (given.some((text) => text.length > MAX_VALUE_CHARS || /[^\x21-\x7e]/.test(text))) {
    throw new Error(`a value must have at most ${MAX_VALUE_CHARS} ASCII characters, and no spaces`);
  }
  const values = [...new Set(given.map((text) => parse(text)))];
  if (name === "registry-mirror") values.forEach(checkCommonMirror);
  return values;
}

/** Returns a setting's values in the form that clients may see, with secrets masked. */
export function shownValues(name: SettingName, values: readonly string[]): string[] {
  return values.map((text) => name === "acme-eab" ? `${accountBindingOf(text).kid}:…` : text);
}

/**
 * Validates a registry mirror for the whole cluster. Throws an Error if the mirror would make pulls fail on
 * some nodes, would match no image, or would reveal a password to all clients.
 */
function checkCommonMirror(text: string): void {
  const { registry } = mirrorOf(text);
  const url = new URL(mirrorOf(text).url);
  if (url.username + url.password !== "") {
    throw new Error(
      `the URL of a registry mirror must not contain a password; store the password with "${commandLine`hypercore login ${url.host}`}"`,
    );
  }
  if (!/^([\w.-]+|\[[\da-f:]+\])(:\d+)?$/i.test(registry)) {
    throw new Error(`"${registry}" is not the host of a registry, such as docker.io`);
  }
  if (url.protocol === "http:" && !isLoopback(bareHost(url))) {
    throw new Error(
      `plain HTTP to ${url.host} cannot be allowed for the whole cluster; use https://, or give each agent --registry-mirror and --insecure-registry`,
    );
  }
}
