/**
 * Keeps the URLs of bare ports private when the cluster gets a base URL. `AppFolders.private_urls` lists the
 * services that have had such a URL without one, until a deployment declares the port public.
 */

import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { releasing } from "../../cluster/state/locks.ts";
import { httpPortsOf, isPrivatePort, privateUrlPort } from "../../spec/routing.ts";
import { MAX_SERVICES } from "../core/limits.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { AppStore } from "../store/app_store.ts";

/** Maximum number of services that an application's list has. Removed services stay in it, in case they return. */
const MAX_PRIVATE_URLS = 4 * MAX_SERVICES;

/** Returns an application's list after a deployment has replaced the services `before` by those in `deployed`. */
export function privateUrlsAfter(
  listed: readonly string[],
  { before, deployed, hasBaseUrl }: {
    before: readonly Service[];
    deployed: readonly Service[];
    hasBaseUrl: boolean;
  },
): string[] {
  // Add only new URLs. An existing one may be public through a base URL that this node does not have.
  const added = hasBaseUrl ? [] : undeclared(deployed).difference(undeclared(before));
  const declared = new Set(deployed.filter(isDeclaredPublic).map(({ name }) => name));
  const names = new Set([...listed, ...added]).difference(declared);
  const present = new Set([...before, ...deployed].map(({ name }) => name));
  return [...new Set([...names.intersection(present), ...names])].slice(0, MAX_PRIVATE_URLS).sort();
}

/**
 * Lists the private URLs that no deployment has listed, such as those of version 0.6.0. Call it only while no
 * node has a base URL. Throws `unavailable` if another client keeps one of these applications locked.
 */
export async function keepUrlsPrivate(
  { store, locks }: { store: AppStore; locks: Pick<AppLocks, "take"> },
  { nodeId, action }: { nodeId: string; action: string },
): Promise<void> {
  const missing = (name: string): Set<string> =>
    undeclared(store.releases(name).map(({ service }) => service))
      .difference(new Set(store.directories.get(name).privateUrls));
  for (const name of [...store.names].filter((each) => missing(each).size > 0)) {
    await using _lock = releasing(await locks.take(name, { action: `${action} for "${name}"` }), nodeId);
    const stored = store.directories.get(name);
    await store.directories.put(name, { ...stored, privateUrls: [...stored.privateUrls, ...missing(name)] });
  }
}

/** Returns the names of the services that have a bare port, and do not declare it public. */
function undeclared(services: readonly Service[]): Set<string> {
  const bare = services.filter((each) =>
    privateUrlPort(each.template) !== undefined && !isDeclaredPublic(each)
  );
  return new Set(bare.map(({ name }) => name));
}

function isDeclaredPublic({ template }: Service): boolean {
  return template.publicPorts.some((port) =>
    port in httpPortsOf(template) && isPrivatePort(Number(port), template)
  );
}
