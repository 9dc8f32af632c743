import { isDeepStrictEqual } from "node:util";
import { create } from "@bufbuild/protobuf";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import {
  type AppRevision,
  AppRevisionSchema,
  type Content,
  type Service,
  type ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { numberOf, revisionKey } from "../../cluster/core/revision_key.ts";
import { checkHostRole, checkPinnedImage } from "../../spec/host/host_privileges.ts";
import { runsOnce } from "../../spec/restart_policy.ts";
import { AppCopies } from "../volumes/app_copies.ts";
import { projectContent } from "./app_projects.ts";
import { isSameCopies } from "../core/copies.ts";
import type { LiveNode } from "../core/global_services.ts";
import { type InheritedNames, withHostnames } from "../core/host_names.ts";
import { withFinalExits } from "./final_exits.ts";
import { changesBetween, isNoChange } from "../core/plan.ts";
import { changesTemplate, releasesOf, startsReplicas } from "../core/releases.ts";
import { isSameBackups, withBackups } from "../core/service_groups.ts";
import { desiredReplicas, isOfTenant } from "../core/situation.ts";
import { isLeftStopped, isStoppedInPlace, observe } from "../core/problems.ts";
import { type Author, checkReleases } from "../validation/token_changes.ts";
import { sharedWriteKeys } from "../validation/shared_writes.ts";
import { checkEntry } from "../validation/token_mounts.ts";
import type { AppChangesOptions, ChangeOptions, Next } from "./types.ts";
import { baseOf, type Current } from "./current.ts";
import { contentKeyAfter, withKeyedNames } from "./content_names.ts";
import { checkExternalShares } from "../inventory/claims.ts";
import { checkGrants } from "./app_grants.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** A revision with the file contents that must be stored for it. */
export interface NextRevision {
  revision: AppRevision;
  key: string;
  contents: readonly Content[];
  /** False if the change has no effect on the services. `revision` is then the current desired revision. */
  isNew: boolean;
  /**
   * The Compose files that the client has sent, if they must be stored although no new revision is created
   * (`isNew` is false). A new revision has them in `contents`.
   */
  project?: Content;
}

/** Returns the next revision. If the change has no effect, returns the current desired revision. */
export function nextRevision(
  name: string,
  next: Next & { current: Current | undefined; inherited: InheritedNames; author: Author },
  { context, by, client, isDryRun, takeOver, pendingGrants }: ChangeOptions & { context: AppChangesOptions },
): NextRevision {
  const { store, core, newId, nowMs } = context;
  const { current, cause, isRenewed, followsNodes, isRerun, inherited } = next;
  const contentKey = contentKeyAfter(current?.revision);
  const { services: named, contents } = withKeyedNames(
    { services: next.services, contents: next.contents ?? [] },
    { application: name, key: contentKey },
  );
  const project = typeof next.project === "object" ? projectContent(next.project, contentKey) : undefined;
  const earlierProject = typeof next.project === "string" ? next.project : baseOf(current)?.project;
  const backup = next.backup?.everySeconds === 0 ? undefined : next.backup ?? baseOf(current)?.backup;
  const asked = next.copies ?? baseOf(current)?.copies;
  const copies = asked === 1 ? 0 : asked;
  const minCopies = asked === 1 ? undefined : (next.minCopies ?? baseOf(current)?.minCopies) || undefined;
  const bases = current?.bases ?? [];
  const earlier = bases.flatMap((base) => base.services);
  const isDeployed = (service: string) => next.deployed !== undefined && next.isChosen?.(service) !== false;
  const configured = withFinalExits(withBackups(named, backup), { earlier, isDeployed });
  const services = new AppCopies(name, context).apply(configured, {
    copies: asked ?? 0,
    minCopies,
    earlier: [...earlier, ...current?.survivors ?? []],
  });
  const ended = new Set(
    core.replicas(name).filter(({ workload }) => workload.status === "failed")
      .map(({ workload }) => workload.id),
  );
  for (const id of current?.rollout?.failedIds ?? []) ended.add(id);
  const observed = observe(core.replicas(name), current?.rollout);
  for (const { id, release } of bases.flatMap((base) => desiredReplicas(base))) {
    const isLost = isStoppedInPlace(id, observed) && !observed.instances.get(id)?.isLive;
    const isStarted = next.isStarted?.(release.service.name);
    // Also replace a replica that a failed update has left stopped, so that a rollout checks whether it works.
    if (isStarted && (isLost || isLeftStopped(id, observed))) ended.add(id);
    const staysFailed = !(isStarted ?? !runsOnce(release.service.template));
    if (staysFailed && current?.rollout?.servingIds.includes(id)) ended.delete(id);
  }
  const releasesOn = (liveNodes: readonly LiveNode[]) =>
    releasesOf(services, {
      bases: [...bases, { services: current?.survivors ?? [] }],
      isRenewed,
      isRerun,
      keepsOutdated: (service) => next.sources === undefined || next.isChosen?.(service) === false,
      isUsable: (id) =>
        (followsNodes || (!core.isStopped(id) && !ended.has(id))) && next.isUsable?.(id) !== false,
      liveNodes,
      newId,
    });
  const releases = withinLimits(releasesOn, { name, earlier, context });
  // Check that a client with an API token mounts nothing beyond what root has deployed. Do this before
  // checking the client's role. If both checks fail, the advice to use another role would not solve the
  // problem.
  checkReleases(name, { ...next.author, store, releases });
  for (const release of releases) {
    const template = release.service.template;
    const isStarted = startsReplicas(release, earlier);
    // Reject a deployment that would start a stopped service which is not active in the Compose files,
    // because it is missing there or its profile is inactive.
    //
    // If the application has managed directories, apply this check only in the dry run. After the dry run,
    // the client stops services in order to convert their directories, and starting those again must be
    // allowed.
    if (
      isStarted && next.dormant?.includes(release.service.name) && changesTemplate(release, earlier) &&
      (isDryRun || !next.folders?.volumes.length)
    ) {
      const service = `${name}/${release.service.name}`;
      const reason =
        `this would start ${service}, which is not active in these files; first run "${commandLine`hypercore rm ${service}`}"`;
      throw cannot(`deploy "${name}"`, "precondition", reason);
    }
    const isChanged = isStarted || changesTemplate(release, earlier);
    // Check the client's role if the service's template or its private labels have changed. Private labels
    // are stored outside the template, and can contain the password of a proxy's dashboard.
    if (isChanged || changesPrivateLabels(release.service, baseOf(current))) checkHostRole(template, client);
    if (isChanged) {
      checkExternalShares(release.service, { store, application: name, action: next.author.action });
      checkEntry(template, { store, application: name, client });
      // Check the application's grants (permissions given by root) only for a client's change. A repair
      // must not fail for all services because one has lost a grant; that service's start is rejected instead.
      if (client !== undefined) {
        const pending = isDryRun ? pendingGrants : [];
        checkGrants(template, { store, application: name, pending });
      }
    }
    // A service with host privileges needs an image that is pinned to a digest. Check that now. The placement
    // of its replica would also reject it, but only after the rollout has stopped other replicas.
    if (isStarted && client !== undefined && !isDryRun) checkPinnedImage(template);
  }
  const isCurrent = current !== undefined && bases[0] === current.revision &&
    isSameBackups(current.revision, { services, backup }) &&
    isSameCopies(current.revision, { services, copies, minCopies });
  const changes = changesBetween(current?.revision.services ?? [], releases);
  if (isCurrent && isNoChange(changes)) {
    return { revision: current.revision, key: current.key, contents, project, isNew: false };
  }
  const number = numberOf(current?.key ?? "") + 1;
  const revision = create(AppRevisionSchema, {
    number: BigInt(number),
    services: releases.map((release) => withHostnames(release, { application: name, inherited })),
    createdAtMs: BigInt(nowMs()),
    createdBy: by ?? "",
    isOfTenant: current && isOfTenant(current.revision),
    cause,
    commit: next.commit,
    backup,
    copies,
    minCopies,
    contentKey,
    project: project ? `content/${name}/${project.digest}` : earlierProject,
    followsNodes,
    isRollback: next.isRollback,
    optionalServices: next.optionalServices,
    isRepetition: isCurrent && changes.every(({ action }) => isOneOf(action, ["keep", "recreate"])),
    stoppedServices: next.sources?.stoppedServices.filter((each) =>
      earlier.some(({ service }) => service.name === each)
    ),
    isWithheld: takeOver !== undefined,
    opensWith: takeOver?.opensWith,
    previous: current?.key ?? "",
    sharedWrites: services.flatMap(sharedWriteKeys).filter((key) =>
      current?.revision.sharedWrites.includes(key)
    ),
    hasSuggestedStartFirst: current?.revision.hasSuggestedStartFirst,
    // A repair keeps these lists, and any other change determines them again.
    databases: baseOf(current)?.databases,
    sideBySide: baseOf(current)?.sideBySide,
  });
  return {
    revision,
    key: revisionKey(number, newId()),
    contents: contents.concat(project ?? []),
    isNew: true,
  };
}

/**
 * Returns the releases on all live nodes. If they exceed the limits of the application's scope, keeps deployed
 * global services off further nodes instead, so that a new node blocks no update or repair.
 */
function withinLimits(
  releasesOn: (nodes: readonly LiveNode[]) => ServiceRelease[],
  { name, earlier, context }: {
    name: string;
    earlier: readonly ServiceRelease[];
    context: AppChangesOptions;
  },
): ServiceRelease[] {
  const live = context.view.liveNodes();
  const services = releasesOn(live);
  const nodesBefore = ({ service }: ServiceRelease) =>
    earlier.filter((each) => each.service.name === service.name).flatMap(({ nodes }) => nodes);
  const before = services.filter(({ nodes }) => nodes.length > 0).map(nodesBefore);
  if (before.length === 0 || before.some((nodes) => nodes.length === 0)) return services;
  if (context.limits.refusal({ owner: name, services, action: "" }) === undefined) return services;
  const kept = live.filter(({ id }) => before.flat().some((node) => node.id === id));
  return kept.length === 0 ? services : releasesOn(kept);
}

function changesPrivateLabels({ name, privateLabels }: Service, base: AppRevision | undefined): boolean {
  const before = base?.services.find(({ service }) => service.name === name)?.service;
  return before !== undefined && !isDeepStrictEqual({ ...before.privateLabels }, { ...privateLabels });
}
