import { create } from "@bufbuild/protobuf";
import type { BackupPolicy } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type Application,
  type AppRevision,
  CommitSchema,
  type Merge,
  type Service,
  type SharedData,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { MountSourcesSchema } from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { parseBackup } from "../../spec/backup_plan.ts";
import { checkCopies } from "../../spec/mounts.ts";
import { withRoutingVariables } from "../../spec/docker/routing_variables.ts";
import { AppCopies } from "../volumes/app_copies.ts";
import { AppDirectories } from "../managed_directories/app_directories.ts";
import { checkProject, projectWithOrphans } from "./app_projects.ts";
import {
  checkApplication,
  checkImages,
  checkPullPolicy,
  checkSecrets,
  checkTakeOver,
} from "../validation/check_application.ts";
import type { CopiesChoice } from "../../storage/mirrors/core/mirror_settings.ts";
import { choiceAfter, type Undeclared, undeclaredOf } from "../core/copies.ts";
import { mergeServices, orphanProblem, sideJobs } from "./merge.ts";
import { withTakenImage } from "../validation/take_over.ts";
import type { ChoiceRequest } from "../versions/image_choice.ts";
import { ProjectGuard } from "../home_node/project_guard.ts";
import { checkTokenSources } from "../validation/token_changes.ts";
import type { AppChangesOptions, Change, ChangeOptions, Next } from "./types.ts";
import { activityOf, baseOf, type Current, currentOf, findService, servicesOf } from "./current.ts";
import { ChangeApplier } from "./apply.ts";
import { requireTranslatedRoutes } from "./translated_routes.ts";
import { withDeployedLabelPlaces } from "./label_places.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { excerpt } from "../../../runtime/lib/text.ts";
import { withStoredSchedule } from "../validation/schedules.ts";

/** Number of characters of a commit's subject that a revision keeps. */
const MAX_SUBJECT_LENGTH = 200;

export interface DeployOptions
  extends ChangeOptions, Pick<Next, "backup" | "commit">, Pick<ChoiceRequest, "keepsBuilds"> {
  /** Number of copies for the volumes of services that do not declare one. See `DeployRequest.copies`. */
  copies?: number;
  /** See `DeployRequest.min_copies`. */
  minCopies?: number;
  pullPolicy?: string;
  /**
   * Names of the services to deploy; the others stay as they are. If the list is empty, the whole application
   * is deployed.
   */
  only?: readonly string[];
  /** Names of services whose replicas are replaced even if nothing has changed. */
  recreated?: readonly string[];
}

/**
 * The services that an application has after a deployment, and which of them the deployment changes and
 * starts.
 */
type Selection = Omit<Next, "cause"> & Required<Pick<Next, "isChosen">>;

/** Turns the application that a client sends with `up` or `deploy` into a change. */
export class Deployer {
  readonly #options: AppChangesOptions;
  readonly #applier: ChangeApplier;
  readonly #projects: ProjectGuard;

  constructor(options: AppChangesOptions) {
    this.#options = options;
    this.#applier = new ChangeApplier(options);
    this.#projects = new ProjectGuard(options);
  }

  /** Deploys an application. Replicas of unchanged services are kept. */
  async deploy(
    application: Application,
    { backup, copies = 0, minCopies = 0, pullPolicy = "", only = [], recreated = [], commit, ...options }:
      DeployOptions = {},
  ): Promise<Change> {
    const { name, contents } = application;
    const action = `deploy "${name.slice(0, 64)}"`;
    const declared = { ...application, services: application.services.map(withRoutingVariables) };
    const services = checkApplication(declared, action).map((service) => ({
      ...withStoredSchedule(withTakenImage(service, options.takeOver)),
      declaredBackup: service.template.backup,
      declaredCopies: service.template.volumeCopies,
      declaredMinCopies: undefined,
      isListed: true,
    }));
    checkCopies(copies, minCopies);
    checkTokenSources(application.sources, { client: options.client, action });
    checkProject(application.project, action);
    checkImages(application, action);
    parseBackup(backup);
    checkPullPolicy(pullPolicy);
    const { workloadSecrets } = this.#options;
    await checkSecrets(application, { workloadSecrets, action, signal: options.signal });
    for (const service of only) findService(services, service, action);
    if (options.takeOver !== undefined) {
      checkTakeOver(application, { ...options, takeOver: options.takeOver, action });
    }
    return await this.#applier.apply(name, { action, ...options, definesServices: true }, (current) => {
      const { merge } = application;
      const declared = services.map((service) =>
        withDeployedLabelPlaces(service, {
          before: current && servicesOf(current).find(({ name }) => name === service.name),
          isRecreated: recreated.includes(service.name),
        })
      );
      const selection = merge === undefined || options.takeOver !== undefined
        ? replaced(declared, { current, only })
        : this.#merged(declared, { ...application, current, only, merge, action });
      const { services: all, isChosen } = selection;
      if (current !== undefined) {
        requireTranslatedRoutes(all, { before: servicesOf(current), action });
      }
      const kept = all.map(({ name }) => name).filter((service) => !isChosen(service));
      const folders = new AppDirectories(this.#options).ofNodes(name);
      this.#projects.requireHome(application, { ...options, folders, action, kept, isJob: false });
      if (only.length > 0 || current !== undefined) {
        checkApplication({ name, services: [...all], contents: [] }, action);
      }
      const remembered = new AppCopies(name, this.#options).remembered(
        baseOf(current),
        undeclaredOf(services),
      );
      const outdated = this.#withOutdatedSecrets(name, baseOf(current))
        .filter(({ service }) => isChosen(service) && (selection.isStarted?.(service) ?? true));
      return {
        ...selection,
        isUsable: (id) => !outdated.some((each) => each.id === id),
        notes: [
          ...new Set(outdated.map(({ service }) => `a secret of ${service} has changed since its start`)),
        ],
        commit: commit &&
          create(CommitSchema, {
            id: excerpt(commit.id, 64),
            subject: excerpt(commit.subject, MAX_SUBJECT_LENGTH),
          }),
        contents,
        deployed: application,
        project: selection.project ?? application.project ?? "",
        folders: application.folders,
        sources: application.sources ?? create(MountSourcesSchema),
        backup: backup ?? this.#rememberedBackup(name, baseOf(current)),
        ...choiceAfter(remembered, { copies, minCopies }),
        cause: [merge === undefined ? "deploy" : "up", ...only].join(" "),
        policyOf: (service) => isChosen(service.name) ? pullPolicy || service.pullPolicy : undefined,
        isRenewed: (service) => recreated.includes(service),
      };
    });
  }

  /**
   * Returns the number of copies and the backup policy that the application's next deployment gets if it
   * specifies neither.
   */
  protection(name: string, undeclared: Undeclared): CopiesChoice & { backup?: BackupPolicy } {
    const before = baseOf(currentOf(name, { ...this.#options, action: `deploy "${name.slice(0, 64)}"` }));
    // Add the volumes behind the application's managed directories. The client does not list them, because it
    // makes this call before it translates bind mounts to volumes.
    const managed = this.#options.store.directories.get(name).rootMounts
      .filter(({ service, mount }) => mount!.type === "volume" && undeclared.services.includes(service));
    const volumes = [...undeclared.volumes, ...managed.map(({ mount }) => mount!.source)];
    return {
      ...new AppCopies(name, this.#options).remembered(before, { ...undeclared, volumes }),
      backup: this.#rememberedBackup(name, before),
    };
  }

  /** Returns the replicas that run with an earlier value of a secret. */
  #withOutdatedSecrets(name: string, base: AppRevision | undefined): { id: string; service: string }[] {
    const { core, secrets } = this.#options;
    const states = new Map(core.replicas(name).map(({ workload }) => [workload.id, workload]));
    return (base?.services ?? []).flatMap(({ service, replicaIds }) =>
      replicaIds.flatMap((id) => states.get(id) ?? [])
        .filter((state) => secrets.isOutdatedIn(state, service.template))
        .map(({ id }) => ({ id, service: service.name }))
    );
  }

  /**
   * Merges the services that `up` declares with those already deployed. Throws `precondition` if an orphaned
   * service conflicts with the result.
   */
  #merged(
    declared: readonly Service[],
    { name, project, current, only, merge, action }: Pick<Application, "name" | "project"> & {
      current?: Current;
      only: readonly string[];
      merge: Merge;
      action: string;
    },
  ): Selection {
    const chosen = only.length > 0 ? only : declared.map(({ name }) => name);
    const { deployed, running, isRerun } = activityOf(name, { ...this.#options, current, chosen });
    const merged = mergeServices(declared, { deployed, chosen, merge });
    const { services, updated, orphans } = merged;
    const enabled = deployed.filter(({ isDisabled }) => !isDisabled).map(({ name }) => name);
    const checkOrphans = (sharedData: readonly SharedData[]) => {
      const problem = orphanProblem(merged, { application: name, deployed: enabled, running, sharedData });
      if (problem !== undefined) throw cannot(action, "precondition", problem);
    };
    checkOrphans([]);
    const warning = `these Compose files do not define ${
      orphans.join(", ")
    }; such services stay until you add --remove-orphans`;
    const stored = () => this.#options.store.revisions.content(baseOf(current)!.project);
    return {
      services,
      project: project && orphans.length > 0
        ? projectWithOrphans(project, { stored: stored(), orphans })
        : undefined,
      isChosen: (service) => updated.includes(service),
      isStarted: (service) => chosen.includes(service),
      isRerun,
      checkOrphans,
      optionalServices: [
        ...enabled.filter((service) => !chosen.includes(service) && !running.includes(service)),
        ...sideJobs(services, { chosen, running }),
      ],
      dormant: enabled.filter((service) =>
        !running.includes(service) && !declared.some(({ name }) => name === service)
      ),
      warnings: orphans.length === 0 || merge.ignoresOrphans ? [] : [warning],
    };
  }

  /**
   * Returns the backup policy that a deployment without `--backup` inherits. This is the policy of the
   * application's previous revision, `before`. If there is no such revision, it is the policy that was saved
   * when the application was removed.
   */
  #rememberedBackup(name: string, before: AppRevision | undefined): BackupPolicy | undefined {
    return before ? before.backup : new AppDirectories(this.#options).ofNodes(name).keptBackup?.policy;
  }
}

/**
 * Selects the services for `deploy`. Normally the declared services replace all existing ones. If `only`
 * names some services, those are replaced and the others are kept.
 */
function replaced(
  declared: readonly Service[],
  { current, only }: { current?: Current; only: readonly string[] },
): Selection {
  const isChosen = (service: string) => only.length === 0 || only.includes(service);
  const others = (current === undefined ? [] : servicesOf(current)).filter(({ name }) => !isChosen(name));
  return {
    services: [...others, ...declared.filter(({ name }) => isChosen(name))],
    isChosen,
    isStarted: isChosen,
  };
}
