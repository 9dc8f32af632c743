import { booleanOf, entryOf, textOf, type Value } from "../value.ts";

/**
 * Returns the name of a volume, network, secret or config that exists outside the application (`external`). Returns undefined for
 * one that the application owns. Older files give the name as `external: {name: NAME}`.
 */
export function externalName(definition: Value, key: string): string | undefined {
  const external = entryOf(definition, "external");
  if (external === undefined || (external.kind !== "mapping" && !booleanOf(external))) return undefined;
  const name = entryOf(definition, "name") ??
    (external.kind === "mapping" ? entryOf(external, "name") : undefined);
  return name === undefined ? key : textOf(name);
}

/** Returns the name that Compose gives the volume, network, secret or config with this key and definition. */
export function definedName(
  definition: Value | undefined,
  { key, application }: { key: string; application: string },
): string {
  const given = entryOf(definition, "name");
  return (definition && externalName(definition, key)) ?? (given && textOf(given) || `${application}_${key}`);
}
