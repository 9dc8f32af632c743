/** Limits what a token can make of an application. `AppStore.putRecord` applies these checks to every write. See docs/trust.md. */

import type { AppRecord, ServiceRelease } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { isRoot, type Principal } from "../../../rpc/principal.ts";
import { tokenProblem } from "../../../spec/home/project_home.ts";
import { refusal } from "../check_application.ts";
import { changesTemplate, startsReplicas } from "../core/releases.ts";
import { checkMounts, type StoredMounts } from "./token_mounts.ts";

/** Who changes an application, and how. */
export interface Author {
  /** Undefined if the cluster acts by itself. */
  client: Principal | undefined;
  /** For the error message, such as `deploy "shop"`. */
  action: string;
  /** Whether the client has sent the definitions of the services, instead of changing those of a stored revision. */
  definesServices: boolean;
}

/** The author of changes that no client has asked for. */
export const BY_CLUSTER: Author = { client: undefined, action: "change it", definesServices: false };

interface Store extends StoredMounts {
  record(name: string): AppRecord | undefined;
}

/** Throws `precondition` if a token would create an application that has a home directory, or define its services. */
export function checkAuthor(
  name: string,
  { store, client, action, definesServices }: Author & { store: Store },
): void {
  if (isRoot(client)) return;
  const { home } = store.folders(name);
  if (home === undefined) return;
  const isDeployed = store.record(name)?.isRemoving === false;
  if (isDeployed && !definesServices) return;
  throw refusal(action, "precondition", tokenProblem(home, { isDeployed }));
}

/** Throws `denied` if a token defines, changes or starts a service that mounts more than in root's latest deployment. */
export function checkReleases(
  name: string,
  { store, releases, client, action, definesServices }: Author & {
    store: Store;
    releases: readonly ServiceRelease[];
  },
): void {
  if (isRoot(client)) return;
  const earlier = store.releases(name);
  const affected = releases.filter((release) =>
    definesServices || changesTemplate(release, earlier) || startsReplicas(release, earlier)
  );
  checkMounts(affected.map(({ service }) => service!), { store, folders: store.folders(name), action });
}
