import { create } from "@bufbuild/protobuf";
import type { AppRevision, Content, Plan, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type DockerMigration, DockerMigrationSchema } from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Lock } from "../../cluster/state/locks.ts";
import { isAdmin } from "../../rpc/principal.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { type Address, applicationId } from "../../scheduling/placement/uniqueness.ts";
import { AppCopies } from "../volumes/app_copies.ts";
import { sourceNodes } from "../managed_directories/app_directories.ts";
import { applicationAddresses } from "../core/addresses.ts";
import { startsReplicas } from "../core/releases.ts";
import { joinProblem } from "../core/service_groups.ts";
import { mirroredProject } from "../managed_directories/core/failover_blockers.ts";
import { acceptSharedWrites } from "../validation/shared_writes.ts";
import { paceNotes } from "../core/update_pace.ts";
import { claimsToStore } from "../inventory/claims.ts";
import type { LeftVolumes } from "../home_node/left_volumes.ts";
import { orderTexts } from "./side_by_side.ts";
import { workerDetails } from "./single_workers.ts";
import type { AppChangesOptions, ApplyOptions, Change, ChangeOptions, Next } from "./types.ts";
import { baseOf, type Current, servicesOf } from "./current.ts";
import { type Draft, Drafter } from "./draft.ts";
import { requireExternalVolumes } from "./external_volumes.ts";
import { protectedImageVolumes } from "./image_volumes.ts";
import { requireSharedImageVolumes } from "./volumes_from.ts";
import { downtimeWarnings } from "./downtime.ts";
import { requireBackupsFit, requirePartialStorable, requireStorable } from "./revision_limits.ts";
import { requireSchedulesFit } from "./schedule_limits.ts";

type LeftGroups = ReturnType<LeftVolumes["find"]>;

/** The steps that every change of the services takes: lock, draft, check and store. */
export class ChangeApplier {
  readonly #options: AppChangesOptions;
  readonly #drafter: Drafter;

  constructor(options: AppChangesOptions) {
    this.#options = options;
    this.#drafter = new Drafter(options);
  }

  /**
   * Stores a new desired revision, unless the change has no effect or is a dry run. `next` is called under
   * the application's lock. It gets the state of the application, and returns the services that it should
   * have.
   */
  async apply(
    name: string,
    options: ApplyOptions,
    next: (current: Current | undefined) => Next,
  ): Promise<Change> {
    const { store, core, leftVolumes, limits, nodeId } = this.#options;
    const locks = [await this.#options.locks.take(name, options)];
    let isChanged = false;
    try {
      const draft = await this.#drafter.draft(name, options, next);
      const plan = await this.#drafter.plan(draft, options);
      const { revision, key, contents } = draft;
      if (!draft.isNew) {
        await this.#recordPorts(draft, options);
        if (!options.isDryRun) isChanged = await this.#storeWithoutRevision(draft, options);
        return { plan, revision: key };
      }
      const started = options.isRepair ? [] : startedServices(draft);
      const demand = { owner: name, services: revision.services, started, action: options.action };
      limits.check(demand);
      if (!options.isRepair) {
        requireSchedulesFit(name, revision.services, {
          ...options,
          store,
          core,
          scope: options.client?.scope,
        });
      }
      if (!options.isRepair) await this.#checkVolumes(draft, options);
      const left = options.isRepair ? [] : leftVolumes.find(name, revision.services, options.action);
      this.#checkServiceGroups(draft, { left, action: options.action });
      const addresses = await this.#lockAddresses(name, revision, { locks, ...options });
      if (!options.isRepair) await this.#place(draft, { plan, left, options });
      requireStorable(revision, { ...options, core });
      // Nothing may prevent a repair or a rollback, which are the ways out of a failure.
      if (!options.isRepair && !draft.asked.isRollback) {
        requirePartialStorable(revision, { action: options.action, bases: draft.current?.bases ?? [] });
      }
      const growth = store.revisions.growthOf(name, { key, value: revision }, contents);
      using capacity = await this.#options.garbage.reserve(name, growth, options);
      plan.warnings.push(...capacity.warnings);
      const conversions = options.convertsFirst
        ? new AppCopies(name, this.#options).conversions(revision)
        : [];
      if (conversions.length > 0) return { plan, revision: key, conversions };
      await this.#recordPorts(draft, options);
      if (options.isDryRun) return { plan, revision: key };
      for (const group of left) await leftVolumes.bring(group, options);
      await using _reserved = await limits.reserve(demand, options.signal);
      isChanged = true;
      await this.#store(draft, { ...options, addresses });
      return { plan, revision: key };
    } finally {
      await Promise.all(locks.map((lock) => lock.release(isChanged ? nodeId : undefined)));
    }
  }

  /** Records which ports of the deployed services are closed to public addresses. Other changes keep that. */
  async #recordPorts({ name, key, revision, asked }: Draft, options: ApplyOptions): Promise<void> {
    if (asked.deployed === undefined) return;
    const services = revision.services.map(({ service }) => service)
      .filter((service) => !service.isDisabled && (asked.isChosen?.(service.name) ?? true));
    const closedInDocker = options.takeOver?.closedPorts;
    await this.#options.portAccess.deploying(name, { ...options, services, revision: key, closedInDocker });
  }

  /** Throws `precondition` if a change would start replicas without volumes that their service refers to. */
  async #checkVolumes({ current, revision }: Draft, options: ApplyOptions): Promise<void> {
    const started = startedServices({ current, revision });
    // A migration copies Docker's external volumes after its dry run.
    if (!options.isDryRun || options.takeOver === undefined) {
      await requireExternalVolumes(started, { ...this.#options, action: options.action });
    }
    const { store, volumeRecords } = this.#options;
    const scope = options.client?.scope;
    if (scope !== undefined) {
      const existing = new Set(volumeRecords.holders().map(({ name }) => name));
      const { size } = new Set(started.flatMap(({ template }) => requestedVolumes(template))).difference(
        existing,
      );
      store.shares.require("volumes", { scope, added: { size, bytes: size }, action: options.action });
    }
    const services = revision.services.map(({ service }) => service);
    await requireSharedImageVolumes(services, { ...options, images: this.#options.images, started });
  }

  /** Throws `precondition` if services that must share a node have their volumes on different nodes. */
  #checkServiceGroups(
    { name, current, revision }: Draft,
    { left, action }: { left: LeftGroups; action: string },
  ): void {
    const before = current === undefined ? [] : servicesOf(current);
    const problem = joinProblem(revision.services.map(({ service }) => service), {
      application: name,
      before,
      // Ignore the current node of a volume that will be moved before the rollout, because its services need
      // not run there.
      nodesOf: (volume) =>
        left.some(({ volumes }) => volumes.includes(volume))
          ? []
          : this.#options.volumeRecords.holders(volume).map(({ nodeName }) => nodeName),
      declaredBy: (slotId) => this.#options.volumeRecords.declaredBy(slotId),
    });
    if (problem !== undefined) throw cannot(action, "precondition", problem);
  }

  /**
   * Checks that the cluster's nodes can run a new revision of an application. Records in the revision and in
   * `plan` on which nodes its replicas are to run.
   */
  async #place(
    { name, key, current, revision, changes, asked, directories, home }: Draft,
    { plan, left, options }: { plan: Plan; left: LeftGroups; options: ApplyOptions },
  ): Promise<void> {
    const imageVolumes = await protectedImageVolumes(revision.services, {
      ...this.#options,
      application: name,
      started: startedServices({ current, revision }),
      signal: options.signal,
    });
    const checked = await this.#options.preflight.check(
      name,
      {
        key,
        value: revision,
        sourceNodes: sourceNodes(revision.services, { folders: asked.folders, home }),
        managed: asked.deployed &&
          mirroredProject(revision.services.map(({ service }) => service), directories),
        left,
        imageVolumes: imageVolumes.filter(({ isMirrored }) => isMirrored),
        isDeployed: asked.deployed && asked.isChosen,
        ...options,
      },
    );
    const { plannedNodes, forcedOrders, sharedData, volumeNodes, warnings } = checked;
    asked.checkOrphans?.(sharedData);
    requireBackupsFit(revision, {
      application: name,
      before: baseOf(current),
      volumeRecords: this.#options.volumeRecords,
      imageVolumes: imageVolumes.map(({ name }) => name),
      isRollback: asked.isRollback,
      action: options.action,
    });
    Object.assign(revision, checked.order);
    // Ask for consent only after the nodes have looked for databases, for which no consent suffices. The
    // revision that a rollback restores has had its writers before.
    const { keys, risk } = acceptSharedWrites(revision, {
      before: current === undefined ? [] : servicesOf(current),
      isAccepted: Boolean(options.allowsSharedWrites || asked.isRollback),
      action: options.action,
    });
    revision.sharedWrites = keys;
    // A preview asks a question instead.
    if (risk !== undefined && options.isDryRun && !options.isPreview) {
      plan.warnings.push(`this change needs consent, which --yes gives: ${risk}`);
    }
    revision.sharedData = sharedData;
    revision.plannedNodes = plannedNodes;
    revision.forcedOrders = forcedOrders;
    plan.notes.push(...paceNotes(revision, changes));
    plan.notes.push(...new AppCopies(name, this.#options).locate(revision, baseOf(current)));
    const serving = this.#options.store.revisions.get(name, current?.rollout?.serving ?? "");
    const { notes, details, suggestion } = orderTexts({ ...checked, serving, target: revision, changes });
    plan.notes.push(...notes);
    if (suggestion !== undefined && asked.deployed !== undefined && !revision.hasSuggestedStartFirst) {
      plan.notes.push(suggestion);
      revision.hasSuggestedStartFirst = true;
    }
    plan.details.push(...workerDetails(revision, changes), ...details);
    plan.volumeNodes = volumeNodes;
    plan.warnings.push(...warnings);
    if (asked.isRollback) {
      const instances = this.#options.core.replicas(name);
      plan.warnings.push(
        ...downtimeWarnings(revision, { application: name, before: baseOf(current), instances }),
      );
    }
  }

  /**
   * Writes the cluster records for a change of an application. The change takes effect when the application's
   * own record is written.
   */
  async #store(
    { name, key, revision, contents, author, asked, directories, home, images, inherited }: Draft,
    { takeOver, addresses }: ChangeOptions & { addresses: string[] },
  ): Promise<void> {
    const { store, core, volumeRecords: { homes }, nodeId } = this.#options;
    await this.#options.dataHistory.note(name);
    await store.putHostnames(name, inherited);
    const stored = {
      ...directories,
      claims: claimsToStore(name, { ...this.#options, next: revision }),
      dockerMigration: takeOver?.isLocal
        ? create(DockerMigrationSchema, {
          node: this.#options.nodeName,
          nodeId,
          atMs: this.#options.nowMs(),
          leftVolumes: takeOver.leftVolumes,
        })
        : directories.dockerMigration && withoutMountedVolumes(directories.dockerMigration, revision),
    };
    // If the deployment has copied host files into volumes, mark those volumes as complete only after the
    // application's record is stored. If this agent dies before that, the services keep using the original
    // files, and the volumes become outdated.
    const hasCopies = Boolean(asked.sources?.copyId);
    if (hasCopies) await store.directories.putPending(name, { revision: key, folders: stored });
    else await store.directories.put(name, stored);
    await homes.assign(name, home);
    const byMinority = !core.hasMajority;
    // Store the application's record with the new revision. This wakes the application's controller, which
    // starts the replicas.
    await store.putRecord(
      name,
      { revision: key, isRemoving: false, removesVolumes: false, byMinority, addresses },
      { ...author, revision, contents },
    );
    if (hasCopies) await store.directories.put(name, stored);
    await images.commit();
  }

  /**
   * Writes the records of a change that leaves the services as they are. Returns whether a record may have
   * changed.
   */
  async #storeWithoutRevision(
    { name, key, project, asked, directories, home, images }: Draft,
    options: ApplyOptions,
  ): Promise<boolean> {
    const { store, volumeRecords: { homes } } = this.#options;
    if (project !== undefined && isAdmin(options.client)) {
      await this.#keepProject(name, { key, project }, options);
    }
    await store.directories.put(name, directories);
    await homes.assign(name, home);
    return await images.commit() || asked.sources !== undefined;
  }

  /**
   * If the Compose files have changed without affecting the services (an edited comment, for example), stores
   * them in the existing revision.
   */
  async #keepProject(
    name: string,
    { key, project }: { key: string; project: Content },
    options: ChangeOptions & { action: string },
  ): Promise<void> {
    const { store, garbage } = this.#options;
    const value = store.revisions.get(name, key)!;
    // Skip storing the Compose files if the revision already has them. Also skip it during a rollout, because
    // the rollout's controller writes the same revision record.
    if (value.project.endsWith(project.digest) || store.rollout(name)?.value.phase === "rolling") return;
    const { added } = store.revisions.growthOf(name, { key, value }, [project]);
    using _capacity = await garbage.reserve(name, { added, contents: [] }, options);
    await store.revisions.replaceProject(name, key, project);
  }

  /**
   * Locks the names, domains, volumes and ports that a revision adds to an application, so that no other
   * application or workload can take them concurrently. Returns all names, domains, volumes and ports of the
   * revision, in the format `KIND/VALUE`. Throws `already-exists` with the current owner if one is taken.
   */
  async #lockAddresses(
    name: string,
    { services }: AppRevision,
    { locks, action, signal, client }: ChangeOptions & { action: string; locks: Lock[] },
  ): Promise<string[]> {
    const { store, uniqueness } = this.#options;
    let addresses: Address[];
    try {
      addresses = applicationAddresses(name, services.map(({ service }) => service));
    } catch (error) {
      throw cannot(action, "invalid", reasonOf(error));
    }
    const known = store.record(name)?.addresses ?? [];
    const added = addresses.filter(({ kind, value }) => !known.includes(`${kind}/${value}`))
      .map((address) => ({ ...address, sharesDomain: client?.scope === undefined }));
    try {
      for await (const lock of uniqueness.lockAll(added, applicationId(name), signal)) locks.push(lock);
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code !== "already-exists") throw error;
      throw cannot(action, error.code, error.reason);
    }
    return addresses.map(({ kind, value }) => `${kind}/${value}`);
  }
}

/**
 * Returns the record of a migration from Docker with an updated `leftVolumes`, the volumes that stayed in
 * Docker. Volumes that the given revision mounts in the cluster are removed from it.
 */
function withoutMountedVolumes(migration: DockerMigration, { services }: AppRevision): DockerMigration {
  const mounted = services.flatMap(({ service }) => requestedVolumes(service.template));
  const left = Object.entries(migration.leftVolumes).filter(([name]) => !mounted.includes(name));
  return { ...migration, leftVolumes: Object.fromEntries(left) };
}

/** Returns the services for which a change starts replicas. */
function startedServices({ current, revision }: Pick<Draft, "current" | "revision">): Service[] {
  const earlier = current?.bases[0]?.services ?? [];
  return revision.services.filter((each) => startsReplicas(each, earlier)).map(({ service }) => service);
}
