/** Records which Compose project has deployed an application. Clients compare it; see cli/current_project/identity.ts. */

import { posix } from "node:path";
import { create, fromBinary } from "@bufbuild/protobuf";
import type { Application, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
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
  { identity, services: declared }: Application,
  { before, services, action }: { before?: ProjectIdentity; services: readonly Service[]; action: string },
): ProjectIdentity | undefined {
  if (identity === undefined) return before;
  const { name, variable, place } = identity;
  const texts = [name, variable, place?.node, place?.nodeId, place?.directoryId];
  if (texts.some((text = "") => text.length > 255)) {
    throw cannot(action, "invalid", "its project's name has more than 255 characters");
  }
  // The files of this deployment say nothing about networks that only other services use.
  const undeclared = new Set(before?.internalNetworks).difference(networksOf(declared));
  const internal = undeclared.union(new Set(identity.internalNetworks)).intersection(networksOf(services));
  return { ...identity, internalNetworks: [...internal].sort() };
}

/** Returns what a client needs to know, besides the stored identity, before it reads an application's Compose files. */
export function projectFacts(
  application: string,
  { store, hasVolumes, scope }: { store: AppStore; hasVolumes: boolean; scope?: Scope },
): ProjectFacts {
  const { identity, rootMounts } = store.directories.get(application);
  const revision = store.revisions.get(application, store.record(application)?.revision ?? "");
  const project = !identity?.name && revision?.project
    ? store.revisions.content(revision.project)
    : undefined;
  return create(ProjectFactsSchema, {
    hasData: hasVolumes || rootMounts.length > 0,
    isScoped: scope !== undefined,
    internalNetworks: internalNetworks(store, application).filter((name) => scope?.owns(name) ?? true),
    directoryName: project && posix.basename(fromBinary(ProjectSchema, project).folder),
  });
}

/**
 * Returns the networks that other applications define as internal. As in Docker, such a network outlasts the application
 * that defines it, for one that has already joined it.
 */
function internalNetworks(store: AppStore, application: string): string[] {
  const joined = networksOf(store.releases(application).map(({ service }) => service));
  return [...store.directories.all()].filter(([owner]) => owner !== application).flatMap((
    [owner, { identity }],
  ) => identity?.internalNetworks.filter((name) => store.names.has(owner) || joined.has(name)) ?? []);
}

function networksOf(services: readonly Service[]): Set<string> {
  return new Set(services.flatMap(({ template }) => template.networks));
}
