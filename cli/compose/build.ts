import { resolve } from "node:path";
import { printable } from "../parse/printable.ts";
import type { Project } from "./service_draft.ts";
import type { ImageBuild } from "./types.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  type Mapping,
  requiredEntry,
  textOf,
  textsOf,
  type Value,
} from "./value.ts";

/** Converts one key of a `build` section to command-line flags of the image builder. */
type ReadArguments = (value: Value, project: Pick<Project, "model" | "notes">) => string[];

/** Supported keys of `build`, with their conversion to flags of docker, podman and buildah. */
const FLAGS: Readonly<Record<string, ReadArguments>> = {
  args: (value) =>
    [...entriesOf(value)].flatMap((
      [name, entry],
    ) => ["--build-arg", isNull(entry) ? name : `${name}=${textOf(entry)}`]),
  labels: (value) =>
    [...entriesOf(value)].flatMap((
      [name, entry],
    ) => ["--label", `${name}=${isNull(entry) ? "" : textOf(entry)}`]),
  additional_contexts: (value) =>
    [...entriesOf(value)].flatMap(([name, entry]) => ["--build-context", `${name}=${contextOf(entry)}`]),
  target: (value) => ["--target", textOf(value)],
  network: (value) => ["--network", textOf(value)],
  shm_size: (value) => ["--shm-size", textOf(value)],
  cache_from: (value) => textsOf(value).flatMap((text) => ["--cache-from", text]),
  cache_to: (value) => textsOf(value).flatMap((text) => ["--cache-to", text]),
  ssh: (value) => textsOf(value).flatMap((text) => ["--ssh", text]),
  tags: withoutEffect,
  secrets: (value, { model }) => itemsOf(value).flatMap((item) => ["--secret", secretOf(item, model)]),
  ulimits: (value) =>
    [...entriesOf(value)].flatMap(([name, limit]) => ["--ulimit", `${name}=${limitOf(limit)}`]),
  no_cache_filter: withoutEffect,
  provenance: withoutEffect,
  sbom: withoutEffect,
  extra_hosts: (value) => textsOf(value).flatMap((text) => ["--add-host", text]),
  no_cache: (value) => booleanOf(value) ? ["--no-cache"] : [],
  pull: (value) => booleanOf(value) ? ["--pull"] : [],
  platforms(value) {
    const platforms = itemsOf(value).map(textOf);
    if (platforms.length > 1) throw invalid(value, "an image is built for one platform");
    return platforms.flatMap((text) => ["--platform", text]);
  },
};

/** Converts the `build` section of a service to the arguments of the image builder. */
export function buildOf(
  value: Value,
  { image, project }: { image: string; project: Pick<Project, "model" | "notes"> },
): ImageBuild {
  const given: string[] = [];
  for (const [key, entry] of entriesOf(value)) {
    if (
      isNull(entry) || key.startsWith("x-") || ["context", "dockerfile", "dockerfile_inline"].includes(key)
    ) continue;
    if (!Object.hasOwn(FLAGS, key)) throw invalid(entry, "the key is not supported");
    given.push(...FLAGS[key](entry, project));
  }
  const context = entryOf(value, "context");
  const folder = context === undefined ? value.source.folder : contextOf(context);
  const inline = entryOf(value, "dockerfile_inline");
  const file = entryOf(value, "dockerfile");
  if (inline !== undefined && file !== undefined) {
    throw invalid(inline, "a build has either dockerfile or dockerfile_inline");
  }
  if (file !== undefined) given.push("--file", isUrl(folder) ? textOf(file) : resolve(folder, textOf(file)));
  if (inline !== undefined) given.push("--file", "-");
  return {
    image,
    arguments: [...given, "--tag", image, folder],
    ...(inline !== undefined && { dockerfile: textOf(inline) }),
  };
}

function withoutEffect(value: Value, { notes }: Pick<Project, "notes">): string[] {
  notes.add(value, "it has no effect");
  return [];
}

/** Returns the value of the builder's `--secret` flag for a build secret, such as `id=token,env=TOKEN`. */
function secretOf(item: Value, model: Mapping): string {
  const isLong = item.kind === "mapping";
  const name = textOf(isLong ? requiredEntry(item, "source") : item);
  const target = isLong ? entryOf(item, "target") : undefined;
  const definition = entriesOf(entryOf(model, "secrets")).get(name);
  if (definition === undefined) throw invalid(item, `there is no "${printable(name)}" below secrets`);
  const id = target === undefined ? name : textOf(target);
  const variable = entryOf(definition, "environment");
  if (variable !== undefined) return `id=${id},env=${textOf(variable)}`;
  const file = requiredEntry(definition, "file");
  return `id=${id},src=${resolve(file.source.folder, textOf(file))}`;
}

function limitOf(limit: Value): string {
  if (limit.kind === "scalar") return textOf(limit);
  return ["soft", "hard"].map((key) => textOf(requiredEntry(limit, key))).join(":");
}

/** Returns the absolute path or the URL of a build context. */
function contextOf(value: Value): string {
  const text = textOf(value);
  if (text.startsWith("service:")) {
    throw invalid(value, `"${printable(text)}": images of other services are not supported`);
  }
  return isUrl(text) ? text : resolve(value.source.folder, text);
}

function isUrl(text: string): boolean {
  return /^([a-z][a-z0-9+-]*:\/\/|git@|github\.com\/)/.test(text);
}
