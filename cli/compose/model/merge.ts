import {
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  type List,
  type Mapping,
  plain,
  textOf,
  type Value,
} from "../value.ts";
import { targetOf } from "../volume_syntax.ts";

/**
 * Key patterns of values that are never merged: a later file replaces the whole value, even with an empty
 * one. For example, an empty `command` selects the image's command, and an environment variable without a
 * value is taken from the user's environment.
 */
const REPLACED: ReadonlySet<string> = new Set([
  "services.*.build.args.*",
  "services.*.command",
  "services.*.entrypoint",
  "services.*.environment.*",
  "services.*.healthcheck.test",
  "services.*.labels.*",
  "services.*.ulimits.*",
]);

/**
 * Functions that return the mount path of a list item, by the key pattern of the list. Items with the same mount path are
 * duplicates, and only the last one is kept. In other lists, only equal items are duplicates.
 */
const IDENTITIES: Readonly<Record<string, (item: Value) => string>> = {
  "services.*.volumes": targetOf,
  "services.*.secrets": (item) => contentTarget(item, "/run/secrets/"),
  "services.*.configs": (item) => contentTarget(item, "/"),
};

/** Mappings with user-defined keys, such as `services`. Key patterns contain `*` in place of these keys: `services.*.volumes`. */
const SECTIONS: ReadonlySet<string> = new Set([
  "services",
  "networks",
  "volumes",
  "secrets",
  "configs",
  "services.*.build.args",
  "services.*.environment",
  "services.*.labels",
  "services.*.ulimits",
]);

/**
 * Merges a file into earlier ones by the rules of Compose: mappings are merged, lists are joined, other values are replaced.
 * `!override` replaces a value as a whole, `!reset` removes it.
 */
export function mergeFiles(base: Mapping, override: Mapping): Mapping {
  return mergeMappings(base, override, "");
}

/** Merges two definitions of a service. Values in `override` take precedence. */
export function mergeServices(base: Value, override: Value): Value {
  return merge(base, override, "services.*");
}

/**
 * Removes values tagged `!reset` from a merged file. If a service mounts several volumes, secrets or configs at the same path,
 * keeps only the last one.
 */
export function completed(model: Mapping): Mapping {
  return complete(model, "") as Mapping;
}

function complete(value: Value, pattern: string): Value {
  if (value.kind === "scalar") return value;
  if (value.kind === "list") {
    const items = value.items.filter(({ tag }) => tag !== "reset").map((item) =>
      complete(item, `${pattern}[]`)
    );
    return { ...value, items: pattern in IDENTITIES ? distinct(items, IDENTITIES[pattern]) : items };
  }
  const kept = [...value.entries].filter(([, { tag }]) => tag !== "reset");
  return {
    ...value,
    entries: new Map(kept.map(([key, entry]) => [key, complete(entry, below(pattern, key))])),
  };
}

function merge(base: Value, override: Value, pattern: string): Value {
  if (override.tag !== undefined || REPLACED.has(pattern)) return override;
  if (isNull(override)) return base;
  if (isNull(base)) return override;
  if (base.kind !== override.kind) {
    throw invalid(
      override,
      `it is a ${override.kind}, but a ${base.kind} in ${base.source.file}:${base.line}`,
    );
  }
  if (base.kind === "mapping") return mergeMappings(base, override as Mapping, pattern);
  return base.kind === "list" ? joinLists(base, override as List, pattern) : override;
}

function mergeMappings(base: Mapping, override: Mapping, pattern: string): Mapping {
  const entries = new Map(base.entries);
  if (pattern === "services.*.logging" && isOtherDriver(base, override)) entries.delete("options");
  for (const [key, value] of override.entries) {
    const earlier = entries.get(key);
    if (value.tag === "reset") entries.delete(key);
    else if (earlier === undefined) entries.set(key, value);
    else entries.set(key, merge(earlier, value, below(pattern, key)));
  }
  return { ...override, entries };
}

function isOtherDriver(base: Mapping, override: Mapping): boolean {
  const [before, after] = [base, override].map((each) => entryOf(each, "driver"));
  return before !== undefined && after !== undefined && textOf(before) !== textOf(after);
}

function joinLists(base: List, override: List, pattern: string): List {
  const identity = IDENTITIES[pattern] ?? ((item: Value) => JSON.stringify(plain(item)));
  return { ...override, items: distinct([...base.items, ...override.items], identity) };
}

/** Removes duplicates: of several items with the same identity, keeps the last one, at the position of the first. */
function distinct(items: readonly Value[], identity: (item: Value) => string): Value[] {
  return [...new Map(items.map((item) => [identity(item), item])).values()];
}

/**
 * Returns the pattern for a key inside the mapping at `pattern`. Names that the user chooses become `*`, as
 * in `services.*.volumes`.
 */
function below(pattern: string, key: string): string {
  const name = SECTIONS.has(pattern) ? "*" : key;
  return pattern === "" ? name : `${pattern}.${name}`;
}

function contentTarget(item: Value, directory: string): string {
  if (item.kind !== "mapping") return `${directory}${textOf(item)}`;
  const target = entryOf(item, "target") ?? entryOf(item, "source");
  const text = target === undefined ? "" : textOf(target);
  return text.startsWith("/") ? text : `${directory}${text}`;
}

/**
 * Converts a service to a canonical form, so that its definitions in several files can be merged. For example, `environment` may be
 * a list or a mapping in a Compose file, and becomes a mapping.
 */
export function canonicalService(service: Value): Value {
  return canonical(service, SERVICE);
}

type Convert = (value: Value) => Value;
/** Converters for the values of a mapping, by key. The converter with the key "" applies to the mapping itself, and runs first. */
interface Shape {
  [key: string]: Convert | Shape;
}

const SERVICE: Shape = {
  annotations: pairs,
  build: {
    "": (value) => wrapped(value, "context"),
    args: pairs,
    labels: pairs,
    additional_contexts: pairs,
    extra_hosts: hostList,
  },
  configs: list,
  depends_on: names,
  deploy: { labels: pairs },
  dns: list,
  dns_opt: list,
  dns_search: list,
  env_file: list,
  environment: pairs,
  extends: (value) => wrapped(value, "service"),
  extra_hosts: hostList,
  label_file: list,
  labels: pairs,
  networks: names,
  secrets: list,
  sysctls: pairs,
  tmpfs: list,
};

function canonical(value: Value, shape: Shape): Value {
  const own = shape[""] as Convert | undefined;
  const converted = own === undefined ? value : own(value);
  if (isNull(converted)) return converted;
  const entries = new Map([...entriesOf(converted)].map(([key, entry]) => {
    const change = Object.hasOwn(shape, key) ? shape[key] : undefined;
    if (change === undefined || isNull(entry)) return [key, entry];
    return [
      key,
      typeof change === "function" ? { ...change(entry), tag: entry.tag } : canonical(entry, change),
    ];
  }));
  return { ...converted, kind: "mapping", entries };
}

/** Converts a scalar to the mapping `{ [key]: scalar }`. Returns any other value, and null, unchanged. */
function wrapped(value: Value, key: string): Value {
  if (value.kind !== "scalar" || isNull(value)) return value;
  return { ...value, kind: "mapping", entries: new Map([[key, value]]) };
}

/** Converts a scalar to a list with one item. */
function list(value: Value): Value {
  return value.kind === "scalar" ? { ...value, kind: "list", items: [value] } : value;
}

/** Converts a list of `KEY=value` and `KEY` to a mapping. */
function pairs(value: Value): Value {
  if (value.kind === "mapping") return value;
  return keyed(value, (item) => {
    const text = textOf(item);
    const equals = text.indexOf("=");
    if (equals === 0) throw invalid(item, "the name before = is missing");
    return equals === -1 ? [text, null] : [text.slice(0, equals), text.slice(equals + 1)];
  });
}

/** Converts a list of names to a mapping with empty values. */
function names(value: Value): Value {
  return value.kind === "mapping" ? value : keyed(value, (item) => [textOf(item), null]);
}

function keyed(value: Value, split: (item: Value) => [string, string | null]): Mapping {
  if (value.kind === "scalar") throw invalid(value, "it must be a mapping or a list");
  const entries = new Map<string, Value>();
  for (const item of itemsOf(value)) {
    const [key, text] = split(item);
    entries.set(key, { ...item, kind: "scalar", value: text, path: `${value.path}.${key}` });
  }
  return { ...value, kind: "mapping", entries };
}

/** Converts `extra_hosts` from a mapping to a list of `name=address`. A name with several addresses gets one item per address. */
function hostList(value: Value): Value {
  if (value.kind !== "mapping") return value;
  const items = [...value.entries].flatMap(([name, addresses]) =>
    (addresses.kind === "list" ? addresses.items : [addresses]).map((address): Value => ({
      ...address,
      kind: "scalar",
      value: `${name}=${textOf(address)}`,
    }))
  );
  return { ...value, kind: "list", items };
}
