import { create } from "@bufbuild/protobuf";
import { type AppEffect, AppsCore, type AppsView } from "../../agent/apps/core/apps_core.ts";
import { releasesOf } from "../../agent/apps/core/releases.ts";
import type { AppStep } from "../../agent/apps/core/situation.ts";
import { isHealthy, isRunning } from "../../agent/cluster/core/instances.ts";
import { Serving } from "../../agent/cluster/core/routing/service_plan.ts";
import { Rendezvous } from "../../agent/cluster/core/rendezvous.ts";
import { numberOf, revisionKey } from "../../agent/cluster/core/revision_key.ts";
import {
  chooseByDirectories,
  type DirectoryUse,
  directoryUser,
  isSameUser,
} from "../../agent/scheduling/placement/directory_choice.ts";
import { commonDirectory, pinnedDirectories, writtenDirectories } from "../../agent/spec/directories.ts";
import { requestedVolumes } from "../../agent/spec/mounts.ts";
import { canShareData } from "../../agent/workloads/admission.ts";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppRecord,
  AppRecordSchema,
  type AppRevision,
  AppRevisionSchema,
  type AppRollout,
  type Service,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { AppCluster } from "./app_cluster.ts";
import type { SimRecords } from "./app_records.ts";
import { EPOCH_MS, type SimAgent } from "./cluster_agent.ts";

const PLACE_MS = 90_000;
const STOP_MS = 30_000;
/** Lifetime of a replica whose image is broken, milliseconds. */
const CRASH_MS = 500;

type Done = (failure?: { reason: string; isFinal: boolean }) => void;

/** The applications' part of an agent: the production core on simulated records, and a driver on the simulated network. */
export class AppNode implements AppsView {
  /** Number of records of applications that the controller has read: a measure of its work. */
  reads = 0;
  /** Number of starts of replicas that the controller has asked for. */
  starts = 0;
  readonly #cluster: AppCluster;
  readonly #agent: SimAgent;
  readonly #records: SimRecords;
  #core: AppsCore;
  #wakeMs = Infinity;
  #ranking: { nodes: Rendezvous; atMs: number } | undefined;

  constructor(cluster: AppCluster, agent: SimAgent, records: SimRecords) {
    this.#cluster = cluster;
    this.#agent = agent;
    this.#records = records;
    this.#core = new AppsCore({ selfId: agent.id, view: this });
    records.onChange = (key) => this.changed(key.split("/")[1]);
    agent.apps = this;
  }

  /** Handles a start of the agent: the controller begins without memory. */
  started(): void {
    this.#core = new AppsCore({ selfId: this.#agent.id, view: this });
    this.#wakeMs = Infinity;
    this.#ranking = undefined;
    this.#arm(0);
  }

  changed(application: string): void {
    this.#core.changed(application);
    this.#arm(5);
  }

  /** Makes services the desired ones, as `AppChanges` does. Returns the key of the revision. */
  deploy(name: string, services: readonly Service[]): string {
    const record = this.record(name);
    const rollout = this.rollout(name)?.value;
    const hasFailed = rollout?.phase === "failed" && rollout.revision === record?.revision;
    const current = this.revision(name, record?.revision ?? "");
    const bases = [hasFailed ? undefined : current, this.revision(name, rollout?.serving ?? "")];
    const newId = () => this.#cluster.world.random.bytes(6).toHex();
    const number = numberOf(record?.revision ?? "") + 1;
    const key = revisionKey(number, newId());
    const releases = releasesOf(services, {
      bases: bases.filter((each) => each !== undefined),
      isUsable: (id) => !this.isStopped(id) && !rollout?.leftStoppedIds.includes(id),
      newId,
    });
    const revision = create(AppRevisionSchema, {
      number: BigInt(number),
      services: releases,
      previous: record?.revision ?? "",
    });
    for (const { service, replicaIds } of releases) {
      for (const id of replicaIds) this.#cluster.world.requests.templates.set(id, service.template);
    }
    this.#records.put(`app-revision/${name}/${key}`, revision);
    const byMinority = !this.#agent.core.hasMajority;
    this.#records.put(`app/${name}`, create(AppRecordSchema, { revision: key, byMinority }));
    return key;
  }

  // ---- AppsView.

  names = () => this.#cluster.names.filter((name) => this.record(name) !== undefined);
  record = (name: string) => {
    this.reads++;
    return this.#records.get<AppRecord>(`app/${name}`);
  };
  origin = (name: string) => this.#records.records.get(`app/${name}`);
  revision = (name: string, key: string) => this.#records.get<AppRevision>(`app-revision/${name}/${key}`);
  replicas = (name: string) => this.#agent.core.replicas(name);
  isStopped = (id: string) => this.#agent.core.isStopped(id);
  liveNodes = () => [];
  isCordoned = () => false;
  primariesOf = () => [];
  absentPrimary = () => undefined;
  absentNodes = () => [];
  declaredBy = () => [];
  isLive = (nodeId: string) => this.#agent.core.unreachable([nodeId]).length === 0;

  rollout(name: string) {
    const record = this.#records.records.get(`app-rollout/${name}`);
    return record && { ...record, value: record.value as AppRollout };
  }

  rank(name: string): number {
    const { rankingMs, world: { nowMs } } = this.#cluster;
    if (this.#ranking === undefined || nowMs - this.#ranking.atMs >= rankingMs) {
      const live = this.#agent.core.nodes().filter(({ life }) => life === "live").map(({ id }) => id);
      this.#ranking = { nodes: new Rendezvous(live), atMs: nowMs };
    }
    return this.#ranking.nodes.position(name, this.#agent.id);
  }

  get isCurrent(): boolean {
    return this.#agent.core.hasJoined;
  }

  get hasQuorum(): boolean {
    return this.#cluster.world.options.quorum !== "majority" || this.#agent.core.hasMajority;
  }

  /** Returns the ids of the replicas to which this node sends the requests of an application. */
  receivers(name: string): string[] {
    const serving = new Serving();
    serving.set(name, this.rollout(name)?.value);
    const replicas = this.replicas(name).map(({ isLive, workload }) => ({
      ...workload.sourceRequest!.replica!,
      id: workload.id,
      isRunning: isLive && isRunning(workload),
      isHealthy: isLive && isHealthy(workload),
    }));
    return [...Map.groupBy(replicas, ({ service }) => service).values()].flatMap((group) =>
      serving.choose(name, group)
    ).map(({ id }) => id);
  }

  #arm(delayMs: number): void {
    const { world } = this.#cluster;
    const atMs = world.nowMs + Math.max(0, delayMs);
    if (atMs >= this.#wakeMs) return;
    this.#wakeMs = atMs;
    const core = this.#core;
    world.after(delayMs, () => {
      if (this.#core !== core || this.#wakeMs !== atMs) return;
      this.#wakeMs = Infinity;
      if (this.#agent.node.up) world.whenAwake(this.#agent.node, () => this.#core === core && this.#tick());
    });
  }

  #tick(): void {
    const core = this.#core;
    for (const effect of core.tick(Math.round(this.#agent.wallMs))) {
      this.#perform(effect, (failure) => {
        if (this.#core !== core) return;
        core.done(effect, Math.round(this.#agent.wallMs), failure);
        this.#arm(5);
      });
    }
    this.#arm(Math.min(5_000, Math.max(5, core.nextWakeMs() - this.#agent.wallMs)));
  }

  #perform({ application, step }: AppEffect, done: Done): void {
    const { canary } = this.#cluster;
    switch (step.kind) {
      case "pull":
        return done();
      case "start":
        this.starts++;
        return this.#start(step, done);
      case "halt":
        return this.#agent.call<true>(
          step.nodeId,
          STOP_MS,
          (to, reply) => {
            to.evict(step.id, BigInt(step.generation), reply);
          },
          (answer) => done(answer instanceof Error ? { reason: answer.message, isFinal: false } : undefined),
        );
      case "stop":
        if (canary === "no-stop") return done();
        return this.#stop(step.id, done);
      case "write":
        if (step.crashing?.length) {
          // A simulated node cannot stop a container in place, so it removes the container.
          const [{ nodeId, workload: { id, generation } }, ...crashing] = step.crashing;
          const halt = { kind: "halt", id, nodeId, generation: Number(generation) } as const;
          return this.#perform(
            { application, key: "write", step: halt },
            () => this.#perform({ application, key: "write", step: { ...step, crashing } }, done),
          );
        }
        if (step.partial !== undefined) {
          this.#records.put(`app-revision/${application}/${step.rollout.serving}`, step.partial);
        }
        this.#records.put(`app-rollout/${application}`, step.rollout);
        return done();
      case "replace": {
        const { revision } = this.record(application)!;
        const rollout = this.rollout(application)!.value;
        const services = this.revision(application, rollout.phase === "failed" ? rollout.serving : revision)!
          .services;
        this.deploy(application, services.map(({ service }) => service));
        return done();
      }
      case "forget":
        for (const kind of ["app-rollout", "app"]) this.#records.put(`${kind}/${application}`, undefined);
        return done();
    }
  }

  #start({ id, request, generation, to }: AppStep & { kind: "start" }, done: Done): void {
    const { world, homes, canary } = this.#cluster;
    const createdAtMs = BigInt(Math.round(EPOCH_MS + world.nowMs));
    const record = { id, request, generation: BigInt(generation), restarts: 0, createdAtMs };
    const finish = (answer: Error | true | undefined) => {
      done(answer instanceof Error ? { reason: answer.message, isFinal: false } : undefined);
    };
    if (canary === "stop-first") {
      const { application, service, revision } = request.replica!;
      for (const { workload } of this.replicas(application)) {
        const other = workload.sourceRequest!.replica!;
        if (other.service === service && other.revision !== revision) this.#stop(workload.id, () => {});
      }
    }
    if (
      request.imageRef.endsWith(":broken") || request.imageRef.endsWith(`:broken-${request.replica!.slot}`)
    ) this.#crash(id);
    if (pinnedDirectories(request).length > 0) {
      const nodeId = this.#directoryNode(request, to);
      if (nodeId instanceof Error) return finish(nodeId);
      return this.#agent.call<true>(nodeId, PLACE_MS, (node, reply) => {
        const isUsed = node.runtime.workloads.values().some((other) =>
          other.id !== id &&
          commonDirectory(writtenDirectories(request), writtenDirectories(other.request)) !== undefined &&
          !canShareData(request.replica, other.request.replica)
        );
        if (isUsed && canary !== "no-admission") return reply(new Error("the folder is in use"));
        node.place(record, reply);
      }, finish);
    }
    const [volume] = requestedVolumes(request);
    if (volume === undefined) return this.#agent.placeSomewhere(record, finish);
    // A volume stays on the node where it was created.
    const live = world.agents.filter((agent) => this.isLive(agent.id));
    const home = homes.get(volume) ?? to ?? world.pick(live).id;
    homes.set(volume, home);
    this.#agent.call<true>(home, PLACE_MS, (node, reply) => {
      const isUsed = node.runtime.workloads.values().some((other) =>
        requestedVolumes(other.request).includes(volume)
      );
      if (isUsed && canary !== "no-admission") return reply(new Error(`volume ${volume} is in use`));
      node.place(record, reply);
    }, finish);
  }

  /** Chooses the node of a replica with a pinned folder and records it, as `Placer` does. */
  #directoryNode(request: VmSpawnRequest, to: string | undefined): string | Error {
    const { world } = this.#cluster;
    const user = directoryUser(request);
    const known = () =>
      [...this.#records.records.keys()].filter((key) => key.startsWith("folder/"))
        .map((key) => this.#records.get<DirectoryUse>(key)!);
    if (!known().some((use) => isSameUser(use, user))) {
      this.#cluster.lock(`folders/${user.owner}`, this.#agent);
    }
    const uses = known();
    const candidates = world.agents.filter(({ id }) => this.isLive(id)).map(({ id }) => ({
      id,
      name: id,
      tags: {},
    }));
    try {
      const { id } = world.pick(chooseByDirectories(request, { uses, candidates, to }).allowed);
      const use = { ...user, nodeId: id, nodeName: id, paths: pinnedDirectories(request) };
      this.#records.put(`folder/${use.owner}/${use.service}@${id}`, use);
      return id;
    } catch (error) {
      return error as Error;
    }
  }

  /** Lets a replica exit soon after each start. */
  #crash(id: string): void {
    const { world } = this.#cluster;
    world.after(CRASH_MS, () => {
      const owner = world.agents.find(({ runtime }) => runtime.workloads.has(id));
      owner?.runtime.die(id);
      if (owner !== undefined || !this.isStopped(id)) this.#crash(id);
    });
  }

  #stop(id: string, done: Done): void {
    const found = this.#agent.core.find(id);
    const live = found.kind === "found" ? found.instances.filter(({ isLive }) => isLive) : [];
    const target = live[0]?.nodeId ?? this.#agent.id;
    this.#agent.call<true>(target, STOP_MS, (to, reply) => to.stop(id, reply), (answer) => {
      done(answer instanceof Error ? { reason: answer.message, isFinal: false } : undefined);
    });
  }
}
