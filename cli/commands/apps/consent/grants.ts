/**
 * Plans and stores the grants, other than host paths, that root gives to an application; see
 * agent/spec/grants.ts. The user's answer comes from `grantConsent`, before {@linkcode giveGrants} is called.
 */

import { allowCommand, entryFor, isClusterGrant } from "../../../../agent/node/root_access.ts";
import { namedNode, unpinnedPaths } from "../../../../agent/spec/directories.ts";
import { clusterGrants, type Grant, groupGrants } from "../../../../agent/spec/grants.ts";
import { nodeGrants } from "../../../../agent/spec/host/host_privileges.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ExternalAccess } from "../../../compose/types.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import { changeClusterGrants } from "./cluster_grants.ts";
import type { Mounting } from "../deployment/deployment.ts";
import type { Paragraph } from "../deployment/question.ts";
import { rootAccess, type RootCommand } from "../deployment/root.ts";

export type { Grant };

/**
 * Returns the permissions, such as host network access, that the services being deployed need but have not
 * been granted yet. Returns an empty list unless the user is root on a node.
 */
export function planGrants(mounting: Mounting): Grant[] {
  const { node, nodeId, folders } = mounting.known;
  const root = rootAccess(mounting);
  if (root === undefined) return [];
  return groupGrants(deployedServices(mounting), (template) => [
    ...[undefined, node, nodeId].includes(namedNode(template))
      ? root.missingGrants(nodeGrants(template))
      : [],
    ...clusterGrants(template).filter((name) => !folders?.grants.includes(name)),
  ]);
}

/** Returns a grant as an item of the consent prompt. */
export function grantAccess({ name, services }: Grant): ExternalAccess {
  return { kind: "grant", name, usedBy: services.map((service) => `services.${service}`) };
}

/**
 * Returns the part of the prompt that says where new grants apply, with the command that other nodes need.
 * `allowances` are the new entries for host paths. Returns undefined if nothing is granted.
 */
export function grantsParagraph(
  { grants, allowances }: {
    grants: readonly Grant[];
    allowances: readonly { entry: string; source: string }[];
  },
  mounting: Mounting,
): Paragraph | undefined {
  const { project: { application }, known } = mounting;
  const lines = [];
  if (grants.length > 0) {
    lines.push(`The grants are for "${application.name}" only. "hypercore node disallow" withdraws them.`);
  }
  if (allowances.some(({ source }) => source === "/")) {
    lines.push(
      "! A service that mounts / can read every file of this node, including the cluster's keys and secrets.",
    );
  }
  const needs = deployedServices(mounting).map(({ name, template }) => {
    const paths = allowances.filter(({ source }) => unpinnedPaths(template).includes(source));
    const isNew = paths.length > 0 || grants.some((each) => nodeGrants(template).includes(each.name));
    return { name, entries: isNew ? [...nodeGrants(template), ...paths.map(({ entry }) => entry)] : [] };
  }).filter(({ entries }) => entries.length > 0);
  if (needs.length > 0 && !known.isOnlyNode) {
    const entries = needs.flatMap(({ entries }) => entries.map((entry) => entryFor(application.name, entry)));
    lines.push(
      `Before a node other than ${known.node} can run ${
        needs.map(({ name }) => name).join(", ")
      }, run this on that node:`,
      `  ${allowCommand(...new Set(entries))}`,
    );
  }
  if (lines.length === 0) return undefined;
  return { text: "", needsConsent: false, general: lines.map((line) => printable(line, Infinity)) };
}

/** Stores grants for the application. Returns a function that withdraws them. Throws `CommandError`. */
export async function giveGrants(
  grants: readonly Grant[],
  mounting: RootCommand & Pick<Mounting, "api" | "action">,
): Promise<() => Promise<void>> {
  const { project: { application }, api, action, io } = mounting;
  const names = grants.map(({ name }) => name);
  const ofNode = names.filter((name) => !isClusterGrant(name));
  const ofCluster = names.filter(isClusterGrant).map((name) => entryFor(application.name, name));
  await using undo = new AsyncDisposableStack();
  if (ofNode.length > 0) undo.defer(await rootAccess(mounting)!.allow(ofNode).catch(api.failure(action)));
  if (ofCluster.length > 0) {
    await changeClusterGrants({ added: ofCluster }, { api, action });
    undo.defer(async () => {
      await changeClusterGrants({ removed: ofCluster }, { api, action }).catch(() => {
        const warning = `warning: these grants remain: ${
          ofCluster.join(" ")
        }; "hypercore node disallow" withdraws them`;
        return io.err(formatLines([warning]));
      });
    });
  }
  const kept = undo.move();
  return () => kept.disposeAsync();
}

function deployedServices({ project: { application }, services }: Mounting): Service[] {
  return application.services.filter(({ name }) => services.length === 0 || services.includes(name));
}
