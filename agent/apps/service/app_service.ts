import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Application, AppService, Plan, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { SPAWN_FIELDS } from "../../calls/spawn_scope.ts";
import { CLIENT, clientName, isAdmin, scopeOf } from "../../rpc/principal.ts";
import { denied, limitRequest, Scope } from "../../rpc/scope.ts";
import { parseImage } from "../../spec/mod.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { Adoption } from "../changes/adoption.ts";
import type { AppChanges } from "../changes/app_changes.ts";
import type { Change } from "../changes/types.ts";
import type { AppHomeNodes } from "../home_node/app_home_nodes.ts";
import type { AppStates } from "../status/app_states.ts";
import type { DataImages } from "../versions/data_images.ts";
import type { AppBackups } from "../backups/mod.ts";
import { requireAllPaths } from "../backups/unprotected_paths.ts";
import { checkAppName } from "../validation/check_application.ts";
import {
  confirmRemoval,
  serviceOf,
  type StopSources,
  withConfirmedStops,
} from "../lifecycle/confirmed_stops.ts";
import { convertEarly } from "../volumes/early_conversions.ts";
import { awaitFirstCopies, type FirstCopiesOptions } from "../volumes/first_copies.ts";
import { changeSources, type SourceChangesOptions } from "../stored_copies/source_changes.ts";
import type { ImageChoice } from "../versions/image_choice.ts";
import type { ImageUpdates } from "../versions/image_updates.ts";
import { projectFacts } from "../home_node/project_identity.ts";
import type { AppInventory } from "../inventory/mod.ts";
import type { LeftVolumes } from "../home_node/left_volumes.ts";
import type { OriginCopies } from "../origins/origin_copies.ts";
import type { Restarts, RestartsOptions } from "../lifecycle/restarts.ts";
import {
  type Following,
  followRemoval,
  followRollout,
  type RolloutMessage,
  type RolloutSources,
} from "../rollout/rollout_stream.ts";
import type { ServiceJobs } from "../lifecycle/service_jobs.ts";
import { type ScheduleStopsOptions, switchSchedules } from "../lifecycle/schedule_stops.ts";
import type { ReplicaStops } from "../lifecycle/replica_stops.ts";
import { changeGrants, type GrantsContext } from "../changes/app_grants.ts";
import type { AppStore } from "../store/app_store.ts";
import { translatedRoutes } from "../changes/translated_routes.ts";

export interface AppServiceOptions extends Pick<RestartsOptions, "storeBeforeStart"> {
  changes: Pick<
    AppChanges,
    | "deploy"
    | "protection"
    | "rollback"
    | "scale"
    | "revive"
    | "setImage"
    | "remove"
    | "folders"
    | "project"
    | "takeHome"
    | "reservePaths"
  >;
  adoption: Pick<Adoption, "serviceOf">;
  states: Pick<AppStates, "list">;
  homes: AppHomeNodes;
  inventory: Pick<AppInventory, "of" | "volumes">;
  leftVolumes: Pick<LeftVolumes, "takeOverIdle">;
  backups: Pick<
    AppBackups,
    "backUp" | "list" | "restore" | "acknowledge" | "isOnlyOffsite" | "hasOffsiteTarget" | "coveredFolders"
  >;
  dataImages: Pick<DataImages, "of" | "stopReason">;
  imageUpdates: Pick<ImageUpdates, "pull">;
  imageChoice: Pick<ImageChoice, "loaded" | "serviceImages">;
  core: Pick<ClusterCore, "nodes" | "list" | "replicas"> & StopSources["core"];
  store: AppStore;
  rollouts: RolloutSources;
  replicaStops: ReplicaStops;
  restarts: Restarts;
  sources: SourceChangesOptions;
  grants: GrantsContext;
  jobs: ServiceJobs;
  scheduleStops: ScheduleStopsOptions;
  originCopies: OriginCopies;
  copies: FirstCopiesOptions;
}

/**
 * Returns the API service for applications. Every node can handle its calls, because records and states are replicated to all
 * nodes.
 */
export function appService(options: AppServiceOptions): ServiceImpl<typeof AppService> {
  const { changes, adoption, states, homes, backups, rollouts, replicaStops, scheduleStops, jobs } = options;
  const replicasOf = (
    name: string,
  ) => [...options.core.replicas(name), ...options.core.removedReplicas(name)];
  const confirm = (
    messages: AsyncIterable<RolloutMessage>,
    replicas: ListedInstance[],
    { signal }: HandlerContext,
  ) => withConfirmedStops(messages, { replicas, core: options.core, states: rollouts.states, signal });
  const follow = (
    name: string,
    change: Change,
    context: HandlerContext,
    { named, merge }: Pick<Following, "named" | "merge"> = {},
  ) => {
    async function* starts() {
      const services = servicesToStart(change.plan, named);
      yield* replicaStops.start(name, {
        ...optionsOf(context),
        revision: change.revision,
        services,
        skipsDependencies: merge !== undefined,
      });
      if (services.length > 0) yield* switchSchedules(name, { ...scheduleStops, services, isStopped: false });
    }
    return followRollout(name, change, {
      sources: rollouts,
      starts: starts(),
      named,
      merge,
      signal: context.signal,
    });
  };
  return {
    async *deploy(
      {
        application,
        dryRun,
        onlyConverts,
        pullPolicy,
        acceptsLaterData,
        keepsBuilds,
        backup,
        copies,
        minCopies,
        services,
        recreated,
        takeOver,
        pendingPaths,
        pendingGrants,
        allowsSharedWrites,
        trustsLoadedImages,
        commit,
      },
      context,
    ) {
      if (application === undefined) throw cannot("deploy", "invalid", "the request contains no application");
      for (const service of application.services) service.isDisabled ||= service.replicas === 0;
      if (application.sources === undefined) refuseSharedVolumes(application, homes);
      const isDryRun = dryRun || onlyConverts;
      const asked = {
        ...optionsOf(context),
        isDryRun,
        only: services,
        trustsLoadedImages,
        acceptsLaterData,
        recreated,
        takeOver,
        pendingPaths,
        pendingGrants,
        allowsSharedWrites,
        pullPolicy,
        keepsBuilds,
        backup,
        copies,
        minCopies,
        commit,
      };
      const protectionsBefore = rollouts.protections.wanted(application.name);
      let change = await changes.deploy(application, { ...asked, convertsFirst: !dryRun });
      if (change.conversions !== undefined) {
        await convertEarly(change.conversions, { ...options.copies, signal: context.signal });
        if (!isDryRun) change = await changes.deploy(application, asked);
      }
      const { name, merge } = application;
      const named = services.length > 0 ? services : application.services.map(({ name }) => name);
      if (isDryRun) yield { event: { case: "plan", value: change.plan } } satisfies RolloutMessage;
      else yield* follow(name, { ...change, protectionsBefore }, context, { named, merge });
    },
    getProtection: ({ application, ...undeclared }) => changes.protection(application, undeclared),
    getTranslatedRoutes: ({ application }, context) =>
      translatedRoutes(application, { ...options, ...optionsOf(context) }),
    async reservePaths({ application, isReserved }, context) {
      checkAppName(application, `deploy "${application.slice(0, 64)}"`);
      await changes.reservePaths(application, { ...optionsOf(context), isReserved });
      return {};
    },
    changeGrants: async (request, context) => ({
      grants: await changeGrants(request, { ...options.grants, ...optionsOf(context) }),
    }),
    async getFolders({ application }, context) {
      checkAppName(application, `deploy "${application.slice(0, 64)}"`);
      const known = await changes.folders(application, optionsOf(context));
      // `updatedImages` tells the client which images `hypercore update` has changed since the last
      // deployment. Leave out a service if a restore has since brought back data that belongs to the
      // originally deployed image, because going back to that image is then intended.
      const dataImages = options.dataImages.of(application);
      const updatedImages = known.folders!.updatedImages.filter(({ service, deployed }) =>
        !dataImages.some((image) => image.service === service && image.imageRef === deployed)
      );
      return {
        ...known,
        folders: { ...known.folders!, updatedImages },
        isOnlyNode: options.core.nodes().length === 1,
        home: homes.of(application),
        project: projectFacts(application, {
          store: options.store,
          hasVolumes: options.inventory.volumes(application).some(({ isOwned }) => isOwned),
          scope: scopeOf(context),
        }),
        shared: scopeOf(context) === undefined ? homes.sharedWith(application) : [],
        sharedVolumes: scopeOf(context) === undefined ? homes.volumesSharedWith(application) : [],
      };
    },
    getInventory({ application }) {
      checkAppName(application, `list the data of "${application.slice(0, 64)}"`);
      return options.inventory.of(application);
    },
    async getProject({ application, homeFolder }, context) {
      checkAppName(application, `check out "${application.slice(0, 64)}"`);
      if (homeFolder === "") return changes.project(application);
      await changes.takeHome(application, homeFolder, optionsOf(context));
      const owned = options.inventory.volumes(application).filter(({ isOwned }) => isOwned);
      await options.leftVolumes.takeOverIdle(application, {
        names: owned.map(({ name }) => name),
        action: `check out "${application}"`,
        signal: context.signal,
      });
      return {};
    },
    beginCopy: (request, context) => options.originCopies.begin(request, optionsOf(context)),
    async cancelCopy(request, context) {
      await options.originCopies.cancel(request, optionsOf(context));
      return {};
    },
    async markOutdated(request, context) {
      await options.originCopies.markOutdated(request, optionsOf(context));
      return {};
    },
    awaitCopies: async ({ application }, { signal }) => ({
      problems: await awaitFirstCopies(application, { ...options.copies, signal }),
    }),
    async *rollback({ application, revision, choices, acceptsLaterData, acceptsWeakerRoutes }, context) {
      if (application === "") throw missing("roll back", "application");
      const scope = scopeOf(context);
      const protectionsBefore = rollouts.protections.wanted(application);
      const change = await changes.rollback(application, Number(revision), {
        ...optionsOf(context),
        choices,
        acceptsLaterData,
        acceptsWeakerRoutes,
        check: (restored, present) => scope && limitRollback(restored, { present, scope }),
      });
      yield* follow(application, { ...change, protectionsBefore }, context);
    },
    async *scale({ application, replicas, allowsSharedWrites }, context) {
      if (application === "") throw missing("scale", "application");
      if (Object.keys(replicas).length === 0) throw missing("scale", "replicas");
      const removed = replicasOf(application).filter((replica) => replicas[serviceOf(replica)] === 0);
      const change = await changes.scale(application, replicas, {
        ...optionsOf(context),
        allowsSharedWrites,
      });
      yield* confirm(follow(application, change, context), removed, context);
    },
    async *restart({ application, service, furtherServices, graceMs }, context) {
      const services = [service, ...furtherServices].filter((name) => name !== "");
      for await (
        const message of options.restarts.restart(application, { ...optionsOf(context), services, graceMs })
      ) {
        if (message.event?.case === "outcome" && !message.event.value.problem) {
          yield* switchSchedules(application, { ...scheduleStops, services, isStopped: false });
        }
        yield message;
      }
    },
    async changeSources(request, context) {
      await changeSources(request, { ...options.sources, ...optionsOf(context) });
      return {};
    },
    async *stop({ application, services, graceMs }, context) {
      // Check first, so that a rejected command stops no schedule.
      replicaStops.planStop(application, services);
      yield* switchSchedules(application, {
        ...scheduleStops,
        by: clientName(context),
        services,
        isStopped: true,
      });
      yield* replicaStops.stop(application, { ...optionsOf(context), services, graceMs });
    },
    async *start({ application, services, reruns, areDependencies }, context) {
      const warnings = await options.storeBeforeStart({ application, services });
      const change = await changes.revive(application, services, {
        ...optionsOf(context),
        reruns,
        areDependencies,
      });
      change.plan.warnings.push(...warnings);
      yield* follow(application, change, context, { named: services });
    },
    run({ application, temporary, detached, acceptsLaterData, trustsLoadedImages }, context) {
      if (application === undefined) throw cannot("run", "invalid", "the request contains no application");
      return jobs.run(application, {
        ...optionsOf(context),
        isTemporary: temporary,
        isDetached: detached,
        trustsLoadedImages,
        acceptsLaterData,
      });
    },
    async *update({ id, imageRef, acceptsLaterData, trustsLoadedImages }, context) {
      if (id === "") throw missing("update", "id");
      const options = optionsOf(context);
      const { application, service } = await adoption.serviceOf(id, { ...options, imageRef });
      yield* follow(
        application,
        await changes.setImage(
          application,
          { service, imageRef },
          { ...options, acceptsLaterData, trustsLoadedImages },
        ),
        context,
      );
    },
    async *remove({ application, removeVolumes: removesVolumes, onlyIfWithheld }, context) {
      // The undo of a migration does not wait for a dead node, because the site is down until it has finished.
      const replicas = onlyIfWithheld ? [] : replicasOf(application);
      const removal = await changes.remove(application, {
        ...optionsOf(context),
        removesVolumes,
        onlyIfWithheld,
      });
      await jobs.removeAll(application, optionsOf(context));
      const messages = followRemoval(application, removal, { sources: rollouts, signal: context.signal });
      yield* confirm(messages, replicas, context);
    },
    async confirmRemoval(request, { signal }) {
      await confirmRemoval(request, { core: options.core, states: rollouts.states, signal });
      return {};
    },
    listBuilds({ application }, context) {
      const deployed = rollouts.store.desiredReleases(application).map(({ service }) => service);
      return {
        digests: options.imageChoice.loaded.builds(application, {
          deployed,
          by: clientName(context),
          isAdmin: isAdmin(context.values.get(CLIENT)?.principal),
        }),
      };
    },
    listServiceImages: ({ application }) => ({
      images: options.imageChoice.serviceImages(application, rollouts.store.releases(application)),
    }),
    pull(request, context) {
      checkAppName(request.application, `pull for "${request.application.slice(0, 64)}"`);
      parseImage(request.imageRef);
      return options.imageUpdates.pull(request, optionsOf(context));
    },
    async backup({ application, acceptsUnprotectedPaths }, context) {
      const { folders, unprotectedPaths, warnings, ...restorePoint } = await backups.backUp(
        application,
        optionsOf(context),
      );
      if (!acceptsUnprotectedPaths) requireAllPaths(application, unprotectedPaths);
      return {
        moment: { ...restorePoint, atMs: BigInt(restorePoint.atMs) },
        folders,
        unprotectedPaths,
        warnings,
      };
    },
    async listBackups({ application, offsite }, context) {
      const { restorePoints, unreachable } = await backups.list(application, {
        ...optionsOf(context),
        isOffsite: offsite,
      });
      return {
        moments: restorePoints.map(({ atMs, volumes, nodes, isLost, hasImages }) => ({
          atMs: BigInt(atMs),
          volumes: volumes.map(({ name }) => name),
          nodes,
          isLost,
          hasImages,
        })),
        unreachable,
        isOnlyOffsite: backups.isOnlyOffsite,
        hasOffsiteTarget: backups.hasOffsiteTarget,
        coveredFolders: backups.coveredFolders(application),
      };
    },
    async restore({ application, from, atMs, offsite, acceptsUnknownImages, acceptsLowerMinimum }, context) {
      const restored = await backups.restore(application, {
        ...optionsOf(context),
        atMs: Number(atMs) || undefined,
        isOffsite: offsite,
        from: from || undefined,
        acceptsUnknownImages,
        acceptsLowerMinimum,
      });
      return { ...restored, atMs: BigInt(restored.atMs) };
    },
    acknowledge: async ({ application }) => ({ volumes: await backups.acknowledge(application) }),
    list({ application }) {
      const applications = states.list(application).map((state) => ({
        ...state,
        services: state.services.map((service) => ({
          ...service,
          stopReason: options.dataImages.stopReason(state.name, service.name) ?? "",
        })),
        home: homes.of(state.name),
        pendingMoves: [...state.pendingMoves, ...homes.absences(state.name)],
      }));
      if (application === "" || applications.length > 0) return { applications };
      const name = application.slice(0, 64);
      throw cannot(`find application "${name}"`, "not-found", "no application has this name");
    },
  };
}

/**
 * Returns the services that a change starts even if they were stopped. These are the `named` services (all if
 * the list is empty), or the changed services if `named` is undefined.
 */
function servicesToStart({ changes }: Plan, named: readonly string[] | undefined): readonly string[] {
  if (named?.length) return named;
  return changes.filter(({ action }) => named !== undefined || action !== "keep").map(({ service }) =>
    service
  );
}

/**
 * Throws `precondition` if a service mounts another application's volume under the name that the volume had
 * in Docker. Only `hypercore up` translates such names. With any other client, the service would get an empty
 * volume.
 */
function refuseSharedVolumes({ name, services }: Application, homes: AppHomeNodes): void {
  const mounted = services.flatMap(({ template }) => template ? requestedVolumes(template) : []);
  const shared = homes.volumesSharedWith(name).find(({ volume, dockerVolume }) =>
    dockerVolume !== volume && mounted.includes(dockerVolume)
  );
  if (shared === undefined) return;
  const reason = `another application shares the volume ${shared.dockerVolume}; use "hypercore up"`;
  throw cannot(`deploy "${name.slice(0, 64)}"`, "precondition", reason);
}

function missing(action: string, field: string): RuntimeError {
  return cannot(action, "invalid", `the field "${field}" is missing or empty`);
}

/** Returns the options that say who has made a call. */
export function optionsOf(context: HandlerContext) {
  return {
    by: clientName(context),
    client: context.values.get(CLIENT)?.principal,
    scope: scopeOf(context),
    signal: context.signal,
  };
}

/**
 * Throws `denied` if a rollback would restore a setting that the client's scope forbids and that the service
 * does not currently have. A more privileged token may have deployed the setting and later removed it.
 */
export function limitRollback(
  restored: readonly Service[],
  { present, scope }: { present: readonly Service[]; scope: Scope },
): void {
  for (const { name, template } of restored) {
    // Clear two fields before checking the request against the token's limits, because the client did not
    // choose them. The image digest is set by a node or a build, and `homeTie`, which keeps the service on
    // one node, is recomputed for each revision.
    const request: VmSpawnRequest = { ...template, imageDigest: "", homeTie: undefined };
    const kept = present.find((each) => each.name === name)?.template;
    limitRequest(request, {
      schema: VmSpawnRequestSchema,
      fields: SPAWN_FIELDS,
      scope,
      isNested: true,
      present: kept,
    });
    // The check above for tokens with a limited scope may have changed the request's runtime to require KVM.
    // Reject the rollback in that case, because it would deploy the stored service definition, which lacks
    // this safeguard.
    if (request.runtime !== template.runtime) {
      throw denied(
        "roll back service",
        name,
        "a privileged microVM must require KVM; deploy its file instead",
      );
    }
  }
}
