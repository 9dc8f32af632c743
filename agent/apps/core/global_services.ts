/** Global services, which have one replica on each node that meets their constraints. See docs/explanations/applications.md. */

import { create } from "@bufbuild/protobuf";
import { type ReplicaNode, ReplicaNodeSchema, type Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { nodeSuffix } from "../../../runtime/volumes/names.ts";
import { brokenConstraint, type NodeAttributes, parseConstraints } from "../../cluster/state/constraints.ts";
import { writtenDirectories } from "../../spec/directories.ts";

/** A reachable node. */
export interface LiveNode extends NodeAttributes {
  cordoned: boolean;
}

/**
 * Returns the nodes on which a global service should run, ordered by slot. A cordoned or unreachable node
 * gets no new replica, but stays in the list if `keeps` returns true for it. `before` lists the service's
 * current nodes, which keep their slots.
 */
export function nodesFor(
  { template, isDisabled }: Service,
  { live, before, keeps }: {
    live: readonly LiveNode[];
    before: readonly ReplicaNode[];
    keeps: (node: ReplicaNode) => boolean;
  },
): ReplicaNode[] {
  if (isDisabled) return [];
  const constraints = parseConstraints(template.constraints);
  const eligible = live.filter((node) => brokenConstraint(constraints, node) === undefined);
  const open = eligible.filter(({ cordoned }) => !cordoned);
  const has = (nodes: readonly { id: string }[], { id }: { id: string }) =>
    nodes.some((each) => each.id === id);
  const nodes = before.filter((node) =>
    has(open, node) || ((has(eligible, node) || !has(live, node)) && keeps(node))
  );
  // Do not reuse the replica number (slot) of a node that the service is being removed from, because the
  // replica there may not have stopped yet.
  const taken = new Set(before.map(({ slot }) => slot));
  let slot = 0;
  for (
    const { id, name } of open.filter((node) => !has(before, node)).sort((a, b) =>
      compareTexts(a.name, b.name)
    )
  ) {
    do slot++; while (taken.has(slot));
    nodes.push(create(ReplicaNodeSchema, { id, name, slot }));
  }
  return nodes.sort((a, b) => a.slot - b.slot);
}

/**
 * Returns the definition of a global service, which has one replica on each node, as it applies to one node.
 * The result is placed on that node, its volumes get names that are specific to the node, and its bind mounts
 * do not tie other services to the node.
 */
export function onNode(service: Service, { id }: Pick<ReplicaNode, "id">): Service {
  const template = service.template;
  const own = (volume: string) => volume + nodeSuffix(id);
  const mounts = template.mounts.map((mount) => {
    if (mount.type === "volume") return { ...mount, source: own(mount.source) };
    return mount.type === "bind" ? { ...mount, pinned: false } : mount;
  });
  return {
    ...service,
    stopFirst: service.stopFirst || writtenDirectories(template).length > 0,
    externalVolumes: service.externalVolumes.map(own),
    template: { ...template, mounts, node: id },
  };
}
