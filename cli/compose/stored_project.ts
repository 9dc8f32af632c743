/**
 * Collects the source files of an application so that the cluster can store them. `hypercore checkout` writes
 * them back to disk.
 */

import { isAbsolute, relative, resolve } from "node:path";
import { create } from "@bufbuild/protobuf";
import { MAX_PROJECT_BYTES } from "../../agent/apps/core/limits.ts";
import { overlaps } from "../../agent/spec/directories.ts";
import { isWithin } from "../../agent/spec/mounts.ts";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { type Project, ProjectFileSchema, ProjectSchema } from "../../proto/gen/hypercore/v1/project_pb.ts";
import type { AccessCollector, ReadFile } from "./external_access.ts";
import type { ComposeInput, ImageBuild, LocalMount } from "./types.ts";
import { isFile } from "../../runtime/lib/programs.ts";

/**
 * Maximum total size of a stored project's files, in bytes. Leaves space for the paths. Beyond the limit, the
 * largest files are omitted.
 */
const MAX_DATA_BYTES = 0.75 * MAX_PROJECT_BYTES;

interface Parts {
  /**
   * Absolute path of the project directory. `files` are the Compose files, relative to the working directory.
   */
  folder: string;
  files: readonly string[];
  reaches: AccessCollector;
  services: readonly Service[];
  localMounts: readonly LocalMount[];
  builds: readonly ImageBuild[];
}

/**
 * Returns the project files and command-line arguments that the cluster stores for the application read from
 * `input`.
 */
export function storedProject(input: ComposeInput, parts: Parts): Project {
  const { folder, reaches, builds } = parts;
  const { environment } = input;
  const flags = (flag: string, values: readonly string[]) => values.flatMap((value) => [flag, value]);
  const paths = (given: readonly string[]) => given.map((path) => pathIn(folder, resolve(input.cwd, path)));
  const profiles = input.profiles.length > 0 ? input.profiles : environment.COMPOSE_PROFILES?.split(",");
  const project = create(ProjectSchema, {
    folder,
    arguments: [
      ...flags("-f", input.files.length > 0 || environment.COMPOSE_FILE ? paths(parts.files) : []),
      ...flags("--project-directory", input.projectDirectory && input.files.length > 0 ? ["."] : []),
      ...flags("--env-file", paths(input.envFiles)),
      ...flags("--profile", profiles?.map((each) => each.trim()).filter(Boolean) ?? []),
    ],
  });
  for (const path of builds.map((build) => pathIn(folder, build.arguments.at(-1)!))) {
    addMissing(project, `the build context ${path}`, path);
  }
  for (const { kind, name } of reaches.all) {
    if (kind === "variable") addMissing(project, `the variable ${name} of the shell`);
  }
  addReadFiles(project, reaches.readFiles);
  addMounts(project, parts);
  return project;
}

function addReadFiles(project: Project, files: ReadonlyMap<string, ReadFile>): void {
  let bytes = 0;
  for (
    const [absolute, { data, stat, access }] of [...files].sort((a, b) => a[1].data.length - b[1].data.length)
  ) {
    const path = pathIn(project.folder, absolute);
    if (!stat.isFile) addMissing(project, `${path}, which was a pipe`, path);
    else if ((bytes += data.length) > MAX_DATA_BYTES) {
      addMissing(project, `${path}, which is too large`, path);
    } else project.files.push(create(ProjectFileSchema, { path, data, mode: stat.mode! & 0o777, ...access }));
  }
}

/**
 * Adds the bind-mounted paths to the copy of the project that the cluster stores. Only the paths are added,
 * because the cluster already has the files' contents.
 */
function addMounts(project: Project, { services, localMounts }: Parts): void {
  const mounts = localMounts.map((mount) => {
    const { mounts, files } = services.find(({ name }) => name === mount.service)!.template;
    const own = mounts.find(({ target }) => target === mount.target);
    const isCovered = own !== undefined &&
      [...mounts, ...files].some(({ target }) => target.startsWith(`${mount.target}/`));
    return { ...mount, isCovered, isData: own?.readOnly === false && !isFile(mount.path) };
  });
  for (const [absolute, all] of Map.groupBy(mounts, ({ path }) => path)) {
    const path = pathIn(project.folder, absolute);
    const whole = all.find(({ isCovered }) => !isCovered);
    if (mounts.some((each) => each.isData && overlaps(each.path, absolute))) project.dataFolders.push(path);
    else if (whole === undefined) addMissing(project, `${path}, which is in a volume`, path);
    else {
      project.files.push(
        create(ProjectFileSchema, { path, service: whole.service, target: whole.target }),
      );
    }
  }
}

function addMissing(project: Project, text: string, path?: string): void {
  if (!project.missing.includes(text)) project.missing.push(text);
  project.isMissingInside[text] = path !== undefined && !isAbsolute(path);
}

function pathIn(directory: string, path: string): string {
  return isWithin(path, directory) ? relative(directory, path) || "." : path;
}
