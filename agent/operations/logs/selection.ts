import { applicationOf } from "../../../runtime/contract/logs.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { runsOf } from "../../cluster/state/scheduled_runs.ts";
import type { Scope } from "../../rpc/scope.ts";
import { listedName, parseServiceName, replicaName } from "../../spec/replica_name.ts";
import { desiredReplicas } from "../../apps/core/situation.ts";
import type { LogLocation } from "../../calls/log_search.ts";
import type { LogsOptions, LogSource } from "./types.ts";

/** Maximum number of names that one request for logs may select. */
export const MAX_LOG_NAMES = 256;

type Options = Pick<LogsOptions, "nodeId" | "core" | "apps" | "schedules" | "search"> & { scope?: Scope };

/** A container's log, as described by the node that stores it. */
interface OwnedLog {
  id: string;
  /** The name of the workload or replica that wrote the log. See `LogOwner`. */
  name: string;
  applicationId: string;
  isRemoved: boolean;
}

/** An instance of a selected workload. */
export interface SelectedInstance extends LogSource {
  /**
   * Whether this is the workload's current instance. A workload can have instances on several nodes, for
   * example after a move or a failover.
   */
  isCurrent: boolean;
  /** Whether the instance can still write log lines. */
  isActive: boolean;
}

/** Throws `not-found` unless every name refers to an application or workload within the token's scope. */
export function checkNames(
  names: readonly string[],
  options: Pick<Options, "apps"> & { scope: Scope },
): void {
  checkCount(names);
  for (const text of names) if (applicationIn(text, options) === undefined) options.scope.workload(text);
}

/**
 * The applications, services, replicas, schedules and workloads that a log request names. Decides which logs belong to
 * them.
 */
export class Selection {
  readonly #options: Options;
  /** The requested names that refer to applications, services or replicas. */
  readonly #groups: string[] = [];
  /**
   * The unique ids of each selected application as of the start of the log request, by application name. See
   * `AppStore.idsOf`.
   */
  readonly #applications = new Map<string, readonly string[]>();
  readonly #workloads = new Map<string, LogLocation & { name: string; isRun?: true }>();
  /** The requested names of schedules, by schedule id. Their runs are added to `#workloads` as they appear. */
  readonly #schedules = new Map<string, string>();

  private constructor(options: Options) {
    this.#options = options;
  }

  /**
   * Resolves the names in a log request. Throws `not-found` for a name that is unknown or outside the scope,
   * and `invalid` if there are no names or too many.
   */
  static async resolve(names: readonly string[], options: Options): Promise<Selection> {
    checkCount(names);
    const selection = new Selection(options);
    const { apps, schedules, scope, search } = options;
    for (const name of names) {
      const application = applicationIn(name, options);
      const schedule = scope === undefined ? schedules.find(name) : undefined;
      if (application === undefined && schedule !== undefined) selection.#schedules.set(schedule.id, name);
      else if (application === undefined) {
        const location = await search.locate(scope?.workload(name) ?? name);
        selection.#workloads.set(location.id, { ...location, name });
      } else {
        selection.#groups.push(name);
        selection.#applications.set(application, apps.idsOf(application));
      }
    }
    for (const { id, request } of schedules.ofServices()) {
      if (selection.#matches(request.name)) selection.#schedules.set(id, request.name);
    }
    selection.#addRuns();
    return selection;
  }

  /** Whether an application, a service or a schedule is selected. */
  get isGroup(): boolean {
    return this.#schedules.size > 0 ||
      this.#groups.some((text) => parseServiceName(text)?.slot === undefined);
  }

  get applications(): string[] {
    return [...this.#applications.keys()];
  }

  /**
   * Ids of the selected workloads whose logs must be found by id, because they do not carry a selected
   * application's name.
   */
  get workloadIds(): string[] {
    const adopted = this.applications.flatMap((name) => this.#options.apps.record(name)?.adoptedId || []);
    return [...this.#workloads.keys(), ...adopted];
  }

  /**
   * The application names and workload ids to look for when finding the nodes that have the selected logs.
   * Each node advertises the logs it has under these keys; see `logTag`.
   */
  get keys(): string[] {
    const ofReplicas = this.#workloads.keys().flatMap((id) =>
      this.#instancesOf(id).flatMap(({ workload }) => workload.sourceRequest?.replica?.application ?? [])
    );
    return [...this.#applications.keys(), ...this.#workloads.keys(), ...ofReplicas];
  }

  /**
   * Whether a workload whose logs were requested may have run on other nodes than the ones that {@linkcode
   * sources} returns.
   */
  get hasPast(): boolean {
    const hasMoved = (id: string) => this.#instancesOf(id).some(({ workload }) => workload.generation > 1);
    return this.#groups.length > 0 || this.#workloads.keys().some(hasMoved);
  }

  /**
   * Returns the instances of all selected workloads. For a named workload without an instance, returns the
   * nodes that have its log.
   */
  sources(): SelectedInstance[] {
    const { core, nodeId } = this.#options;
    this.#addRuns();
    const replicas = this.applications.flatMap((name) =>
      core.replicas(name).map(({ workload }) => workload.id)
    );
    const listed = [...new Set([...this.#workloads.keys(), ...replicas])].flatMap((id) =>
      this.#instancesOf(id).flatMap(({ workload, nodeId }, rank) => {
        const request = workload.sourceRequest;
        const applicationId = request?.replica?.applicationId ?? "";
        const name = this.nameOf({
          id,
          name: listedName(request ?? {}) ?? "",
          applicationId,
          isRemoved: false,
        });
        const isActive = workload.status !== "stopping" && !hasEnded(workload) && !core.isStopped(id);
        return name === undefined ? [] : { id, nodeId, name, isCurrent: rank === 0, isActive };
      })
    );
    const gone = [...this.#workloads.values()].filter(({ id }) => !listed.some((each) => each.id === id))
      .flatMap(({ id, name, nodeId: last, earlierNodes = [] }) =>
        [last, ...earlierNodes].map((each, rank) => {
          return { id, name, nodeId: each ?? nodeId, isCurrent: rank === 0, isActive: false };
        })
      );
    return [...listed, ...gone];
  }

  /**
   * Returns the workload or replica name with which a log's lines are labeled for the client. Returns
   * undefined if the client has not asked for this log, or may not read it.
   */
  nameOf(log: OwnedLog): string | undefined {
    const { apps, scope } = this.#options;
    const { id, name, applicationId, isRemoved } = log;
    const application = applicationOf(log);
    const workload = this.#workloads.get(id);
    if (workload !== undefined) {
      const isOthers = isRemoved && name !== "" && scope?.coversWorkload(name) === false;
      return isOthers ? undefined : workload.name;
    }
    if (application === undefined) {
      const adopted = replicaName({ application: name, service: name, slot: 1 });
      return this.#matches(adopted) && apps.record(name)?.adoptedId === id ? adopted : undefined;
    }
    if (!this.#matches(name)) return undefined;
    const ids = this.#applications.get(application)!;
    if (ids.includes(applicationId)) return name;
    // If the log's application id is unknown, the log may come from an earlier application that had the same
    // name but another owner. Hide such a log from tokens that are restricted to some applications, unless
    // its container still exists.
    const isUnknown = applicationId === "" || ids.length === 0;
    return isUnknown && (scope === undefined || !isRemoved) ? name : undefined;
  }

  /** Returns the names of the selected workloads, and of the selected replicas that should run. */
  currentNames(): string[] {
    const replicas = this.applications.flatMap((application) => this.#replicasOf(application));
    const withoutRuns = [...this.#schedules].filter(([id]) => runsOf(id, this.#options.core).length === 0);
    const names = [...this.#workloads.values(), ...replicas].map(({ name }) => name);
    return [...names, ...withoutRuns.map(([, name]) => name)];
  }

  /**
   * Throws `not-found` if a selected application, service or replica name matches none of the replicas in
   * `names`.
   */
  requireEachIn(names: readonly string[]): void {
    const known = [...names, ...this.#schedules.values()];
    const empty = this.#groups.find((text) => !known.some((name) => includes(text, name)));
    if (empty === undefined) return;
    const { application, service, slot } = parseServiceName(empty) ?? { application: empty };
    const services = new Set(this.#options.apps.releases(application).map(({ service }) => service.name));
    const reason = service !== undefined && !services.has(service)
      ? `application "${application}" has the services ${[...services].join(", ")}`
      : slot === undefined
      ? "it has no replicas"
      : "its service has no such replica";
    throw cannot(`read the log of "${empty}"`, "not-found", reason);
  }

  /**
   * Returns whether all selected workloads and replicas have ended permanently, or their applications and schedules are gone.
   * With `awaitsUpdates`, only the removal of an application ends its replicas.
   */
  isOver({ awaitsUpdates = false } = {}): boolean {
    const { apps, core, schedules } = this.#options;
    if (this.#schedules.keys().some((id) => schedules.find(id) !== undefined)) return false;
    if (schedules.ofServices().some(({ id, isStopped }) => this.#schedules.has(id) && !isStopped)) {
      return false;
    }
    const exists = ([name, ids]: [string, readonly string[]]) => {
      const now = apps.idsOf(name);
      const isReplaced = ids.length > 0 && now.length > 0 && !now.some((id) => ids.includes(id));
      return apps.names.has(name) && !isReplaced && (awaitsUpdates || !this.#haveReplicasEnded(name));
    };
    return !this.#applications.entries().some(exists) && this.#workloads.values().every(({ id, isGone }) => {
      const [first] = this.#instancesOf(id);
      return core.isStopped(id) || (first === undefined ? isGone : hasEnded(first.workload));
    });
  }

  #addRuns(): void {
    const { core } = this.#options;
    if (this.#schedules.size === 0) return;
    // Forget removed runs, so that a schedule can be followed for any length of time.
    for (const [id, { isRun }] of this.#workloads) {
      if (isRun && core.isStopped(id)) this.#workloads.delete(id);
    }
    for (const { nodeId, workload } of this.#schedules.keys().flatMap((id) => runsOf(id, core))) {
      const { id, sourceRequest } = workload;
      this.#workloads.set(id, { id, nodeId, name: sourceRequest!.name || id, isRun: true });
    }
  }

  #haveReplicasEnded(application: string): boolean {
    const { apps } = this.#options;
    const { completedIds = [], failedIds = [] } = apps.rollout(application)?.value ?? {};
    const hasReplicaEnded = ({ id }: { id: string }) => {
      const [first] = this.#instancesOf(id);
      return first === undefined ? [...completedIds, ...failedIds].includes(id) : hasEnded(first.workload);
    };
    // The services are unknown until this node has received the desired revision.
    const isKnown = apps.revisions.get(application, apps.record(application)?.revision ?? "") !== undefined;
    return isKnown && this.#replicasOf(application).every(hasReplicaEnded);
  }

  /** Returns the selected replicas of an application that should run. */
  #replicasOf(application: string): { id: string; name: string }[] {
    return desiredReplicas({ services: this.#options.apps.releases(application) })
      .map(({ id, release, slot }) => ({
        id,
        name: replicaName({ application, service: release.service.name, slot }),
      }))
      .filter(({ name }) => this.#matches(name));
  }

  readonly #matches = (name: string): boolean => this.#groups.some((text) => includes(text, name));

  #instancesOf(id: string): readonly ListedInstance[] {
    const found = this.#options.core.find(id);
    return found.kind === "found" && found.id === id ? found.instances : [];
  }
}

/**
 * Returns the application that a name such as `shop/web` refers to, or undefined if it does not exist or is
 * outside the client's scope.
 */
function applicationIn(text: string, { apps, scope }: Pick<Options, "apps" | "scope">): string | undefined {
  const application = parseServiceName(text)?.application ?? text;
  return apps.names.has(application) && (scope?.covers(application) ?? true) ? application : undefined;
}

/** Returns whether a name of the form `APP`, `APP/SERVICE` or `APP/SERVICE.N` matches a replica. */
function includes(text: string, replica: string): boolean {
  return replica === text || replica.startsWith(`${text}/`) || replica.replace(/\.\d+$/, "") === text;
}

function checkCount({ length }: readonly string[]): void {
  if (length > 0 && length <= MAX_LOG_NAMES) return;
  throw cannot("read logs", "invalid", `give 1 to ${MAX_LOG_NAMES} names, not ${length}`);
}
