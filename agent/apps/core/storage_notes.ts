/**
 * The sentences in which a deployment's plan says where mirrored volumes will be stored.
 *
 * @module
 */
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { firstOf } from "../../../runtime/lib/wording/repeats.ts";
import type { NodeAttributes } from "../../cluster/state/constraints.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { groupsOf } from "../../spec/service_groups.ts";
import {
  type CopiesChoice,
  givenSize,
  groupChanges,
  type MirrorSettings,
} from "../../storage/mirrors/core/mirror_settings.ts";
import { copiesOf } from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import {
  DEFAULT_MIN_COPIES,
  explicitMinimumOf,
  hasSpare,
  lacksSpare,
} from "../../storage/volumes/core/spare.ts";

/** Maximum number of volumes or nodes that a sentence names. */
const MAX_NAMES = 6;

export interface StorageFacts {
  /** Returns the state of a volume, or undefined if the volume does not exist yet. */
  registerOf: (name: string) => Register | undefined;
  live: readonly Pick<NodeAttributes, "name" | "tags">[];
  byDefault: CopiesChoice;
  /** The templates of the revision before this deployment. */
  before: readonly VmSpawnRequest[];
}

/**
 * Says which nodes will store the mirrored volumes that a deployment adds or gives other copies, and how many
 * nodes must have a write. `templates` are those of the services that have replicas.
 */
export function storageNotes(templates: readonly VmSpawnRequest[], facts: StorageFacts): string[] {
  const { registerOf, byDefault } = facts;
  const known = new Set(facts.before.flatMap(requestsOf));
  const outcomes = groupsOf(templates, requestedVolumes).flatMap(({ members, volumes }) => {
    const group = volumes.map((name) => {
      const register = registerOf(name);
      const settings = register?.mirroring &&
        { ...register.mirroring, sizeBytes: givenSize(register.mirroring) };
      return { name, settings, isNew: register === undefined, sizeBytes: 0 };
    });
    const { changes, minimums } = groupChanges(group, {
      copies: Math.max(...members.map(({ volumeCopies }) => volumeCopies)),
      minCopies: Math.max(...members.map(({ volumeMinCopies }) => volumeMinCopies)),
      byDefault,
    });
    return group.flatMap(({ name, settings }) => {
      // The volume may have its new settings already, because seeding and conversions precede the plan.
      const next = changes.get(name) ?? settings;
      if (next === undefined || next.wanted === 1 || known.has(requestOf(name, members[0]))) return [];
      const minCopies = minimums.get(name)?.minCopies ?? explicitMinimumOf(settings);
      const nodes = nodesText(next.wanted, {
        ...facts,
        registers: volumes.flatMap((each) => registerOf(each) ?? []),
      });
      const copies = hasSpare(next) ? "2 copies and a spare" : `${next.wanted} copies`;
      const promise = minCopies === 0 ? defaultPromise(next) : promiseOf(minCopies);
      return { name, text: `will be stored on ${nodes} (${copies}); ${promise}` };
    });
  });
  return Array.from(
    Map.groupBy(outcomes, ({ text }) => text),
    ([text, all]) =>
      `${all.length === 1 ? "volume" : "the volumes"} ${listOf(all.map(({ name }) => name))} ${text}`,
  );
}

function promiseOf(minCopies: number): string {
  return minCopies > 1
    ? `each write is confirmed on at least ${minCopies} nodes`
    : "without its mirrors, one node confirms writes alone";
}

function defaultPromise(settings: MirrorSettings): string {
  const promise = promiseOf(DEFAULT_MIN_COPIES);
  return lacksSpare(settings) ? `${promise} only once a third node stores a spare` : promise;
}

/** Names the nodes of a group's `count` copies. Where the cluster will choose among nodes, names all of those. */
function nodesText(
  count: number,
  { registers, live }: StorageFacts & { registers: readonly Register[] },
): string {
  const primaries = [...new Set(registers.map(({ holderName }) => holderName))];
  const having = [...new Set([...primaries, ...registers.flatMap(copiesOf).map(({ nodeName }) => nodeName)])];
  const able = live.filter(({ tags }) => tags.copies !== "no").map(({ name }) => name);
  const certain = having.length > count ? primaries : having;
  const others = (having.length > count ? having : able).filter((name) => !certain.includes(name)).sort();
  const missing = count - certain.length;
  if (missing <= 0) return listOf(certain.sort());
  const later = others.length < missing ? ", and later on another node" : "";
  if (others.length <= missing) return listOf([...certain, ...others].sort()) + later;
  return [...certain.sort(), `${missing} of the nodes ${listOf(others)}`].join(" and on ");
}

function requestsOf(template: VmSpawnRequest): string[] {
  return requestedVolumes(template).map((name) => requestOf(name, template));
}

function requestOf(volume: string, { volumeCopies, volumeMinCopies }: VmSpawnRequest): string {
  return `${volume} ${volumeCopies} ${volumeMinCopies}`;
}

function listOf(names: readonly string[]): string {
  return firstOf(names, MAX_NAMES);
}
