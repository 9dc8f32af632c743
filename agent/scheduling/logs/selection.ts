import { applicationOf } from "../../../runtime/io/log_owner.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { hasEnded } from "../../cluster/state/core/instances.ts";
import type { ListedInstance } from "../../cluster/state/core/reads.ts";
import type { Scope } from "../../rpc/scope.ts";
import { listedName, parseServiceName, replicaName } from "../../spec/replica_name.ts";
import { desiredReplicas } from "../apps/core/situation.ts";
import type { LogLocation } from "../forwarding/log_search.ts";
import type { LogsOptions, LogSource } from "./types.ts";

/** Maximum number of names in a request. */
export const MAX_LOG_NAMES = 256;

type Options = Pick<LogsOptions, "nodeId" | "core" | "apps" | "search"> & { scope?: Scope };

/** A container's log as its node describes it. */
interface OwnedLog {
  id: string;
  /** See `LogOwner`. */
  name: string;
  applicationId: string;
  isRemoved: boolean;
}

/** An instance of a selected workload. */
export interface SelectedInstance extends LogSource {
  /** Whether it is the highest-ranked instance of its workload. */
  isCurrent: boolean;
  /** Whether it can still write lines. */
  isActive: boolean;
}

/** Throws `not-found` unless all names are of applications or workloads in a scope. */
export function checkNames(
  names: readonly string[],
  options: Pick<Options, "apps"> & { scope: Scope },
): void {
  checkCount(names);
  for (const text of names) if (applicationIn(text, options) === undefined) options.scope.workload(text);
}

/** The applications, services, replicas and workloads that a request names. Decides which logs belong to them. */
export class Selection {
  readonly #options: Options;
  /** Names of applications, services and replicas. */
  readonly #groups: string[] = [];
  /** Ids of the selected applications when the call began, by their names; see `AppStore.idsOf`. */
  readonly #applications = new Map<string, readonly string[]>();
  readonly #workloads = new Map<string, LogLocation & { name: string }>();

  private constructor(options: Options) {
    this.#options = options;
  }

  /** Throws `not-found` for a name that is unknown or outside the scope, and `invalid` for too many names or none. */
  static async resolve(names: readonly string[], options: Options): Promise<Selection> {
    checkCount(names);
    const selection = new Selection(options);
    const { apps, scope, search } = options;
    for (const name of names) {
      const application = applicationIn(name, options);
      if (application === undefined) {
        const location = await search.locate(scope?.workload(name) ?? name);
        selection.#workloads.set(location.id, { ...location, name });
      } else {
        selection.#groups.push(name);
        selection.#applications.set(application, apps.idsOf(application));
      }
    }
    return selection;
  }

  /** Whether an application or a service is selected. */
  get isGroup(): boolean {
    return this.#groups.some((text) => parseServiceName(text)?.slot === undefined);
  }

  get applications(): string[] {
    return [...this.#applications.keys()];
  }

  /** Ids of the selected workloads whose logs do not name a selected application. */
  get workloadIds(): string[] {
    const adopted = this.applications.flatMap((name) => this.#options.apps.record(name)?.adoptedId || []);
    return [...this.#workloads.keys(), ...adopted];
  }

  /** Applications and workload ids under which nodes publish the selected logs; see `logTag`. */
  get keys(): string[] {
    const ofReplicas = this.#workloads.keys().flatMap((id) =>
      this.#instancesOf(id).flatMap(({ workload }) => workload.sourceRequest?.replica?.application ?? [])
    );
    return [...this.#applications.keys(), ...this.#workloads.keys(), ...ofReplicas];
  }

  /** Whether nodes other than those of {@linkcode sources} can have run a selected workload. */
  get hasPast(): boolean {
    const hasMoved = (id: string) => this.#instancesOf(id).some(({ workload }) => workload.generation > 1);
    return this.#groups.length > 0 || this.#workloads.keys().some(hasMoved);
  }

  /** Returns the instances of all selected workloads, and the nodes with a log of each named workload that has none. */
  sources(): SelectedInstance[] {
    const { core, nodeId } = this.#options;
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

  /** Returns the name under which the lines of a log are sent; undefined if it is not selected, or not for this client. */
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
    // It may be of an earlier application with this name, which had another owner.
    const isUnknown = applicationId === "" || ids.length === 0;
    return isUnknown && (scope === undefined || !isRemoved) ? name : undefined;
  }

  /** Returns the names of the selected workloads, and of the selected replicas that should run. */
  currentNames(): string[] {
    const replicas = this.applications.flatMap((application) =>
      desiredReplicas({ services: this.#options.apps.releases(application) })
        .map(({ release, slot }) => replicaName({ application, service: release.service!.name, slot }))
    );
    return [...Array.from(this.#workloads.values(), ({ name }) => name), ...replicas.filter(this.#matches)];
  }

  /** Throws `not-found` if none of these replicas belongs to one of the selected applications or services. */
  requireEachIn(names: readonly string[]): void {
    const empty = this.#groups.find((text) => !names.some((name) => includes(text, name)));
    if (empty === undefined) return;
    const { application, service, slot } = parseServiceName(empty) ?? { application: empty };
    const services = new Set(this.#options.apps.releases(application).map(({ service }) => service!.name));
    const reason = service !== undefined && !services.has(service)
      ? `application "${application}" has the services ${[...services].join(", ")}`
      : slot === undefined
      ? "it has no replicas"
      : "its service has no such replica";
    throw new RuntimeError("not-found", `Cannot read the log of "${empty}": ${reason}`);
  }

  /** Reports whether all selected applications are gone, and all selected workloads have ended for good. */
  isOver(): boolean {
    const { apps, core } = this.#options;
    const exists = ([name, ids]: [string, readonly string[]]) => {
      const now = apps.idsOf(name);
      const isReplaced = ids.length > 0 && now.length > 0 && !now.some((id) => ids.includes(id));
      return apps.names.has(name) && !isReplaced;
    };
    return !this.#applications.entries().some(exists) && this.#workloads.values().every(({ id, isGone }) => {
      const [first] = this.#instancesOf(id);
      return core.isStopped(id) || (first === undefined ? isGone : hasEnded(first.workload));
    });
  }

  readonly #matches = (name: string): boolean => this.#groups.some((text) => includes(text, name));

  #instancesOf(id: string): readonly ListedInstance[] {
    const found = this.#options.core.find(id);
    return found.kind === "found" && found.id === id ? found.instances : [];
  }
}

/** Returns the application that a name such as `shop/web` is in; undefined if the client has no such application. */
function applicationIn(text: string, { apps, scope }: Pick<Options, "apps" | "scope">): string | undefined {
  const application = parseServiceName(text)?.application ?? text;
  return apps.names.has(application) && (scope?.covers(application) ?? true) ? application : undefined;
}

/** Reports whether `APP`, `APP/SERVICE` or `APP/SERVICE.N` includes a replica. */
function includes(text: string, replica: string): boolean {
  return replica === text || replica.startsWith(`${text}/`) || replica.replace(/\.\d+$/, "") === text;
}

function checkCount({ length }: readonly string[]): void {
  if (length > 0 && length <= MAX_LOG_NAMES) return;
  throw new RuntimeError("invalid", `Cannot read logs: give 1 to ${MAX_LOG_NAMES} names, not ${length}`);
}
