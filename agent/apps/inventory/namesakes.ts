/**
 * The namesakes of a volume, network or secret are the applications that use it, and whose own names match the
 * start of its name. They can differ from the owner by name: a Docker project `shop_billing` is migrated as the
 * application `shop-billing`, and keeps its volume `shop_billing_db`.
 *
 * @module
 */
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ownerOfResource, setAsideFrom } from "../../../runtime/volumes/names.ts";
import { requestedSecrets } from "../../cluster/secrets/requested_secrets.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { jobName } from "../../spec/replica_name.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import type { AppStore } from "../store/app_store.ts";

type Store = Pick<AppStore, "names" | "releases" | "directories">;

/** Returns the namesakes of a resource, deployed or down. Set-aside data has the namesakes of its volume. */
export function namesakesOf(name: string, store: Store): string[] {
  const names = [name, setAsideFrom(name)];
  const words = name.slice(0, 128).toLowerCase().split(/[_.-]+/);
  return words.map((_, at) => words.slice(0, at + 1).join("-")).filter((application) =>
    application.startsWith(ownerOfResource(name)) &&
    resourcesOf(application, store).some((each) => names.includes(each))
  );
}

/** Reports whether a resource has namesakes, and all of them are outside a scope. */
export function isNeighbors(name: string, { scope, store }: { scope: string; store: Store }): boolean {
  const namesakes = namesakesOf(name, store);
  return namesakes.length > 0 && !namesakes.some((each) => scopeCovers(scope, each));
}

/**
 * Returns the names that a scope must include to own a workload, given its listed name. A job of `run SERVICE`
 * belongs to its application, although the name of a job of `shop` also matches `shop-*`.
 */
export function ownersOfWorkload(name: string, store: Omit<Store, "directories">): string[] {
  const id = /-run-([0-9a-f]{6})$/.exec(name)?.[1];
  const owners = id === undefined
    ? []
    : [...store.names].filter((application) =>
      store.releases(application).some(({ service }) =>
        jobName({ application, service: service.name }, id) === name
      )
    );
  return owners.length > 0 ? owners : [name.split("/")[0]];
}

function resourcesOf(application: string, store: Store): string[] {
  const { volumes = [], secrets = [] } = store.directories.get(application).claims ?? {};
  const releases = store.names.has(application) ? store.releases(application) : [];
  return [...volumes, ...secrets, ...releases.flatMap(({ service }) => requestedBy(service.template))];
}

function requestedBy(template: VmSpawnRequest): string[] {
  return [...requestedVolumes(template), ...template.networks, ...requestedSecrets(template)];
}
