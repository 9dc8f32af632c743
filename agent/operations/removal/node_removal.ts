import { SuccessorService } from "../../../proto/gen/hypercore/v1/removal_pb.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { markAsRemoved } from "../../cluster/members/removal_mark.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { onBehalfOf } from "../../rpc/principal.ts";
import { sendUnused } from "../../scheduling/moves/unused_volumes.ts";
import { stayText } from "../../spec/ttl.ts";
import { versionName } from "../../storage/images/image_records.ts";
import { actionForFile } from "../../storage/mirrors/core/steps.ts";
import { copiesOf, loweredSince } from "../../storage/volumes/core/mirroring.ts";
import { someOf } from "../check/core/snapshot.ts";
import { kindOf, listNodeContents, nameOf } from "./node_contents.ts";
import { type Call, POLL_MS, refusal, type RemovalContext } from "./context.ts";
import { type NodeContents, planRemoval, remainingNodes, type RemovalPlan } from "./core/removal_plan.ts";

/** Time without progress after which a removal stops waiting, in milliseconds. */
const STALL_MS = 300_000;
/**
 * Minimum interval between progress reports while the removal of a node is waiting for something, in
 * milliseconds.
 */
const REPORT_MS = 2_000;
/**
 * If the request to remove this node from the cluster gets no response, the node keeps asking whether it was
 * removed for this many milliseconds.
 */
const CONFIRM_MS = 30_000;
/**
 * Maximum number of rounds in which data is moved off the node. More data can arrive during a round, for
 * example from an import or a copy that is set aside.
 */
const MAX_ROUNDS = 3;

/** Something that a removal waits for. Any change of `progress` shows that the wait is not stalled. */
interface Pending {
  text: string;
  progress?: number;
}

/**
 * One attempt to remove this node. The only state that it stores is the cordon. Each step looks at what is
 * still left, so a second attempt completes an interrupted one.
 */
export class NodeRemoval {
  readonly #context: RemovalContext;
  readonly #call: Call;

  constructor(context: RemovalContext, call: Call) {
    this.#context = context;
    this.#call = call;
  }

  /**
   * Returns the plan for removing this node from the cluster, without changing anything. {@linkcode run}
   * carries the removal out. Throws if a member does not respond.
   */
  async plan(): Promise<RemovalPlan & { own: NodeContents }> {
    const own = await listNodeContents(this.#context, this.#call.signal);
    return { ...planRemoval(this.#context.snapshots.take(), own), own };
  }

  /**
   * Moves all workloads and data off this node, asks a member to end this node's membership, and stops the
   * agent. That member is `successorId` or, by default, any other member. Yields progress messages.
   *
   * Throws `precondition` with what is left on the node. If the plan already shows a blocker, throws before
   * making any change.
   */
  async *run(successorId?: string): AsyncGenerator<string> {
    const { config: { nodeName }, nodeId, cluster, snapshots, scheduling: { placement: { local } } } =
      this.#context;
    const lock = await cluster.locks.take("node-removal", nodeName);
    if (lock.kind === "held") throw this.#refusal(`node "${lock.holder}" is being removed; try again later`);
    using announcement = new DisposableStack();
    try {
      await this.#requirePlan();
      await local.cordon();
      yield `cordoned ${nodeName}`;
      yield* this.#moveWorkloads();
      // Announce this node's removal only after its workloads have moved away. The announcement makes other
      // nodes replace this node's volume copies. Until then, a workload that is unhealthy on its new node can
      // still move back to its copy here.
      const { records } = this.#context.storage.registers;
      const before = records.registers();
      announcement.use(local.announceRemoval());
      yield* this.#moveData();
      // A volume's primary lowers a default minimum if no other node can take this node's copy.
      yield* loweredSince(before, records);
      yield* this.#moveUsage();
    } finally {
      // Release the cluster-wide lock on node removals now, because this node cannot release it after it has
      // left the cluster. Other removals still cannot start, because this node has announced that it is being
      // removed.
      await lock.release();
    }
    this.#checkWanted();
    await this.#leave(successorId ?? remainingNodes(snapshots.take(), nodeId)[0].id);
    announcement.move();
  }

  async #requirePlan(): ReturnType<NodeRemoval["plan"]> {
    const plan = await this.plan();
    if (plan.obstacles.length > 0) throw this.#refusal(plan.obstacles.join("; also, "));
    return plan;
  }

  async *#moveWorkloads(): AsyncGenerator<string> {
    const { nodeId, manager, scheduling: { moves: { mover } }, desired: { apps } } = this.#context;
    const having = (...kinds: ReturnType<typeof kindOf>[]) =>
      manager.list().filter((each) => kinds.includes(kindOf(each)));
    yield* this.#await(() => having("job").map((job) => ({ text: `job ${nameOf(job)} to finish` })));
    yield* this.#await(() =>
      having("expiring").map((each) => ({ text: `${nameOf(each)} to end; ${stayText(each.record.request)}` }))
    );
    // Wait until each application has recorded that its stopped replicas on this node are meant to stay
    // stopped. Otherwise, it would start them on other nodes.
    yield* this.#await(() =>
      having("stopped").filter(({ id, spec }) =>
        !apps.rollout(spec.replica!.application)?.value.suspendedIds.includes(id)
      )
        .map((each) => ({
          text: `the application of ${nameOf(each)} to record that this replica is stopped`,
        }))
    );
    // Delete the containers of stopped replicas first. Replicas that share volumes move together, and cannot
    // move while one of them is stopped.
    for (const each of having("stopped")) {
      await manager.stop(each.id);
      yield `deleted the container of the stopped replica ${nameOf(each)}`;
    }
    const names = new Map(manager.list().map((each) => [each.id, nameOf(each)]));
    const only = new Set(having("active").map(({ id }) => id));
    const failures = new Map<string, string>();
    for await (const event of mover.moveAll(nodeId, { ...this.#call, only, needsHealthySet: true })) {
      const { id = "", step, node, detail } = event;
      if (step === "failed") failures.set(id, `${names.get(id)} is left: ${detail}`);
      yield [names.get(id) ?? id, step, node, detail].filter(Boolean).join("  ");
    }
    const left = having("active", "stopped", "suspended", "job", "paused").filter(({ phase }) =>
      phase !== "stopping"
    );
    for (const each of left) failures.getOrInsert(each.id, `${nameOf(each)} is left`);
    if (failures.size > 0) throw this.#refusal([...failures.values()].join("; "));
    this.#checkWanted();
    for (const each of having("global", "ended")) {
      await manager.stop(each.id);
      yield `deleted ${nameOf(each)}`;
    }
    yield* this.#await(() => manager.list().map((each) => ({ text: `${nameOf(each)} to stop` })));
  }

  async *#moveData(): AsyncGenerator<string> {
    const { manager, cluster: { network, recordSync }, storage: { volumes } } = this.#context;
    const keptImages = new Set<string>();
    for (let round = 1;; round++) {
      const { transfers, own } = await this.#requirePlan();
      // Check that no workload has started on this node since it was drained. Although the node is cordoned,
      // a workload can still move back to it after a failed move or update.
      const arrived = manager.list().map(nameOf);
      if (arrived.length > 0) {
        throw this.#refusal(`${someOf(arrived)} has started on it meanwhile, after the node was drained`);
      }
      const images = own.images.filter(({ imageRef, digest }) =>
        !keptImages.has(versionName(imageRef, digest))
      );
      const left = [
        ...[...own.volumes, ...own.backups].map(({ name }) => `volume ${name}`),
        ...images.map(({ imageRef }) => `image ${imageRef}`),
      ];
      if (round > 1 && left.length === 0 && (await this.#pendingRegisters()).length === 0) return;
      if (round > MAX_ROUNDS) {
        throw this.#refusal(
          `new data keeps arriving on it${left.length > 0 ? ` (${someOf(left)})` : ""}`,
        );
      }
      for (const { names, to } of transfers) {
        this.#checkWanted();
        yield `moving volume ${someOf(names)} to ${to.name}`;
        await sendUnused(names, { ...this.#call, manager, volumes, network, to: to.id });
        await recordSync.catchUpAll(to.id);
      }
      for (const { id, name } of own.backups) {
        this.#checkWanted();
        yield `moving the backups of volume ${name}`;
        await this.#moveBackups(id);
      }
      for (const image of images) {
        yield `image ${image.imageRef} is on ${await this.#keepElsewhere(image)}`;
        keptImages.add(versionName(image.imageRef, image.digest));
      }
      yield* this.#await(() => this.#pendingRegisters());
    }
  }

  async *#moveUsage(): AsyncGenerator<string> {
    const isSent = await this.#context.usage.handOver(this.#call.signal).catch((cause) => {
      throw this.#refusal(`its sums of usage could not be sent to another node: ${reasonOf(cause)}`, {
        cause,
      });
    });
    if (!isSent) yield "its sums of usage are not kept, because no other node is up";
  }

  async #moveBackups(volumeId: string): Promise<void> {
    const { nodeId, cluster: { network }, storage: { registers, backups } } = this.#context;
    const primary = registers.records.get(volumeId)?.holder || nodeId;
    if (primary === nodeId) {
      await backups.repositories.moveOff(volumeId, { from: nodeId, signal: this.#call.signal });
    } else await network.client(SuccessorService, primary).moveBackups({ volumeId }, this.#callOptions());
  }

  /**
   * Makes another node download an image that this node has, before this node is removed. Chooses the node
   * that others will ask first for this image (by rendezvous hashing), and returns its name.
   */
  async #keepElsewhere(image: NodeContents["images"][number]): Promise<string> {
    const { nodeId, snapshots, cluster: { network } } = this.#context;
    const snapshot = snapshots.take();
    const architecture = snapshot.nodes.get(nodeId)!.tags[TAG.arch];
    const able = remainingNodes(snapshot, nodeId).filter(({ tags }) => tags[TAG.arch] === architecture);
    const [id] = new Rendezvous(able.map(({ id }) => id)).first(`image/${image.digest}`, 1);
    if (id === undefined) throw this.#refusal(`no other node can store image ${image.imageRef}`);
    await network.client(SuccessorService, id).keepImage(image, this.#callOptions());
    return snapshot.nodes.get(id)!.name;
  }

  /**
   * Returns what the removal still waits for: this node's volume copies, and its votes in volumes' failover
   * decisions, that have not been transferred to other nodes yet.
   */
  async #pendingRegisters(): Promise<Pending[]> {
    const { nodeId, cluster: { network }, storage: { registers: { records }, copyFiles } } = this.#context;
    const isOwn = (each: { nodeId: string }) => each.nodeId === nodeId;
    const foreign = records.registers().filter(({ holder }) => holder !== "" && holder !== nodeId);
    const pending: Pending[] = [];
    for (
      const [primary, mirrored] of Map.groupBy(
        foreign.filter((each) => copiesOf(each).some(isOwn)),
        ({ holder }) => holder,
      )
    ) {
      const { volumes } = await network.client(VolumeService, primary).list(
        {},
        { signal: this.#call.signal },
      );
      for (const { id, name } of mirrored) {
        const { copies = [], warnings = [] } = volumes.find((volume) => volume.id === id) ?? {};
        const { node, progress } = copies.findLast(({ state }) => state !== "in sync") ?? {};
        const state = progress === undefined ? "" : ` on ${node}, ${Math.floor(progress * 100)} %`;
        pending.push({
          text: `a new copy of volume ${name}${state}${warnings.map((each) => ` (${each})`).join("")}`,
          progress,
        });
      }
    }
    const voted = foreign.filter(({ voters }) => voters.some(isOwn)).map(({ name }) => name);
    if (voted.length > 0) {
      pending.push({ text: `another node to take over the failover vote for volume ${someOf(voted)}` });
    }
    // Also wait until this node's obsolete volume copies are deleted. Their storage daemons would otherwise
    // outlive the agent. And a copy that has diverged is turned into a separate volume, which must then be
    // moved too.
    for (const file of copyFiles.list()) {
      const value = records.get(file.volumeId);
      if (value === undefined || actionForFile(file, value) === "keep") continue;
      pending.push({ text: `the deletion of the old copy of volume ${value.name}` });
    }
    return pending;
  }

  /**
   * Polls until nothing is pending, and yields messages about what is still pending. Throws after {@linkcode
   * STALL_MS} without a change.
   */
  async *#await(list: () => Pending[] | Promise<Pending[]>): AsyncGenerator<string> {
    let changed = { state: "", atMs: 0 };
    let reported = { texts: new Set<string>(), atMs: -Infinity };
    for (;; await sleep(POLL_MS, this.#call.signal)) {
      this.#checkWanted();
      const pending = await list();
      const atMs = performance.now();
      if (pending.length === 0) return;
      const state = JSON.stringify(pending);
      const texts = new Set(pending.map(({ text }) => text));
      if (state !== changed.state) changed = { state, atMs };
      if (atMs - changed.atMs > STALL_MS) {
        throw this.#refusal(`the removal is still waiting for ${someOf(texts)}`);
      }
      if (atMs - reported.atMs < REPORT_MS) continue;
      for (const text of texts.difference(reported.texts)) yield `waiting for ${text}`;
      reported = { texts, atMs };
    }
  }

  /**
   * Ends this node's membership and stops the agent. `successorId` is the member that revokes this node. The
   * operator can no longer cancel at this point, because that member closes all connections to this node.
   */
  async #leave(successorId: string): Promise<void> {
    const { config: { dataDir }, cluster: { network, membership }, stop, log } = this.#context;
    await network.client(SuccessorService, successorId)
      .endMembership({}, { timeoutMs: STALL_MS, headers: onBehalfOf(this.#call.by) })
      .catch((error) => this.#requireRevoked(successorId, error));
    log.info("this node was removed from its cluster: stopping");
    try {
      await Promise.all([markAsRemoved(dataDir), membership.leave()]);
    } finally {
      // Stop the agent after a short delay, so that the API can first send its response to the operator's
      // removal request.
      setTimeout(stop, POLL_MS);
    }
  }

  /**
   * Handles the failure `cause` of the call that asked another member to revoke this node. Resolves if the
   * call failed only because the revocation succeeded and closed the connection. Otherwise, throws.
   */
  async #requireRevoked(successorId: string, cause: unknown): Promise<void> {
    const { members, signal } = this.#context.cluster;
    if (!members.enrolled.isEnforced || (cause instanceof RuntimeError && cause.code === "precondition")) {
      throw cause;
    }
    for (
      const endMs = performance.now() + CONFIRM_MS;
      performance.now() < endMs;
      await sleep(POLL_MS, signal)
    ) {
      if (await members.isRevokedAt(successorId)) return;
    }
    throw this.#refusal(
      `all its data has moved, but no other node confirms that it has left the cluster: ${reasonOf(cause)}`,
      {
        cause,
      },
    );
  }

  #checkWanted(): void {
    this.#call.signal.throwIfAborted();
    if (!this.#context.scheduling.placement.local.isCordoned) {
      throw this.#refusal("it was uncordoned meanwhile");
    }
  }

  #callOptions() {
    return { signal: this.#call.signal, timeoutMs: 0, headers: onBehalfOf(this.#call.by) };
  }

  #refusal(reason: string, options?: ErrorOptions): RuntimeError {
    return refusal(this.#context.config.nodeName, reason, options);
  }
}
