/** Records which Compose project has deployed an application. Clients compare it; see cli/current_project/identity.ts. */

import { posix } from "node:path";
import { create, fromBinary } from "@bufbuild/protobuf";
import type { Application } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type ProjectFacts,
  ProjectFactsSchema,
  type ProjectIdentity,
  ProjectSchema,
} from "../../../proto/gen/hypercore/v1/project_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { Scope } from "../../rpc/scope.ts";
import type { AppStore } from "../store/app_store.ts";

/** Returns the identity to store for a deployment. Throws `invalid` if the client has sent a malformed one. */
export function identityAfter(
  { identity }: Application,
  { before, action }: { before?: ProjectIdentity; action: string },
): ProjectIdentity | undefined {
  if (identity === undefined) return before;
  const { name, variable, place } = identity;
  const texts = [name, variable, place?.node, place?.nodeId, place?.directoryId];
  if (texts.some((text = "") => text.length > 255)) {
    throw cannot(action, "invalid", "its project's name has more than 255 characters");
  }
  return identity;
}

/** Returns what a client needs to know, besides the stored identity, before it reads an application's Compose files. */
export function projectFacts(
  application: string,
  { store, hasVolumes, scope }: { store: AppStore; hasVolumes: boolean; scope?: Scope },
): ProjectFacts {
  const { identity, rootMounts } = store.directories.get(application);
  const revision = store.revisions.get(application, store.record(application)?.revision ?? "");
  const project = !identity?.name && revision?.project ? store.revisions.content(revision.project) : undefined;
  return create(ProjectFactsSchema, {
    hasData: hasVolumes || rootMounts.length > 0,
    isScoped: scope !== undefined,
    directoryName: project && posix.basename(fromBinary(ProjectSchema, project).folder),
  });
}
