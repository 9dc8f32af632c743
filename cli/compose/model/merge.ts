import { resolve } from "node:path";
import {
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  type List,
  type Mapping,
  plain,
  requiredEntry,
  textOf,
  textsOf,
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
]);

/**
 * Functions that return the path that a list item mounts or reads, by the key pattern of the list. Items with the same path are
 * duplicates, and only the last one is kept. In other lists, only equal items are duplicates.
 */
const IDENTITIES: Readonly<Record<string, (item: Value) => string>> = {
  "services.*.volumes": targetOf,
  "services.*.secrets": (item) => contentTarget(item, "/run/secrets/"),
  "services.*.configs": (item) => contentTarget(item, "/"),
  "services.*.devices": (item) =>
    item.kind === "mapping"
      ? textOf(entryOf(item, "target") ?? requiredEntry(item, "source"))
      : textOf(item).split(":", 2).at(-1)!,
  "services.*.env_file": (item) =>
    resolve(item.source.folder, textOf(item.kind === "mapping" ? requiredEntry(item, "path") : item)),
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
 * `!override` replaces a value as a whole, `!reset` removes it. The result keeps the tags of `override`, because they apply to
 * each of its bases: included files, extended services and earlier files.
 */
export function mergeFiles(base: Mapping, override: Mapping): Mapping {
  return mergeMappings(completed(base), override, "");
}

/** Merges two definitions of a service. Values in `override` take precedence. */
export function mergeServices(base: Value, override: Value): Value {
  return merge(complete(base, "services.*"), override, "services.*");
}

/**
 * Removes values tagged `!reset`, and all tags, from a merged file. If a service mounts several volumes, secrets or configs at the same path,
 * keeps only the last one.
 */
export function completed(model: Mapping): Mapping {
  return complete(model, "") as Mapping;
}

function complete(tagged: Value, pattern: string): Value {
  const value = { ...tagged, tag: undefined };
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
    if (pattern === "services.*.ulimits.*") return override;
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
    entries.set(key, earlier === undefined ? value : merge(earlier, value, below(pattern, key)));
  }
  // A build without `context` uses the directory of the project that first defines it.
  return { ...pattern === "services.*.build" ? base : override, entries };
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
 * Converts a Compose file to a canonical form, so that the definitions in several files can be merged. For example, `environment` may be
 * a list or a mapping in a Compose file, and becomes a mapping.
 */
export function canonicalFile(document: Mapping): Mapping {
  return canonical(document, FILE) as Mapping;
}

type Convert = (value: Value) => Value;
/**
 * Converters for the values of a mapping, by key; "*" stands for any key. The converter with the key "" applies to the mapping
 * itself, and runs first.
 */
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
    ssh: (value) => pairs(list(value)),
  },
  configs: list,
  depends_on: dependencies,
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

const DEFINITIONS: Shape = { "*": { labels: pairs } };
const FILE: Shape = {
  services: { "*": SERVICE },
  networks: DEFINITIONS,
  volumes: DEFINITIONS,
  secrets: DEFINITIONS,
  configs: DEFINITIONS,
};

function canonical(value: Value, shape: Shape): Value {
  const own = shape[""] as Convert | undefined;
  const converted = own === undefined ? value : own(value);
  if (isNull(converted)) return converted;
  const entries = new Map([...entriesOf(converted)].map(([key, entry]) => {
    const change = Object.hasOwn(shape, key) ? shape[key] : shape["*"];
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

/** Converts the list form of `depends_on` to a mapping. Its defaults are explicit, because they override earlier files. */
function dependencies(value: Value): Value {
  if (value.kind === "mapping") return value;
  const entries = [...entriesOf(names(value))].map(([name, item]): [string, Value] => {
    const defaults = new Map<string, Value>([
      ["condition", { ...item, kind: "scalar", value: "service_started" }],
      ["required", { ...item, kind: "scalar", value: true }],
    ]);
    return [name, { ...item, kind: "mapping", entries: defaults }];
  });
  return { ...value, kind: "mapping", entries: new Map(entries) };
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

/** Converts `extra_hosts` to a list of `name=address`. A name with several addresses gets one item per address. */
function hostList(value: Value): Value {
  if (value.kind === "scalar") return value;
  const hosts = value.kind === "mapping"
    ? [...value.entries].map(([name, entry]) => ({ item: entry, name, addresses: textsOf(list(entry)) }))
    : value.items.map((item) => {
      const [name, addresses = ""] = textOf(item).split(/[:=](.*)/s);
      return { item, name, addresses: addresses.split(",") };
    });
  const items = hosts.flatMap(({ item, name, addresses }) =>
    addresses.map((address): Value => ({ ...item, kind: "scalar", value: `${name}=${address}` }))
  );
  return { ...value, kind: "list", items };
}
