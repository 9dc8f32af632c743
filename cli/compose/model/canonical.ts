import { entriesOf, invalid, isNull, itemsOf, type Mapping, textOf, type Value } from "../value.ts";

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
  build: { "": (value) => wrapped(value, "context"), args: pairs, labels: pairs, additional_contexts: pairs },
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

/** Wraps a scalar in a mapping, as the value of `key`. */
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
