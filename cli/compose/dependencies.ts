import { create } from "@bufbuild/protobuf";
import { type Dependency, DependencySchema, type Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { printable } from "../output/mod.ts";
import type { ServiceDraft } from "./service_draft.ts";
import { booleanOf, entriesOf, entryOf, invalid, isNull, itemsOf, textOf, type Value } from "./value.ts";

const CONDITIONS: Readonly<Record<string, Dependency["condition"]>> = {
  service_started: "started",
  service_healthy: "healthy",
  service_completed_successfully: "completed",
};

/**
 * Reads `depends_on` of a service. The dependencies refer to services by their key in the Compose file; {@linkcode linkServices}
 * replaces these keys by the services' names in the cluster.
 */
export function readDependencies(value: Value, { service }: ServiceDraft): void {
  for (const [name, options] of entriesOf(value)) service.dependsOn.push(dependencyOf(name, options));
}

function dependencyOf(service: string, options: Value): Dependency {
  const dependency = create(DependencySchema, { service, condition: "started" });
  if (isNull(options)) return dependency;
  const condition = entryOf(options, "condition");
  const restart = entryOf(options, "restart");
  const required = entryOf(options, "required");
  if (condition !== undefined) {
    const text = textOf(condition);
    if (!Object.hasOwn(CONDITIONS, text)) {
      throw invalid(condition, `"${printable(text)}" is not one of ${Object.keys(CONDITIONS).join(", ")}`);
    }
    dependency.condition = CONDITIONS[text];
  }
  dependency.restart = restart !== undefined && booleanOf(restart);
  dependency.optional = required !== undefined && !booleanOf(required);
  return dependency;
}

/** Adds a dependency that a key such as `links` implies, unless the service already depends on that service. */
export function implyDependency(
  { dependsOn }: Service,
  implied: Pick<Dependency, "service" | "restart">,
): void {
  if (dependsOn.some(({ service }) => service === implied.service)) return;
  dependsOn.push(create(DependencySchema, { ...implied, condition: "started" }));
}

/** A converted service, with its key and section in the Compose file. */
export interface ReadService {
  key: string;
  section: Value;
  service: Service;
}

/**
 * Completes the dependencies of all services: adds those implied by `links` and `volumes_from`, and replaces the services' Compose keys by their names
 * in the cluster. Throws UsageError if a dependency does not exist or is circular.
 */
export function linkServices(services: readonly ReadService[]): void {
  const names = new Map(services.map(({ key, service }) => [key, service.name]));
  for (const { section, service } of services) {
    for (const key of ["links", "volumes_from"]) {
      for (const item of itemsOf(entryOf(section, key))) {
        implyDependency(service, { service: textOf(item).split(":")[0], restart: key === "links" });
      }
    }
    service.dependsOn = service.dependsOn.filter((dependency) => {
      const name = names.get(dependency.service);
      if (name === undefined && dependency.optional) return false;
      if (name === undefined) {
        const value = entriesOf(entryOf(section, "depends_on")).get(dependency.service) ?? section;
        throw invalid(
          value,
          `there is no service "${printable(dependency.service)}", or its profile is not active`,
        );
      }
      dependency.service = name;
      return true;
    });
  }
  const cycle = findCycle(services.map(({ service }) => service));
  if (cycle === undefined) return;
  const { section } = services.find(({ service }) => service.name === cycle[0])!;
  throw invalid(
    entryOf(section, "depends_on") ?? section,
    `the services wait for each other: ${cycle.join(" → ")}`,
  );
}

/**
 * Returns a dependency cycle as a list of service names that starts and ends with the same name. Returns undefined if there is no
 * cycle.
 */
function findCycle(services: readonly Service[]): string[] | undefined {
  const dependencies = new Map(
    services.map(({ name, dependsOn }) => [name, dependsOn.map(({ service }) => service)]),
  );
  const finished = new Set<string>();
  const visit = (name: string, trail: readonly string[]): string[] | undefined => {
    if (finished.has(name)) return undefined;
    const at = trail.indexOf(name);
    if (at !== -1) return [...trail.slice(at), name];
    for (const next of dependencies.get(name) ?? []) {
      const cycle = visit(next, [...trail, name]);
      if (cycle !== undefined) return cycle;
    }
    finished.add(name);
  };
  for (const { name } of services) {
    const cycle = visit(name, []);
    if (cycle !== undefined) return cycle;
  }
}
