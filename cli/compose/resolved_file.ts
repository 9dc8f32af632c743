/** A project as one Compose file that depends on no variable, other Compose file, env file or working directory. */

import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { serviceNameOf } from "../parse/values.ts";
import { isUrl } from "./build.ts";
import { readModel } from "./outline.ts";
import type { Variables } from "./model/variables.ts";
import { definedName } from "./service/external.ts";
import { volumeEntry } from "./service/volume_entry.ts";
import type { ComposeInput } from "./types.ts";
import { entriesOf, entryOf, isNull, itemsOf, plain, textOf, textsOf, type Value } from "./value.ts";

type Section = Record<string, unknown>;

/**
 * The content of a resolved Compose file. The strings are already interpolated, so `$` must be doubled when
 * writing them.
 */
export type ResolvedFile =
  & { name: string; services: Record<string, Section> }
  & Partial<Record<Kind, Record<string, Section>>>;

const KINDS = ["networks", "volumes", "secrets", "configs"] as const;
type Kind = typeof KINDS[number];

/**
 * Returns a resolved Compose file with the given services and the top-level definitions that they use. The
 * services must have been read from the same `input`. Also returns the profiles of all services.
 */
export function readResolvedFile(
  input: ComposeInput,
  services: readonly Service[],
): { file: ResolvedFile; profiles: string[] } {
  const { model, name, composeName, variables } = readModel(input);
  const file: ResolvedFile = { name: composeName, services: {} };
  const sections = entriesOf(entryOf(model, "services"));
  for (const [key, section] of sections) {
    const service = services.find(({ name }) => name === serviceNameOf(key));
    if (service === undefined) continue;
    file.services[key] = resolvedService(section, { service, variables });
    for (const kind of KINDS) {
      for (const key of usedKeys(section, kind)) {
        const definition = entryOf(entryOf(model, kind), key);
        (file[kind] ??= {})[key] = resolvedDefinition(definition, { key, application: name, variables });
      }
    }
  }
  const profiles = [...sections.values()].flatMap((each) => entryOf(each, "profiles") ?? []).flatMap(textsOf);
  return { file, profiles: [...new Set(profiles)].sort() };
}

function resolvedService(
  section: Value,
  { service, variables }: { service: Service; variables: Variables },
): Section {
  const { env } = service.template;
  const build = entryOf(section, "build");
  const volumes = entryOf(section, "volumes");
  return {
    ...sectionOf(section),
    build: build && resolvedBuild(build, variables),
    depends_on: mapEntries(
      entryOf(section, "depends_on"),
      (options) => ({ condition: "service_started", ...sectionOf(options) }),
    ),
    env_file: undefined,
    environment: env.length === 0 ? undefined : Object.fromEntries(env.map((entry) => entry.split(/=(.*)/s))),
    volumes: volumes && itemsOf(volumes).map((item) => resolvedMount(item, variables)),
  };
}

function resolvedBuild(build: Value, variables: Variables): Section {
  const contextOf = (value: Value) =>
    isUrl(textOf(value)) ? textOf(value) : variables.localPath(textOf(value), value);
  const context = entryOf(build, "context");
  return {
    ...sectionOf(build),
    context: context === undefined ? build.source.projectFolder : contextOf(context),
    additional_contexts: mapEntries(entryOf(build, "additional_contexts"), contextOf),
  };
}

/** Returns an entry of `volumes` in its long form. */
function resolvedMount(item: Value, variables: Variables): Section {
  const { type, source: given, target, isReadOnly, ignored, bind, volume } = volumeEntry(item);
  const source = type === "bind" ? variables.localPath(given!, item) : given;
  if (item.kind === "mapping") return { ...sectionOf(item), source };
  const selinux = ignored.find((option) => option.toLowerCase() === "z");
  const options = type === "bind"
    ? { create_host_path: true, propagation: bind.propagation || undefined, selinux }
    : { nocopy: volume.noCopy };
  return { type, source, target, read_only: isReadOnly || undefined, [type]: options };
}

function resolvedDefinition(
  definition: Value | undefined,
  { variables, ...owner }: { key: string; application: string; variables: Variables },
): Section {
  const file = entryOf(definition, "file");
  const options = entryOf(definition, "driver_opts");
  const device = entryOf(options, "device");
  return {
    ...sectionOf(definition),
    name: definedName(definition, owner),
    file: file && variables.localPath(textOf(file), file),
    ...device && /^[.~]/.test(textOf(device)) &&
      {
        driver_opts: { ...sectionOf(options), device: variables.localPath(textOf(device), device) },
      },
  };
}

/**
 * Returns the keys of the Compose file's top-level definitions of one kind, such as networks or volumes, that
 * a service uses.
 */
function usedKeys(section: Value, kind: Kind): string[] {
  const value = entryOf(section, kind);
  if (kind === "networks") {
    return value ?? entryOf(section, "network_mode") ? [...entriesOf(value).keys()] : ["default"];
  }
  if (kind === "volumes") {
    return itemsOf(value).map(volumeEntry).flatMap(({ type, source }) => type === "volume" && source || []);
  }
  return [...itemsOf(value), ...itemsOf(entryOf(entryOf(section, "build"), kind))]
    .map((item) => textOf(item.kind === "mapping" ? entryOf(item, "source")! : item));
}

/** Returns a mapping as plain data, without its empty keys. */
function sectionOf(value: Value | undefined): Section {
  return mapEntries(value, (entry) => isNull(entry) ? undefined : plain(entry)) ?? {};
}

function mapEntries(value: Value | undefined, convert: (entry: Value) => unknown): Section | undefined {
  return value && Object.fromEntries(Array.from(entriesOf(value), ([key, entry]) => [key, convert(entry)]));
}
