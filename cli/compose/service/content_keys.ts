import { create } from "@bufbuild/protobuf";
import { type ContentFile, ContentFileSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseInteger } from "../../parse/values.ts";
import { printable } from "../../output/mod.ts";
import { accessOf, type FileAccess } from "../../../agent/apps/stored_copies/path_contents.ts";
import { externalName } from "./external.ts";
import { MAX_CONTENT_BYTES } from "../../../agent/apps/core/limits.ts";
import { fileProblem } from "../local_files.ts";
import type { KeyReaders, Project, ServiceDraft } from "../service_draft.ts";
import {
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  requiredEntry,
  textOf,
  type Value,
} from "../value.ts";

/**
 * Readers for a service's `secrets` and `configs`, which mount files. The contents of these files are defined in the `secrets` and
 * `configs` sections at the root of the Compose file.
 */
export const CONTENT_KEYS: KeyReaders = {
  secrets: (value, draft) => readContents(value, { draft, section: "secrets", folder: "/run/secrets/" }),
  configs: (value, draft) => readContents(value, { draft, section: "configs", folder: "/" }),
};

function readContents(
  value: Value,
  { draft, section, folder }: { draft: ServiceDraft; section: string; folder: string },
): void {
  for (const item of itemsOf(value)) {
    const isLong = item.kind === "mapping";
    const name = textOf(isLong ? requiredEntry(item, "source") : item);
    const target = isLong ? entryOf(item, "target") : undefined;
    const path = target === undefined ? name : textOf(target);
    const definition = entriesOf(entryOf(draft.project.model, section)).get(name);
    if (definition === undefined) {
      throw invalid(item, `there is no "${printable(name)}" in the top-level ${section}`);
    }
    const access = isLong ? givenAccess(item) : {};
    const file = path.startsWith("/") ? path : `${folder}${path}`;
    draft.template.files.push(
      contentOf(definition, { key: name, path: file, access, project: draft.project }),
    );
  }
}

function givenAccess(item: Value): Partial<FileAccess> {
  const access: Partial<FileAccess> = {};
  for (const key of ["uid", "gid"] as const) {
    const entry = entryOf(item, key);
    if (entry !== undefined) access[key] = parsedBy(entry, (text) => parseInteger(text, 0, 4_294_967_294));
  }
  const mode = entryOf(item, "mode");
  if (mode?.kind === "scalar") {
    // The YAML parser has already converted an unquoted mode such as 0440 to a number. A quoted mode is still text, and always
    // octal.
    access.mode = typeof mode.value === "number" ? mode.value : parseInt(textOf(mode), 8);
    if (!(access.mode > 0 && access.mode <= 0o777)) {
      throw invalid(mode, "it must be permissions such as 0440");
    }
  }
  return access;
}

/**
 * Returns the file to mount for a secret or config. Its content comes from a local file, an environment variable, the Compose file
 * or a secret in the cluster.
 */
function contentOf(
  definition: Value,
  { key, path, access, project }: {
    key: string;
    path: string;
    access: Partial<FileAccess>;
    project: Project;
  },
): ContentFile {
  if (isNull(definition)) throw invalid(definition, "file, content, environment or external is missing");
  const external = externalName(definition, key);
  if (external !== undefined) {
    return create(ContentFileSchema, { record: `secret/${external}`, target: path, ...access });
  }
  const { data, access: own } = readDefinition(definition, project);
  try {
    return project.contents.add(data, { path, access: { ...own, ...access }, isDirectory: false });
  } catch (error) {
    throw invalid(definition, (error as Error).message, { cause: error });
  }
}

function readDefinition(
  definition: Value,
  { variables, reaches }: Project,
): { data: Uint8Array; access: FileAccess } {
  const access = { uid: 0, gid: 0, mode: 0o444 };
  const content = entryOf(definition, "content");
  if (content !== undefined) return { data: new TextEncoder().encode(textOf(content)), access };
  const variable = entryOf(definition, "environment");
  if (variable !== undefined) {
    const text = variable.source.variables.get(textOf(variable), variable.path);
    if (text === undefined) throw invalid(variable, `the variable ${printable(textOf(variable))} is not set`);
    return { data: new TextEncoder().encode(text), access };
  }
  const file = requiredEntry(definition, "file");
  const path = reaches.file(variables.localPath(textOf(file), file), file.path);
  try {
    const { data, stat } = reaches.read(path, MAX_CONTENT_BYTES);
    const own = accessOf(stat);
    if ((own.mode & 0o004) === 0) reaches.readFiles.set(path, { data, stat, access: own });
    return { data, access: own };
  } catch (error) {
    throw invalid(file, `Cannot read "${printable(textOf(file))}": ${fileProblem(error)}`, { cause: error });
  }
}
