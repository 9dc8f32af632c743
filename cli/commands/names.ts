import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { ImageService } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { apiError, connectApi } from "../client/mod.ts";
import type { NameKind } from "./completion.ts";
import { readContexts } from "../options/contexts.ts";
import type { Io } from "../io.ts";
import { workloadsJson } from "../output/json.ts";
import type { ClientOptions } from "../options/mod.ts";
import { printable } from "../output/mod.ts";
import { findProject, resolveNames } from "../current_project/mod.ts";

/** Timeout of the API call, in milliseconds. It is short because the shell blocks during completion. */
const TIMEOUT_MS = 2_000;

/** Runs `hypercore names KIND`. Prints the names that the completion scripts propose, one per line. */
export async function names(kind: NameKind, options: ClientOptions, io: Io): Promise<void> {
  const found = kind === "contexts"
    ? Object.keys(readContexts(io).contexts)
    : kind === "services"
    ? (await findProject({ options, io }))?.services.values() ?? []
    : await namesOf(kind, options, io);
  await io.out([...new Set(found)].sort().map((name) => `${printable(name)}\n`).join(""));
}

async function namesOf(
  kind: Exclude<NameKind, "contexts" | "services">,
  options: ClientOptions,
  io: Io,
): Promise<string[]> {
  const api = connectApi(options, io);
  const deadline = { timeoutMs: TIMEOUT_MS };
  try {
    switch (kind) {
      case "workloads": {
        const { states } = await api.client(ClusterService).list({}, deadline);
        const [project] = await resolveNames([], { options, io, isReadOnly: true });
        const services = states.flatMap(({ workloads }) => workloads).flatMap(({ sourceRequest }) =>
          sourceRequest?.replica ?? []
        )
          .flatMap(({ application, service }) =>
            application === project ? [application, service] : application
          );
        return [...workloadsJson(states).map(({ name, id }) => name || id), ...services];
      }
      case "nodes":
        return (await api.client(ClusterAdminService).members({}, deadline)).members.map(({ name }) => name);
      case "images":
        return (await api.client(ImageService).listImages({}, deadline)).images.map(({ name }) => name);
      case "apps":
        return (await api.client(AppService).list({}, deadline)).applications.map(({ name }) => name);
    }
  } catch (error) {
    throw apiError(`Cannot list ${kind}`, api, error);
  }
}
