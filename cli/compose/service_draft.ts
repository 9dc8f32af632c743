import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { Contents } from "./contents.ts";
import type { Notes } from "./notes.ts";
import { invalid, type Mapping, type Value } from "./value.ts";
import type { AccessCollector } from "./external_access.ts";
import type { LocalMount } from "./types.ts";
import type { Variables } from "./model/variables.ts";

/** State that the readers share while they convert the services of an application. */
export interface Project {
  name: string;
  /** Merged content of the Compose files. */
  model: Mapping;
  /** Sections of the services that are deployed: those without profiles or with an active one. */
  sections: readonly Value[];
  variables: Variables;
  reaches: AccessCollector;
  notes: Notes;
  contents: Contents;
  localMounts: LocalMount[];
  /** The internal networks: those that this project's services use and it defines, and those of other projects. */
  internalNetworks: { own: Set<string>; ofOthers: readonly string[] };
}

/** Partially built service, filled in while its section of the Compose file is read. */
export interface ServiceDraft {
  project: Project;
  /** The service's section of the Compose file. */
  section: Value;
  service: Service;
  /** Spawn request for the service's replicas. The same object as `service.template`. */
  template: VmSpawnRequest;
}

/**
 * Readers for the keys of a service in a Compose file. Each reader converts the value of one key, and is not called if the value is
 * empty.
 */
export type KeyReaders = Readonly<
  Record<string, (value: Value, draft: ServiceDraft) => void>
>;

/**
 * Sets a resource limit that Compose can define in two places, such as `mem_limit` and `deploy.resources.limits.memory`. Throws
 * UsageError if their values differ.
 */
export function setLimit(
  draft: ServiceDraft,
  field: "memory" | "cores" | "milliCpus" | "pidsLimit",
  { value, limit }: { value: Value; limit: number },
): void {
  const { template } = draft;
  if (template[field] !== 0 && template[field] !== limit) {
    throw invalid(value, "it conflicts with another key of the service");
  }
  template[field] = limit;
}
