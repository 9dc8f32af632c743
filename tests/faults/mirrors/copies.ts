/** The files and daemons of mirrored volumes on the machines of a test. */
import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { ignoreMissing } from "../../../runtime/lib/files.ts";
import { type ListedVolume, volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { commandLine } from "../../e2e/support/processes.ts";
import { until } from "../../support/until.ts";
import type { Machines } from "../machines.ts";
import { nodeIndex } from "../model.ts";
import type { Copies } from "../service.ts";
import { firstDifference } from "./sparse_files.ts";

/** Time in which the requests of a stopped front end reach all copies, milliseconds. */
const SETTLE_MS = 10_000;

/** The nodes of a mirrored volume by their indexes. With three copies, the voter has one too. */
export type Roles = Record<"holder" | "mirror" | "voter", number>;
/** A daemon of the data path, by the beginning of its directory's name. */
export type DaemonName = "front" | "back" | "export";

/** Returns a volume as a node lists it. */
export async function findVolume(
  machines: Machines,
  { name, via }: { name: string; via: number },
): Promise<ListedVolume | undefined> {
  return (await volumesOn(machines.agent(via)!)).find((each) => each.name === name && each.node);
}

/** Returns the nodes whose copies are in sync. */
export function inSync(volume: ListedVolume | undefined): number[] {
  return volume?.copies?.filter(({ state }) => state === "in sync").map(({ node }) => nodeIndex(node)) ?? [];
}

/** Reports whether a volume can be used, and has the copies that it should have, all in sync. */
export function isRepaired(volume: ListedVolume | undefined): volume is ListedVolume {
  if (volume === undefined) return false;
  const { problem, copies = [], wantedCopies = 0 } = volume;
  return !problem && copies.length >= wantedCopies && inSync(volume).length === copies.length;
}

/** Reports whether a volume has the settings that its owner has chosen. Only an upgraded cluster owes it the defaults. */
export function hasCopies(
  { wantedCopies = 1, minCopies = 1 }: ListedVolume,
  chosen: Copies & { isUpgraded: boolean },
): boolean {
  if (chosen.copies === 1) return wantedCopies === 1;
  if (chosen.minCopies !== undefined) return wantedCopies === chosen.copies && minCopies === chosen.minCopies;
  return chosen.isUpgraded ? wantedCopies === 3 && minCopies === 2 : wantedCopies >= chosen.copies;
}

/** Reports whether a volume has too many copies, as it does for two minutes after a move to a node without one. */
export function hasSurplus({ copies = [], wantedCopies = 0 }: ListedVolume): boolean {
  return copies.length > wantedCopies;
}

/**
 * Asserts that the copies of a volume are equal bit by bit, and that `e2fsck` finds nothing. Only holds back the writes, because a new
 * mount could repair a difference. Returns false if a copy is not in sync, or leaves the set meanwhile. `dir` is for a temporary file.
 */
export async function checkCopies(
  machines: Machines,
  { name, dir }: { name: string; dir: string },
): Promise<boolean> {
  const host = machines.outside, snapshot = `${dir}/snapshot.img`;
  const volume = await findVolume(machines, { name, via: machines.indexes[0] });
  if (!isRepaired(volume)) return false;
  const primary = nodeIndex(volume.node),
    nodes = inSync(volume),
    mirrors = nodes.filter((node) => node !== primary);
  if (mirrors.length === 0) return true;
  // The file of a former copy is removed a little later.
  if (nodes.some((node) => imagesOf(machines, { node, volume }).length !== 1)) return false;
  const image = (node: number) => imagesOf(machines, { node, volume })[0];
  {
    using resume = new DisposableStack();
    const fronts = daemonsOf(machines, { node: primary, daemon: "front", volume });
    assert.equal(fronts.length, 1, `${name} has ${fronts.length} front ends`);
    signalAll(fronts, "SIGSTOP");
    resume.defer(() => signalAll(fronts, "SIGCONT"));
    for (const node of mirrors) {
      const paths = [image(primary), image(node)] as const;
      let offset: number | undefined;
      // The file of a copy that leaves the set may disappear.
      const compare = () => firstDifference(paths).catch((error) => ignoreMissing(error) ?? 0);
      await until(
        () => `the copies of ${name} are equal at byte ${offset}`,
        async () =>
          (offset = await compare()) === undefined ||
          !isDeepStrictEqual(inSync(await findVolume(machines, { name, via: primary })), nodes),
        SETTLE_MS,
      );
      if (offset !== undefined) return false;
    }
    await host.run("cp", "--sparse=always", image(mirrors[0]), snapshot);
  }
  await host.run("e2fsck", "-p", "-E", "journal_only", snapshot);
  await host.run("e2fsck", "-f", "-n", snapshot);
  await Deno.remove(snapshot);
  return true;
}

/** Returns the paths of a node's copies of a volume, which hold in any mount namespace. */
export function imagesOf(
  machines: Machines,
  { node, volume }: { node: number; volume: ListedVolume },
): string[] {
  const dir = `/proc/${Deno.pid}/root${machines.disk(node).path}/data/volumes/.mirrors`;
  return readdirSync(dir).filter((file) => file.startsWith(volume.id) && file.endsWith(".img"))
    .map((file) => `${dir}/${file}`);
}

/** Returns the pids of a node's daemons of one kind: those of `volume`, or else of all volumes. */
export function daemonsOf(
  machines: Machines,
  { node, daemon, volume }: { node: number; daemon: DaemonName; volume?: ListedVolume },
): number[] {
  // A file is named VOLUME-COPY-GENERATION-EPOCH.img.
  const copies = volume
    ? imagesOf(machines, { node, volume }).map((path) => path.split("-").at(-3))
    : ["\\w+"];
  const own = new RegExp(`^${machines.agent(node)?.stateDir}/mirrors/(${copies.join("|")})/${daemon}`);
  return readdirSync("/proc").map(Number).filter((pid) => {
    if (!(pid > 1) || !commandLine(pid)[0]?.endsWith("qemu-storage-daemon")) return false;
    try {
      return own.test(Deno.readLinkSync(`/proc/${pid}/cwd`));
    } catch (error) {
      ignoreMissing(error);
      return false;
    }
  });
}

/** Sends a signal to those of the processes that still exist. */
export function signalAll(pids: readonly number[], signal: Deno.Signal): void {
  for (const pid of pids) {
    try {
      Deno.kill(pid, signal);
    } catch (error) {
      ignoreMissing(error);
    }
  }
}
