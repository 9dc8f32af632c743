import { create } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  AppRevisionSchema,
  AppRolloutSchema,
  ServiceSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { revisionKey } from "../../cluster/core/revision_key.ts";
import type { RequestFinder } from "../../scheduling/placement/request_finder.ts";
import type { OnBehalf, Principal } from "../../rpc/principal.ts";
import { checkHostRole } from "../../spec/host/host_privileges.ts";
import { parseImage } from "../../spec/mod.ts";
import { parseServiceName } from "../../spec/replica_name.ts";
import { withRoutingVariables } from "../../spec/docker/routing_variables.ts";
import { contentKeyAfter } from "./content_names.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { AppStore } from "../store/app_store.ts";
import { checkApplication } from "../validation/check_application.ts";
import { applicationAddresses } from "../core/addresses.ts";
import { usesDefaultHostname } from "../core/host_names.ts";

/** Maximum wait until a converted workload is published as a replica, and the polling interval, in milliseconds. */
const [CONVERSION_MS, POLL_MS] = [60_000, 50];

export interface AdoptionOptions {
  store: AppStore;
  core: Pick<ClusterCore, "hasMajority" | "find">;
  view: Pick<ClusterView, "find" | "isSchedule">;
  requests: Pick<RequestFinder, "find">;
  locks: Pick<AppLocks, "take">;
  nodeId: string;
  newId: () => string;
  /** Returns the current time, in milliseconds since the epoch. */
  nowMs: () => number;
}

/**
 * Converts a standalone workload (started with `spawn`) to an application, so that it can be updated with rollouts. The application
 * has one service with the workload's name, and the running workload becomes the service's first replica.
 */
export class Adoption {
  readonly #options: AdoptionOptions;

  constructor(options: AdoptionOptions) {
    this.#options = options;
  }

  /**
   * Returns the application and service of a workload, so that its image can be updated to `imageRef`. If the workload is
   * standalone, first converts it to an application. Throws `invalid` for a malformed `imageRef`, `denied` for host privileges that the
   * client may not use, and `precondition` if the workload cannot be converted.
   */
  async serviceOf(
    idOrName: string,
    { imageRef, client, ...options }: OnBehalf & {
      imageRef: string;
      client?: Principal;
      signal?: AbortSignal;
    },
  ): Promise<{ application: string; service: string }> {
    parseImage(imageRef);
    // A service has no replica if its image could not be pulled, and then needs an update most.
    const named = parseServiceName(idOrName);
    if (named !== undefined && named.slot === undefined && this.#isDeployed(named)) return named;
    const refuse = (reason: string) => cannot(`update "${idOrName}"`, "precondition", reason);
    if (this.#options.view.isSchedule(idOrName)) {
      throw refuse("it is a schedule; stop it, and spawn it again");
    }
    const { id, sourceRequest } = this.#options.view.find(idOrName).workload;
    if (sourceRequest?.replica !== undefined) return sourceRequest.replica;
    const { store, requests, locks, nodeId } = this.#options;
    const request = (await requests.find(id))?.request;
    if (request === undefined) throw refuse("its node does not respond");
    checkHostRole(request, client);
    const reason = this.#refusal(request);
    if (reason !== undefined) throw refuse(reason);
    const { name } = request;
    const lock = await locks.take(name, { action: `update "${name}"`, ...options });
    try {
      const record = store.record(name);
      // Convert the standalone workload to an application, unless another client has just done so.
      if (record === undefined) await this.#adopt(id, request, { by: options.by, client });
      else if (record.adoptedId !== id) throw refuse(`there is an application with the name "${name}"`);
    } finally {
      await lock.release(nodeId);
    }
    // The update must replace the workload, which counts as a replica only once its own node says so.
    const endMs = performance.now() + CONVERSION_MS;
    while (this.#isStandalone(id)) {
      if (performance.now() > endMs) throw refuse("its node does not respond");
      await sleep(POLL_MS, options.signal);
    }
    return { application: name, service: name };
  }

  /** Whether a node still publishes the workload as standalone. Another client's update may have replaced it already. */
  #isStandalone(id: string): boolean {
    const found = this.#options.core.find(id);
    return found.kind === "found" && found.instances[0].workload.sourceRequest?.replica === undefined;
  }

  #isDeployed({ application, service }: { application: string; service: string }): boolean {
    return this.#options.store.desiredReleases(application).some((each) => each.service.name === service);
  }

  #refusal(request: VmSpawnRequest): string | undefined {
    if (request.name === "") return "its URL contains its id, which an update changes; spawn it with a name";
    if (request.job !== undefined) return "it is a command that runs once";
    if (request.ttlSeconds > 0) return "it has a time to live; spawn another one";
  }

  /** Stores an application with the running workload as its only replica. */
  async #adopt(
    id: string,
    request: VmSpawnRequest,
    { by = "", client }: OnBehalf & { client?: Principal },
  ): Promise<void> {
    const { store, core, newId, nowMs } = this.#options;
    const { name } = request;
    const template = create(VmSpawnRequestSchema, {
      ...request,
      name: "",
      requestId: "",
      dryRun: false,
      isListed: false,
    });
    // If the workload publishes ports, updates stop the old replica first, because two workloads cannot publish the same port at
    // the same time.
    const service = withRoutingVariables(create(ServiceSchema, {
      name,
      template,
      declaredBackup: request.backup,
      replicas: 1,
      isListed: request.isListed,
      stopFirst: request.publish.length > 0,
    }));
    const action = `update "${name}"`;
    checkApplication({ name, services: [service], contents: [] }, action);
    const key = revisionKey(1, newId());
    const revision = create(AppRevisionSchema, {
      number: 1n,
      services: [{
        service,
        replicaIds: [id],
        hostnames: usesDefaultHostname(template) ? { [id]: name } : {},
      }],
      createdAtMs: BigInt(nowMs()),
      createdBy: by,
      cause: "spawn",
      contentKey: contentKeyAfter(undefined),
    });
    const rollout = create(AppRolloutSchema, {
      revision: key,
      phase: "done",
      serving: key,
      servingIds: [id],
      servingServices: [name],
      changedAtMs: BigInt(nowMs()),
    });
    await store.putRecord(
      name,
      {
        revision: key,
        isRemoving: false,
        removesVolumes: false,
        byMinority: !core.hasMajority,
        addresses: applicationAddresses(name, [service]).map(({ kind, value }) => `${kind}/${value}`),
        adoptedId: id,
      },
      { client, action, definesServices: true, revision, rollout },
    );
  }
}
