/** Tells for each piece of an application's data what protects it. */

import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { groupWith } from "../../../../agent/spec/service_groups.ts";
import {
  isInPart,
  isSamePart,
  mountsPart,
  partAround,
  partName,
  partOf,
} from "../../../../agent/spec/volume_parts.ts";
import type { FolderVolume, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { formatBytes } from "../../../output/mod.ts";
import { listFolder, sourceOf } from "../folders/local_folder.ts";
import { type Bind, copiesOf, type Wanted } from "./binds.ts";
import { type Conversion, hasSource, usersOf } from "./conversions.ts";
import type { Sent } from "./sent_paths.ts";

/** An entry of `data` in the result of `deploy --json`. */
export interface DataItem {
  /** A `system path`, a socket, or a path that services only read is no data of theirs. */
  kind: "volume" | "project folder" | "node folder" | "read-only path" | "system path";
  path?: string;
  /** Absent if it stays on its node. */
  volume?: string;
  services: string[];
  /** Only of what is about to be copied. */
  sizeBytes?: number;
  mirrored: boolean;
  copies: number;
  backedUp: boolean;
  excluded?: true;
}

/** What a deployment has decided about its folders. */
export interface FolderPlan {
  wanted: Wanted;
  conversions: readonly Conversion[];
  /** Those of earlier deployments. */
  converted: readonly FolderVolume[];
  /** Paths of the folders that go in place. */
  inPlace: readonly string[];
  sent: readonly Sent[];
  /** The mounts that stay. */
  staying: readonly (Bind & { reason: "excluded" | "system" | "read-only" | "unprotected" })[];
}

/** Returns the volumes and paths of nodes that the services mount. Not the volumes that images declare, which get the same protection. */
export function dataOf(
  project: ComposeApplication,
  { wanted, conversions, converted, staying }: FolderPlan,
): DataItem[] {
  const { services } = project.application;
  const volumesOf = ({ template }: Service) => requestedVolumes(template!);
  const parts = services.flatMap(({ template }) => template!.mounts).filter(({ type }) => type === "volume")
    .map(partOf);
  const volumes = [...Map.groupBy(parts, partName).values()].map(([part]): DataItem => {
    const { volume } = part;
    const { members } = groupWith([volume], services, volumesOf);
    const copies = Math.max(...members.map((each) => copiesOf(each, wanted)));
    const conversion = conversions.find((each) => isSamePart(each, part));
    const seed = project.seeds.find((each) => isSamePart(each, part));
    const ofNode = conversion?.path ?? converted.find((each) => isSamePart(partAround(each), part))?.path;
    const ofProject = seed
      ? sourceOf(seed)
      : project.localMounts.find(({ service, target }) =>
        services.find(({ name }) => name === service)!.template!.mounts.some((each) =>
          each.target === target && isInPart(each, part)
        )
      )?.path;
    return {
      kind: ofNode ? "node folder" : ofProject ? "project folder" : "volume",
      path: ofNode ?? ofProject,
      volume,
      services: services.filter(({ template }) => mountsPart(template!, part)).map(({ name }) => name),
      sizeBytes: conversion?.facts.sizeBytes ?? (seed && sizeOf(seed)),
      mirrored: copies > 1,
      copies,
      backedUp: wanted.hasBackup || members.some(({ template }) => template!.backup !== undefined),
    };
  });
  const paths = Array.from(Map.groupBy(staying, ({ path }) => path), ([path, binds]): DataItem => ({
    kind: binds[0].reason === "system"
      ? "system path"
      : binds.every(({ mount }) => mount.readOnly)
      ? "read-only path"
      : "node folder",
    path,
    services: namesOf(binds),
    mirrored: false,
    copies: 1,
    backedUp: false,
    excluded: binds[0].reason === "excluded" || undefined,
  }));
  return [...volumes, ...paths];
}

/** Formats an item as a line of a dry run. */
export function dataLine({ kind, path, volume, sizeBytes, copies, backedUp, services }: DataItem): string {
  const protection = [
    copies > 1 ? `mirrored, ${copies} copies` : "not mirrored",
    ...backedUp ? ["backed up"] : [],
  ];
  const size = sizeBytes === undefined ? "" : `, ${formatBytes(sizeBytes)}`;
  return `  ${kind} ${path ?? volume} (${services.join(", ")}${size}): ${protection.join(", ")}`;
}

/** Returns the lines of the question about a folder that becomes a volume. */
export function conversionLines(
  conversion: Conversion,
  { application, isInPlace }: { application: string; isInPlace: boolean },
): string[] {
  const { path, facts, source: { node }, binds, excluded } = conversion;
  const users = namesOf(binds).join(", ");
  if (!hasSource(conversion)) {
    return [
      `! keeps ${
        withTarget(path, facts.realPath)
      } (${users}; not on ${node}, so it begins empty) in a volume${
        isInPlace ? "" : ", and writes nothing to the node's folder"
      }`,
    ];
  }
  const what = facts.kind === "file" ? "file" : "folder";
  const own = usersOf(conversion).filter((user) => user.application === application).map(({ service }) =>
    service
  );
  const mounts = Object.entries(facts.networkMounts)
    .filter(([point]) => !excluded.some((each) => `${point}/`.startsWith(`${facts.realPath}/${each}/`)));
  return [
    `! copies ${withTarget(path, facts.realPath)} of ${node} (${users}; ${
      formatBytes(facts.sizeBytes)
    }) to a volume`,
    ...isInPlace
      ? []
      : [`    the ${what} stays, but is no longer written: a backup job that reads it would save stale data`],
    ...own.length > 0 ? [`    stops ${[...new Set(own)].join(", ")} to complete the copy`] : [],
    ...mounts.map(([point, type]) =>
      `    it has files of the network mount ${point} (${type}); --exclude-folder leaves a path out`
    ),
  ];
}

/** Returns the line of the question about a writable path that stays, from its mounts. */
export function leftLine(binds: FolderPlan["staying"]): string {
  const [{ path, reason }] = binds;
  const why = reason === "excluded" ? "" : ", which belongs to the node";
  return `= leaves out ${path}${why}: it has no copy and no backup, and keeps ${
    namesOf(binds).join(", ")
  } on its node`;
}

/** Returns the line of the question about a path that is sent with the application. */
export function sentLine({ path, realPath, node, binds, state }: Sent): string {
  const what = `${withTarget(path, realPath)} of ${node} (${namesOf(binds).join(", ")})`;
  const again = `root deploys on ${node}`;
  return state === "kept"
    ? `= keeps ${what} as it was last sent; edits arrive when ${again} or, once that is lost or removed, on another node with this path`
    : `${
      state === "new" ? "!" : "="
    } sends ${what} to all nodes with the application; later edits arrive only when ${again}`;
}

function withTarget(path: string, realPath: string): string {
  return ["", path].includes(realPath) ? path : `${path} -> ${realPath}`;
}

/** Returns the names of the services with these mounts. */
function namesOf(binds: readonly Bind[]): string[] {
  return [...new Set(binds.map(({ service }) => service.name))];
}

/** Returns undefined if the user cannot read all of it. */
function sizeOf(seed: ComposeApplication["seeds"][number]): number | undefined {
  try {
    const files = listFolder(seed).filter(({ type }) => type === "f");
    return files.reduce((sum, { path }) => sum + Deno.lstatSync(`${seed.folder}/${path}`).size, 0);
  } catch {
    return undefined;
  }
}
