import { basename, dirname, resolve } from "node:path";
import { decodeText } from "../../runtime/lib/text_files/decode.ts";
import { isOwnVariable } from "../options/settings.ts";
import { printable } from "../output/mod.ts";
import { MAX_FILE_BYTES } from "./limits.ts";
import { statOf } from "./local_files.ts";
import { isLink, openPath, type ResolvedPath } from "../../runtime/trees/resolved_paths.ts";
import type { Project } from "./service_draft.ts";
import type { BuildInput, ImageBuild } from "./types.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  requiredEntry,
  textOf,
  textsOf,
  type Value,
} from "./value.ts";
import { realPath } from "./external_access.ts";

/** Converts one key of a `build` section to command-line flags of the image builder. */
type ReadArguments = (value: Value, project: Building) => string[];

/** A project, plus the input files and secrets found so far for the build that is being read. */
type Building = Project & { inputs: BuildInput[]; secrets: Record<string, string> };

/** Names under which builders look for the Dockerfile of a context. */
const DEFAULT_DOCKERFILES = ["Dockerfile", "dockerfile", "Containerfile"];
/**
 * Names of the files that exclude paths from a build context. They also serve as suffixes, as in
 * `Dockerfile.dockerignore`.
 */
const IGNORE_FILES = [".dockerignore", ".containerignore"];
/** Matches a build context that refers to an image (`docker-image://…`). */
const IMAGE_CONTEXT = /^docker-image:\/\/(?!.*\.\.)[\w./:@-]+$/;
/** Matches a build cache that is an image in a registry. */
const IMAGE_CACHE = /^(type=registry,ref=)?[\w./:@-]+$/;

/** Supported keys of `build`, with their conversion to flags of docker, podman and buildah. */
export const BUILD_FLAGS: Readonly<Record<string, ReadArguments>> = {
  args: (value, { variables }) =>
    [...entriesOf(value)].flatMap(([name, entry]) => {
      if (!isNull(entry)) return ["--build-arg", `${name}=${textOf(entry)}`];
      const ofFile = variables.ofFile(name);
      if (ofFile !== undefined) return ["--build-arg", `${name}=${ofFile}`];
      // Pass only the argument's name. The builder reads the value from the user's environment, which keeps
      // the value out of the process list.
      variables.get(name, entry.path);
      return isOwnVariable(name) ? [] : ["--build-arg", name];
    }),
  labels: (value) =>
    [...entriesOf(value)].flatMap((
      [name, entry],
    ) => ["--label", `${name}=${isNull(entry) ? "" : textOf(entry)}`]),
  additional_contexts: (value, project) =>
    [...entriesOf(value)].flatMap(([name, entry]) => {
      if (name.includes("=")) throw invalid(entry, "the name of a context cannot contain =");
      const context = IMAGE_CONTEXT.test(textOf(entry)) ? textOf(entry) : contextOf(entry, project);
      if (!isUrl(context)) {
        addInput(project, { role: "context", argument: `${name}=${context}`, text: context });
      }
      return ["--build-context", `${name}=${context}`];
    }),
  target: (value) => ["--target", textOf(value)],
  network: reaching("--network", { except: /^(none|default)$/ }),
  shm_size: (value) => ["--shm-size", textOf(value)],
  cache_from: reaching("--cache-from", { except: IMAGE_CACHE }),
  cache_to: reaching("--cache-to"),
  ssh: (value, project) =>
    [...entriesOf(value)].flatMap(([id, entry]) => {
      const paths = textsOf(entry).flatMap((text) => text.split(",")).filter(Boolean)
        .map((path) => project.variables.localPath(path, entry));
      const text = paths.length === 0 ? id : `${id}=${paths.join()}`;
      return reaching("--ssh")({ ...value, kind: "scalar", value: text }, project);
    }),
  tags: withoutEffect,
  secrets: (value, project) => itemsOf(value).flatMap((item) => ["--secret", secretOf(item, project)]),
  ulimits: (value) =>
    [...entriesOf(value)].flatMap(([name, limit]) => ["--ulimit", `${name}=${limitOf(limit)}`]),
  no_cache_filter: withoutEffect,
  provenance: withoutEffect,
  sbom: withoutEffect,
  extra_hosts: (value) => textsOf(value).flatMap((text) => ["--add-host", hostEntryOf(text)]),
  no_cache: (value) => booleanOf(value) ? ["--no-cache"] : [],
  pull: (value) => booleanOf(value) ? ["--pull"] : [],
  platforms(value) {
    const platforms = itemsOf(value).map(textOf);
    if (platforms.length > 1) throw invalid(value, "multi-platform builds are not supported");
    return platforms.flatMap((text) => ["--platform", text]);
  },
};

/** Converts the `build` section of a service to the arguments of the image builder. */
export function buildOf(
  value: Value,
  { image, project: whole }: { image: string; project: Project },
): ImageBuild {
  const project: Building = { ...whole, inputs: [], secrets: {} };
  const given: string[] = [];
  for (const [key, entry] of entriesOf(value)) {
    if (
      isNull(entry) || key.startsWith("x-") || ["context", "dockerfile", "dockerfile_inline"].includes(key)
    ) continue;
    if (!Object.hasOwn(BUILD_FLAGS, key)) throw invalid(entry, "the key is not supported");
    given.push(...BUILD_FLAGS[key](entry, project));
  }
  const context = entryOf(value, "context");
  const folder = context === undefined
    ? project.reaches.file(value.source.projectFolder, value.path)
    : contextOf(context, project);
  const inline = entryOf(value, "dockerfile_inline");
  const file = entryOf(value, "dockerfile");
  if (inline !== undefined && file !== undefined) {
    throw invalid(inline, "dockerfile and dockerfile_inline cannot be used together");
  }
  if (file !== undefined) given.push("--file", dockerfileOf(file, { folder, project }));
  if (!isUrl(folder)) {
    addInput(project, { role: "context", argument: folder });
    const inContext = (name: string) => findImplied(resolve(folder, name), { value, project });
    IGNORE_FILES.forEach(inContext);
    const found = DEFAULT_DOCKERFILES.flatMap(inContext);
    for (const resolved of file === undefined && inline === undefined ? found : []) {
      project.inputs.push({ role: "default-dockerfile", resolved });
      addIgnoreFiles(resolved.path, { value, project });
    }
  }
  if (inline !== undefined) given.push("--file", "-");
  return {
    image,
    arguments: [...given, "--tag", image, folder],
    inputs: project.inputs,
    ...Object.keys(project.secrets).length > 0 && { secrets: project.secrets },
    ...(inline !== undefined && { dockerfile: textOf(inline) }),
  };
}

/**
 * Returns the contents of the Dockerfiles that a build may use. Skips unreadable files, because the builder
 * reports those itself.
 */
export function readDockerfiles({ dockerfile, inputs = [] }: ImageBuild): string[] {
  if (dockerfile !== undefined) return [dockerfile];
  return inputs.filter(({ role }) => role === "dockerfile" || role === "default-dockerfile")
    .flatMap(({ resolved }) => {
      try {
        using file = openPath(resolved);
        return file.stat.isFile ? decodeText(file.read(MAX_FILE_BYTES)) : [];
      } catch {
        return [];
      }
    });
}

/**
 * Returns the converter for a builder flag that gives access to something outside the project, and so needs
 * the user's consent. Values that match `except` need no consent.
 */
function reaching(flag: string, { except }: { except?: RegExp } = {}): ReadArguments {
  return (value, { reaches, inputs }) =>
    textsOf(value).flatMap((text) => {
      if (!except?.test(text)) reaches.add("build", `${flag} ${text}`, value.path);
      // Record the paths of SSH keys and local caches as inputs of the build. Resolve them against the
      // working directory, as the builder does.
      for (const [, path] of text.matchAll(flag === "--ssh" ? /[=,]([^,]+)/g : /\b(?:src|dest)=([^,"]+)/gi)) {
        const absolute = resolve(path);
        const resolved = realPath(absolute) === absolute
          ? { path: absolute, realPath: absolute, links: [] }
          : reaches.source(reaches.file(absolute, value.path));
        inputs.push({ role: "direct", resolved });
      }
      return [flag, text];
    });
}

/** Returns the value of the builder's `--file` flag. `folder` is the path or the URL of the context. */
function dockerfileOf(value: Value, { folder, project }: { folder: string; project: Building }): string {
  const path = isUrl(folder)
    ? textOf(value)
    : project.reaches.file(resolve(folder, textOf(value)), value.path);
  // Two kinds of Dockerfile need the user's consent. If the build context is a URL, the Dockerfile's path can
  // still refer to any local file. If the name ends with ".in", Podman runs the file through the C
  // preprocessor, which can include any file.
  if (isUrl(folder) || path.endsWith(".in")) project.reaches.add("build", `--file ${path}`, value.path);
  if (isUrl(folder)) return path;
  addInput(project, { role: "dockerfile", argument: path });
  addIgnoreFiles(path, { value, project });
  return path;
}

/** Records an input file of the build. The path must already have been checked by `AccessCollector.file`. */
function addInput({ inputs, reaches }: Building, input: Omit<BuildInput, "resolved">): void {
  inputs.push({ ...input, resolved: reaches.source(input.text ?? input.argument!) });
}

function addIgnoreFiles(dockerfile: string, { value, project }: { value: Value; project: Building }): void {
  for (
    const resolved of IGNORE_FILES.flatMap((ending) => findImplied(dockerfile + ending, { value, project }))
  ) {
    project.inputs.push({ role: "ignore-file", resolved });
  }
}

/**
 * Resolves a file that builders read implicitly, such as `.dockerignore`. Returns an empty list if the file
 * is missing. The file needs consent only if it is a symbolic link.
 */
function findImplied(path: string, { value, project }: { value: Value; project: Project }): ResolvedPath[] {
  const { reaches } = project;
  // If the parent directory's symbolic links were already resolved, as for a build context, reuse that
  // result.
  const parent = reaches.sourcePaths.get(dirname(path))?.realPath ?? realPath(dirname(path));
  const unlinked = { path, realPath: resolve(parent, basename(path)), links: [] };
  const resolved = isLink(unlinked.realPath) ? reaches.source(reaches.file(path, value.path)) : unlinked;
  return statOf(resolved.realPath)?.isFile ? [resolved] : [];
}

function withoutEffect(value: Value, { notes }: Pick<Project, "notes">): string[] {
  notes.detail(value, "it has no effect");
  return [];
}

/** Returns the value of the builder's `--secret` flag for a build secret, such as `id=token,env=TOKEN`. */
function secretOf(item: Value, project: Building): string {
  const { model, variables, reaches } = project;
  const isLong = item.kind === "mapping";
  const name = textOf(isLong ? requiredEntry(item, "source") : item);
  const target = isLong ? entryOf(item, "target") : undefined;
  const definition = entriesOf(entryOf(model, "secrets")).get(name);
  if (definition === undefined) {
    throw invalid(item, `there is no "${printable(name)}" in the top-level secrets`);
  }
  const id = fieldOf(target ?? item, target === undefined ? name : textOf(target));
  const variable = entryOf(definition, "environment");
  if (variable !== undefined) {
    const ofFile = variable.source.variables.ofFile(textOf(variable));
    if (ofFile !== undefined) {
      // Rename the variable, so that a project cannot set the builder's PATH or LD_PRELOAD.
      const renamed = `HYPERCORE_BUILD_SECRET_${Object.keys(project.secrets).length}`;
      project.secrets[renamed] = ofFile;
      return `id=${id},env=${renamed}`;
    }
    variables.get(textOf(variable), variable.path); // Record that the project uses this variable. The builder reads the secret from its environment.
    return `id=${id},env=${fieldOf(variable, textOf(variable))}`;
  }
  const file = requiredEntry(definition, "file");
  const path = reaches.file(variables.localPath(textOf(file), file), file.path);
  const argument = `id=${id},src=${fieldOf(file, path)}`;
  addInput(project, { role: "secret", argument, text: path });
  return argument;
}

/**
 * Validates `text` as one field of a comma-separated builder flag, and returns it. Throws if the builder
 * could parse the text differently.
 */
function fieldOf(value: Value, text: string): string {
  if (/^[^,="\p{Cc}]+$/u.test(text) && text === text.trim()) return text;
  throw invalid(
    value,
    `"${printable(text)}" cannot be passed to the builder: it is empty, or has a comma, = or quote`,
  );
}

/** Converts an entry of `extra_hosts` to `NAME:ADDRESS` without brackets, the only form that all builders read. */
function hostEntryOf(text: string): string {
  return text.replace(/^([^:=]+)[:=]\[?(.*?)\]?$/, "$1:$2");
}

function limitOf(limit: Value): string {
  if (limit.kind === "scalar") return textOf(limit);
  return ["soft", "hard"].map((key) => textOf(requiredEntry(limit, key))).join(":");
}

/** Returns the absolute path or the URL of a build context. */
function contextOf(value: Value, { reaches, variables }: Project): string {
  const text = textOf(value);
  if (text.startsWith("service:")) {
    throw invalid(value, `"${printable(text)}": images of other services are not supported`);
  }
  if (!isUrl(text)) return reaches.file(variables.localPath(text, value), value.path);
  // A build context that is a URL needs consent: the builder fetches it with the user's credentials, and some
  // URLs are paths of this machine.
  reaches.add("build", `context ${text}`, value.path);
  return text;
}

/** Reports whether a build context is a URL, and not a path. */
export function isUrl(text: string): boolean {
  return /^([a-z][a-z0-9+-]*:\/\/|git@|github\.com\/)/.test(text);
}
