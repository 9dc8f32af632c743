/** Keeps the Compose files of each revision, so that a project outlives its machine. See docs/explanations/applications.md. */

import { createHmac } from "node:crypto";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { type AppRevision, type Content, ContentSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type GetProjectResponse,
  GetProjectResponseSchema,
  type Project,
  type ProjectFile,
  ProjectSchema,
} from "../../../proto/gen/hypercore/v1/project_pb.ts";
import type { AppStore } from "../store/app_store.ts";
import { MAX_PROJECT_BYTES } from "../core/limits.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/**
 * Maximum size of a project including the files sent with it, in bytes. Only a project that refers to the
 * same content many times can reach this limit.
 */
const MAX_ANSWER_BYTES = 16 << 20;
/** The command-line flags that select a Compose project. Each takes a value. */
const PROJECT_FLAGS = ["-f", "--project-directory", "--env-file", "--profile"];

type Store = Pick<AppStore, "revisions">;

/**
 * Throws `invalid` if a project is too large for a record, or if it has arguments other than {@linkcode
 * PROJECT_FLAGS}. Such arguments could make `checkout` suggest an arbitrary command.
 */
export function checkProject(project: Project | undefined, action: string): void {
  if (project?.arguments.some((word, at) => at % 2 === 0 && !PROJECT_FLAGS.includes(word))) {
    throw cannot(action, "invalid", `its project can only have the flags ${PROJECT_FLAGS.join(", ")}`);
  }
  if (project === undefined || toBinary(ProjectSchema, project).length <= MAX_PROJECT_BYTES) return;
  throw cannot(action, "invalid", `its project has more than ${MAX_PROJECT_BYTES} bytes; leave files out`);
}

/**
 * Returns the Compose project to store if a deployment keeps services (`orphans`) that its Compose files do
 * not define.
 *
 * Normally the result is the new project, `given`. But if the user has deployed an additional Compose file on
 * its own with `-f`, the `stored` project is kept. In both cases the result lacks the files of some services,
 * and its field `missing` says which.
 */
export function projectWithOrphans(
  given: Project,
  { stored, orphans }: { stored?: Uint8Array; orphans: readonly string[] },
): Project {
  const earlier = stored && fromBinary(ProjectSchema, stored);
  const [flag, file] = given.arguments;
  const isFurther = flag === "-f" && earlier?.files.every(({ path }) => path !== file);
  const [project, lack] = isFurther
    ? [earlier!, `the Compose file ${file}`]
    : [given, `the Compose file of ${orphans.join(", ")}`];
  const isMissingInside = { ...project.isMissingInside, [lack]: !isFurther || !file.startsWith("/") };
  return { ...project, missing: [...new Set([...project.missing, lack])], isMissingInside };
}

/**
 * Encodes a project as a stored file content of its application. The name starts with `project-`, so no
 * workload can mount it.
 */
export function projectContent(project: Project, contentKey: Uint8Array): Content {
  const data = toBinary(ProjectSchema, project);
  const digest = `project-${createHmac("sha256", contentKey).update(data).digest("hex").slice(0, 32)}`;
  return create(ContentSchema, { digest, data });
}

/**
 * Returns the Compose project of a revision, including the files that were sent with it. Throws `not-found`
 * if the revision has no project, and `unavailable` if the files have not reached this node.
 */
export function readProject(
  revision: AppRevision,
  { store, action }: { store: Store; action: string },
): GetProjectResponse {
  const { number, cause } = revision;
  if (revision.project === "") {
    const reason = `revision ${number} has no Compose files; "hypercore up" in its project stores them`;
    throw cannot(action, "not-found", reason);
  }
  let bytes = 0;
  const read = (key: string) => {
    const data = store.revisions.content(key);
    if (data === undefined) {
      throw cannot(action, "unavailable", "its files have not arrived here; try again");
    }
    if ((bytes += data.length) <= MAX_ANSWER_BYTES) return data;
    throw cannot(action, "exhausted", `its files have more than ${MAX_ANSWER_BYTES} bytes`);
  };
  const project = fromBinary(ProjectSchema, read(revision.project));
  project.files = project.files.map((file) => withSentData(file, { revision, read }));
  return create(GetProjectResponseSchema, { project, revision: number, cause });
}

function withSentData(
  file: ProjectFile,
  { revision, read }: { revision: AppRevision; read: (key: string) => Uint8Array },
): ProjectFile {
  const template = revision.services.find(({ service }) => service.name === file.service)?.service.template;
  const sent = template?.files.find(({ target, record }) =>
    target === file.target && record.startsWith("content/")
  );
  if (sent === undefined) return file;
  const { record, isDirectory, mode, uid, gid } = sent;
  const showsOwner = (mode & 0o004) === 0 || template!.mounts.some(({ target }) => target === file.target);
  return { ...file, data: read(record), isDirectory, mode, gid, uid: showsOwner ? uid : undefined };
}
