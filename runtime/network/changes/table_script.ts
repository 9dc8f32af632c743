/**
 * Generates the nft commands that change a table from one content to another, and compares a desired content
 * with the kernel's table.
 */

import { sha256Hex } from "../../lib/digests.ts";

/** A chain of an nft table. */
export interface Chain {
  name: string;
  /** Declaration of a base chain, such as `type nat hook prerouting priority dstnat`; absent for a regular chain. */
  hook?: string;
  /** Rules in nft's syntax, without comments. */
  rules: readonly string[];
  /**
   * The nft sets that the rules use. Other chains of the table may use these sets too, without listing them.
   */
  sets?: readonly NamedSet[];
}

/**
 * A named nft set or map. Data that changes with workloads belongs in a set, because set elements can be
 * changed individually.
 */
export interface NamedSet {
  name: string;
  /**
   * Argument of `typeof`, such as `ip saddr . tcp dport`, or `ip daddr : ip daddr` for a map. A set with a
   * given name must always have the same type.
   */
  type: string;
  /**
   * Elements exactly as `nft --numeric-protocol` lists them, without ranges. The elements of a map are `KEY :
   * VALUE`, with one value per key.
   */
  elements: readonly string[];
}

/**
 * The chains and sets of an nft table, by name. Each rule carries a digest of its chain as a comment, which
 * reveals outdated rules and rules added by other programs.
 */
export interface TableContent {
  chains: ReadonlyMap<string, { hook?: string; rules: readonly string[]; digest: string }>;
  sets: ReadonlyMap<string, { type: string; elements: ReadonlySet<string> }>;
}

/** The content of an nft table, and the declarations of additional sets. */
export interface TableDefinition {
  content: TableContent;
  declarations: readonly string[];
}

/** Returns the content of a table with these chains. */
export function contentOf(chains: readonly Chain[]): TableContent {
  const sets = chains.flatMap(({ sets = [] }) => sets);
  return {
    chains: new Map(chains.map(({ name, hook, rules }) => {
      const digest = sha256Hex(JSON.stringify([name, hook, rules]));
      return [name, { hook, rules, digest: digest.slice(0, 16) }];
    })),
    sets: new Map(sets.map(({ name, type, elements }) => [name, { type, elements: new Set(elements) }])),
  };
}

/**
 * Returns the nft commands that replace a table regardless of its current content, or remove the table if
 * there are no chains. `table` is `FAMILY NAME`.
 */
export function replacement(table: string, definition: TableDefinition): string[] {
  const removal = [`table ${table}`, `delete table ${table}`];
  return definition.content.chains.size === 0 ? removal : [...removal, ...filling(table, definition)];
}

/** Returns the nft commands that create a table. They fail if the table exists. */
export function creation(table: string, definition: TableDefinition): string[] {
  return [`create table ${table}`, ...filling(table, definition)];
}

function filling(table: string, { content, declarations }: TableDefinition): string[] {
  return [`table ${table} {`, ...declarations, "}", ...difference(table, { after: content })];
}

/**
 * Returns whether {@linkcode difference} can update an nft table from `before` to `after` in place. That
 * requires that the table is neither created nor removed, and that no chain changes its hook.
 */
export function canChange(before: TableContent, after: TableContent): boolean {
  return (before.chains.size === 0) === (after.chains.size === 0) &&
    after.chains.entries().every(([name, { hook }]) => (before.chains.get(name) ?? { hook }).hook === hook);
}

/**
 * Returns the nft commands that change only the elements, sets and chains that differ. An existing chain
 * keeps its hook, so that no packet slips through while its rules are replaced.
 */
export function difference(
  table: string,
  { before = contentOf([]), after }: { before?: TableContent; after: TableContent },
): string[] {
  const outdated = [...before.chains].filter(([name, { digest }]) =>
    after.chains.get(name)?.digest !== digest
  );
  const written = [...after.chains].filter(([name, { digest }]) =>
    before.chains.get(name)?.digest !== digest
  );
  const missing = <T>(from: ReadonlyMap<string, T>, others: ReadonlyMap<string, T>) =>
    [...from].filter(([name]) => !others.has(name));
  return [
    ...outdated.map(([name]) => `flush chain ${table} ${name}`),
    ...missing(before.chains, after.chains).map(([name]) => `delete chain ${table} ${name}`),
    ...missing(before.sets, after.sets).map(([name, { type }]) => `delete ${kindOf(type)} ${table} ${name}`),
    ...missing(after.sets, before.sets).map(([name, { type }]) =>
      `add ${kindOf(type)} ${table} ${name} { typeof ${type}; }`
    ),
    ...[...after.sets].flatMap(([name, { elements }]) =>
      elementChanges(`${table} ${name}`, { before: before.sets.get(name)?.elements, after: elements })
    ),
    ...missing(after.chains, before.chains).map(([name, { hook }]) =>
      `add chain ${table} ${name}${hook === undefined ? "" : ` { ${hook}; policy accept; }`}`
    ),
    ...written.flatMap(([name, { rules, digest }]) =>
      rules.map((rule) => `add rule ${table} ${name} ${rule} comment "${digest}"`)
    ),
  ];
}

/**
 * Returns whether the output of `nft list table` has exactly the rules and elements of a desired content.
 * Additional sets in the output are ignored.
 */
export function isListed({ chains, sets }: TableContent, listing: string): boolean {
  const blocks = Array.from(listing.matchAll(/^\t(chain|set|map) (\S+) \{\n([^]*?)^\t\}/gm));
  const rulesOf = (body: string) => body.match(/^\t\t(?!type \w+ hook )\S.*$/gm) ?? [];
  const bodies = new Map(blocks.map(([, kind, name, body]) => [`${kind} ${name}`, body]));
  const hasForeignRules = blocks.some(([, kind, name, body]) =>
    kind === "chain" && !chains.has(name) && rulesOf(body).length > 0
  );
  return !hasForeignRules && chains.entries().every(([name, { rules, digest }]) => {
    const listed = rulesOf(bodies.get(`chain ${name}`) ?? "");
    return listed.length === rules.length && listed.every((rule) => rule.endsWith(`comment "${digest}"`));
  }) && sets.entries().every(([name, { type, elements }]) => {
    const body = bodies.get(`${kindOf(type)} ${name}`) ?? "";
    const listed = /elements = \{ ([^}]*) \}/.exec(body)?.[1].split(/,\s+/) ?? [];
    return listed.length === elements.size && listed.every((element) => elements.has(element));
  });
}

function elementChanges(
  set: string,
  { before = new Set(), after }: { before?: ReadonlySet<string>; after: ReadonlySet<string> },
): string[] {
  const removed = Array.from(before.difference(after), (element) => element.split(" : ")[0]);
  const command = (verb: string, elements: string[]) =>
    elements.length === 0 ? [] : [`${verb} element ${set} { ${elements.join(", ")} }`];
  return [...command("delete", removed), ...command("add", [...after.difference(before)])];
}

function kindOf(type: string): "set" | "map" {
  return type.includes(" : ") ? "map" : "set";
}
