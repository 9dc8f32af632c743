import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  VmSpawnRequestSchema,
  WorkloadStateSchema,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { NodeProbeSchema } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { TAG } from "../../../cluster/core/tags.ts";
import { firstValue } from "../../../storage/volumes/core/epochs.ts";
import type { Register } from "../../../storage/volumes/core/register.ts";
import { fake } from "../../../../tests/support/fake.ts";
import { RULES, type RuleSources } from "../rules.ts";
import type { Finding } from "./finding.ts";
import type { NodeInfo, Snapshot, VolumeInfo, WorkloadInfo } from "./snapshot.ts";

/** The current time in test snapshots, in milliseconds since the Unix epoch. */
export const NOW_MS = 1_800_000_000_000;

/** Returns the findings of the rules that are about the whole cluster, and not about one application. */
export function problemsOf(snapshot: Snapshot): Finding[] {
  const sources = fake<RuleSources>({
    core: { list: () => [] },
    schedules: { all: () => [] },
    pools: { list: () => [] },
    unconfirmed: { list: () => [] },
    records: { list: () => [], read: () => undefined },
    settings: { differing: () => new Map() },
  });
  return RULES.filter(({ scopes }) => !scopes.includes("application"))
    .flatMap(({ find }) => find({ snapshot, applications: [], instances: [], sources }));
}

/** A cluster snapshot for tests. It has the healthy nodes n1, n2, …, whose ids equal their names. */
export class Scene implements Snapshot {
  readonly nowMs = NOW_MS;
  readonly nodes = new Map<string, NodeInfo>();
  readonly workloads: WorkloadInfo[] = [];
  readonly volumes: VolumeInfo[] = [];
  offsite: Snapshot["offsite"];

  constructor(size: number) {
    const probe = {
      diskFreeBytes: 50n << 30n,
      diskTotalBytes: 100n << 30n,
      diskReserve: 0.05,
      hasRestic: true,
    };
    for (let n = 1; n <= size; n++) {
      const id = `n${n}`;
      this.nodes.set(id, {
        id,
        name: id,
        life: "live",
        tags: { [TAG.voter]: `v-${id}`, [TAG.respawn]: "1" },
        version: "1.0",
        isCordoned: false,
        free: { milliCpus: 4000, memoryMib: 1024 },
        probe: { ...create(NodeProbeSchema, probe), clockOffsetMs: 0 },
      });
    }
  }

  get headcount() {
    const count = (...lives: string[]) =>
      [...this.nodes.values()].filter(({ life }) => lives.includes(life)).length;
    return { alive: count("live"), known: count("live", "unreachable") };
  }

  /** Overwrites properties of the given nodes in this test cluster. */
  set(
    ids: readonly string[],
    { probe, ...info }: Partial<Omit<NodeInfo, "probe">> & { probe?: Partial<NodeInfo["probe"]> },
  ): void {
    for (const id of ids) {
      const node = Object.assign(this.nodes.get(id)!, info);
      Object.assign(node.probe!, probe);
    }
  }

  /**
   * Adds an unmirrored volume on n1, with the first three nodes as voters. `backups` has the ages of the
   * volume's backups by node, in minutes.
   */
  volume(
    name: string,
    backups: Record<string, number[] | undefined> = {},
    fields: Partial<Register> = {},
  ): VolumeInfo {
    const voters = [...this.nodes.keys()].slice(0, 3).map((nodeId) => ({ id: `v-${nodeId}`, nodeId }));
    const first = firstValue(
      { id: name, name, createdAtMs: 1, holder: "n1", holderName: "n1", copyId: "c" },
      voters,
    );
    const places = Object.entries(backups).map(([nodeId, ages]) => ({
      nodeId,
      timesMs: ages?.map((minutes) => NOW_MS - minutes * 60_000),
    }));
    const volume = { register: { ...first, ...fields }, places };
    this.volumes.push(volume);
    return volume;
  }

  /** Adds a running workload, by default to n1. A name such as `shop/web.1` makes it a replica. */
  run(
    name: string,
    fields: MessageInitShape<typeof VmSpawnRequestSchema> = {},
    { volumes = [], ...info }: Partial<WorkloadInfo> = {},
  ): WorkloadInfo {
    const [application, service, slot] = name.split(/[/.]/);
    const request = create(VmSpawnRequestSchema, {
      imageRef: "web:1",
      memory: 256,
      mounts: volumes.map(({ register }) => ({ type: "volume" as const, source: register.name })),
      replica: service === undefined ? undefined : { application, service, slot: Number(slot) },
      ...fields as object,
    });
    const times = { createdAtMs: BigInt(NOW_MS), backupAtMs: BigInt(NOW_MS) };
    const state = create(WorkloadStateSchema, {
      id: name,
      status: "running",
      sourceRequest: request,
      ...times,
    });
    const workload = {
      name,
      nodeId: "n1",
      state,
      request,
      isComplete: true,
      hasLoadedImage: false,
      volumes,
      ...info,
    };
    this.workloads.push(workload);
    return workload;
  }
}
