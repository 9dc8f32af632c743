/** Rounds in which mirrored volumes with three copies grow, or give space back, while a node fails. */
import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import type { Random } from "../../../gossip/random.ts";
import { diskLevelOf } from "../../../runtime/kernel/disk_level.ts";
import type { ListedVolume } from "../../e2e/support/mirrored_volumes.ts";
import { DATA } from "../../e2e/support/postgres_table.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { allEnded } from "../machines.ts";
import { nodeIndex } from "../model.ts";
import { oneOf } from "../schedule.ts";
import type { ServiceName } from "../service.ts";
import type { Stage } from "../stage.ts";
import { findVolume, imagesOf, inSync, isRepaired } from "./copies.ts";

const MIB = 2 ** 20;
/** Free space of each disk while a volume is created that is to grow later. */
const TIGHT_BYTES = 400 * MIB;
/** Growth of PostgreSQL's volume by a command. */
const STEP_BYTES = 64 * MIB;
/** Size of a file whose deletion starts a trim. */
const FILE_BYTES = 24 * MIB;
/** Latest beginning of a fault after that of a growth, and longest duration of a fault; milliseconds. */
const [MAX_DELAY_MS, MAX_FAULT_MS] = [2_000, 10_000];
const WRITE_FILE = `dd if=/dev/urandom of=/data/large bs=1M count=${FILE_BYTES / MIB} conv=fsync`;
const DELETE_FILES = "rm -f /data/large /data/filler && sync /data";

/** A volume without a size is created on tight disks. They get room, and it fills. */
export async function growsByItself(stage: Stage, { random }: { random: Random }): Promise<void> {
  const { machines } = stage;
  await using ballast = new AsyncDisposableStack();
  for (const { path } of machines.indexes.map((node) => machines.disk(node))) {
    const bytes = (await diskLevelOf(path)).free.bytes - TIGHT_BYTES;
    await machines.outside.run("fallocate", "-l", `${bytes}`, `/proc/${Deno.pid}/root${path}/ballast`);
    ballast.defer(() => Deno.remove(`${path}/ballast`));
  }
  const volume = await recreate(stage), { totalBytes, freeBytes } = await levelOf(stage, "three");
  await shell(stage, "three", `fallocate -l ${freeBytes - FILE_BYTES / 2} /data/filler && sync /data/filler`);
  await allEnded([disturbGrowth(stage, { volume, random }), ballast.disposeAsync()]);
  await untilLarger(stage, { service: "three", totalBytes });
  // This did not fit before.
  await shell(stage, "three", `${WRITE_FILE} && ${DELETE_FILES}`);
}

/** The operator raises the size of PostgreSQL's volume. */
export async function growsByCommand(stage: Stage, { random }: { random: Random }): Promise<void> {
  const { machines, lab } = stage;
  lab.services.get("postgres").isOperated = true;
  const volume = await repaired(stage, "postgres"), { totalBytes } = await levelOf(stage, "postgres");
  const size = `${(Number(volume.capacityBytes) + STEP_BYTES) / MIB}m`;
  await allEnded([
    disturbGrowth(stage, { volume, random }),
    machines.insist(machines.indexes[0], ["volume", "set", volume.name, "--size", size]),
  ]);
  await untilLarger(stage, { service: "postgres", totalBytes });
}

/** A file is deleted while a mirror is away. On the one-trip path, all copies must shrink. */
export async function givesSpaceBack(stage: Stage, { random }: { random: Random }): Promise<void> {
  if (!hasCapacity(stage)) await recreate(stage);
  await shell(stage, "three", WRITE_FILE);
  const volume = await repaired(stage, "three"), primary = nodeIndex(volume.node), nodes = inSync(volume);
  const taken = (node: number) => 512 * (imageStats(stage, { node, volume })?.blocks ?? Infinity);
  const beforeBytes = taken(primary);
  const untilSmaller = (some: readonly number[]) =>
    until(
      () => `the copies of ${volume.name} shrink from ${beforeBytes} bytes: ${some.map(taken)}`,
      () =>
        volume.dataPath !== "one-trip" || some.every((node) => taken(node) < beforeBytes - FILE_BYTES / 2),
    );
  const boot = await stage.begin("power cut", oneOf(random, nodes.filter((node) => node !== primary)));
  await shell(stage, "three", DELETE_FILES);
  await untilSmaller([primary]);
  await boot();
  const current = inSync(await repaired(stage, "three"));
  await untilSmaller(current);
  stage.reporter.log(
    `${volume.name} took ${mebibytes(beforeBytes)}, and takes ${
      current.map(taken).map(mebibytes).join(", ")
    }`,
  );
}

/** Writes and deletes a file if there is room, so that a trim falls into the next minute. */
export async function leaveDeletedFile(stage: Stage): Promise<void> {
  if (hasCapacity(stage)) await shell(stage, "three", `${WRITE_FILE} && ${DELETE_FILES}`);
}

function hasCapacity({ lab }: Stage): boolean {
  return Number(lab.services.get("three").listedVolumes[0]?.capacityBytes) > 4 * FILE_BYTES;
}

/** Gives `three` a new volume, which has not grown yet. */
async function recreate(stage: Stage): Promise<ListedVolume> {
  await stage.act({ kind: "remove", service: "three", via: stage.machines.indexes[0], withVolumes: true });
  const volume = await repaired(stage, "three");
  assert.ok(volume.grows, `${volume.name} has a size`);
  return volume;
}

/** Lets a node with a copy fail soon after the holder's image has become larger. */
async function disturbGrowth(
  stage: Stage,
  { volume, random }: { volume: ListedVolume; random: Random },
): Promise<void> {
  const primary = nodeIndex(volume.node);
  const sizeBytes = () => imageStats(stage, { node: primary, volume })?.size ?? 0, beforeBytes = sizeBytes();
  await until(`${volume.name} begins to grow`, () => sizeBytes() > beforeBytes, DEADLINE_MS, {
    isUrgent: true,
  });
  await setTimeout(random.int(MAX_DELAY_MS));
  await stage.suffer(oneOf(random, ["power cut", "power cut", "killed agent"] as const), {
    node: oneOf(random, [primary, ...inSync(volume)]),
    forMs: random.int(MAX_FAULT_MS),
  });
}

async function untilLarger(
  stage: Stage,
  { service, totalBytes }: { service: ServiceName; totalBytes: number },
): Promise<void> {
  let nowBytes = 0;
  await until(
    `${service} sees a larger volume`,
    async () => (nowBytes = (await levelOf(stage, service)).totalBytes) > totalBytes,
  );
  stage.reporter.log(
    `the volume of ${service} has grown from ${mebibytes(totalBytes)} to ${mebibytes(nowBytes)}`,
  );
}

/** Returns the space of a volume as its workload sees it. */
async function levelOf(
  stage: Stage,
  service: ServiceName,
): Promise<{ totalBytes: number; freeBytes: number }> {
  const text = await shell(
    stage,
    service,
    `stat -f -c '%S %b %a' ${service === "postgres" ? DATA : "/data"}`,
  );
  const [blockBytes, total, free] = text.split(" ").map(Number);
  return { totalBytes: total * blockBytes, freeBytes: free * blockBytes };
}

function repaired({ machines, lab }: Stage, service: ServiceName): Promise<ListedVolume> {
  const [name] = lab.services.get(service).volumes;
  return until(`${name} has three copies in sync`, async () => {
    const volume = await findVolume(machines, { name, via: machines.indexes[0] });
    return isRepaired(volume) && inSync(volume).length >= 3 ? volume : undefined;
  });
}

/** Repeats a script in a service's container until it succeeds, and returns its output. */
function shell({ machines }: Stage, service: ServiceName, script: string): Promise<string> {
  const via = machines.indexes.find((node) => machines.hasStarted(node))!;
  return machines.insist(via, ["exec", `${service}/db`, "sh", "-c", script]);
}

/** Returns undefined while the file is being renamed. */
function imageStats({ machines }: Stage, copy: { node: number; volume: ListedVolume }) {
  return imagesOf(machines, copy).map((path) => statSync(path, { throwIfNoEntry: false })).at(0);
}

function mebibytes(bytes: number): string {
  return `${Math.round(bytes / MIB)} MiB`;
}
