import { readdirSync } from "node:fs";
import { copiesOf } from "../../agent/storage/volumes/core/mirroring.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { type BlockCopy, MIN_COPY_BYTES } from "../../runtime/mirror/contract.ts";
import { MemoryBlockStore } from "../../runtime/mirror/testing/memory_store.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import {
  clientOf,
  isolate,
  newJoinToken,
  startNodes,
  type TestNode,
  type TestNodeOptions,
  untilRecordsAgree,
} from "./nodes.ts";

/** Name of the database's volume. */
export const VOLUME = "shop_pg";

/** Three test nodes with block stores in memory, and an application whose database asks for two copies of its volume. */
export class MirroredShop implements AsyncDisposable {
  readonly #stores = new Map<string, MemoryBlockStore>();
  readonly #stack = new AsyncDisposableStack();
  #optionsOf: (name: string) => TestNodeOptions = () => ({});
  nodes: TestNode[] = [];
  /** The `min_copies` that a deploy asks for. With zero, the volume gets the defaults, and the voter a spare. */
  minCopies = 1;
  /** Further services of a deploy that mount the database's volume. */
  sharers: { name: string; readOnly: boolean }[] = [];

  /** Starts the nodes and deploys. Returns the nodes by their roles for the volume. */
  async start(
    cluster?: TestNodeOptions["cluster"],
    partsOf?: (name: string) => TestNodeOptions["parts"],
  ): Promise<Record<"holder" | "mirror" | "voter", TestNode>> {
    const network = new Set<MemoryBlockStore>();
    this.#optionsOf = (name) => {
      const blocks = new MemoryBlockStore(network);
      this.#stores.set(name, blocks);
      return {
        isEnrolled: true,
        cluster: { key: new Uint8Array(32).fill(1), ...cluster },
        parts: { blocks, ...partsOf?.(name) },
      };
    };
    const { nodes } = this.#stack.use(await startNodes(["n1", "n2", "n3"], this.#optionsOf));
    this.nodes = nodes;
    for (const { engine } of nodes) engine.onExec = withoutShell();
    await this.deploy();
    const holder = await until("the database runs", () => nodes.find((node) => this.runsOn(node)));
    await this.untilProtected();
    const mirror = nodes.find((node) => node !== holder && this.inSync(holder).includes(node.name))!;
    return { holder, mirror, voter: nodes.find((node) => node !== holder && node !== mirror)! };
  }

  /** Adds a node. Resolves once all nodes know each other's states. */
  async join(name: string): Promise<TestNode> {
    const { host, port } = this.nodes[0].running.cluster.membership.self.address;
    const options = this.#optionsOf(name), joinToken = await newJoinToken(this.nodes[0]);
    const cluster = { ...options.cluster, key: undefined, joins: [`${host}:${port}`], joinToken };
    const { nodes: [node] } = this.#stack.use(await startNodes([name], () => ({ ...options, cluster })));
    node.engine.onExec = withoutShell();
    this.nodes = [...this.nodes, node];
    await until(
      `all nodes know ${name}`,
      () =>
        this.nodes.every(({ running }) =>
          running.cluster.core.nodes().filter(({ life, header }) => life === "live" && header).length ===
          this.nodes.length
        ),
    );
    return node;
  }

  /** Deploys the application, or a like one with another `name`. Returns the warnings of the plan. */
  async deploy(imageRef = "db:1", name = "shop"): Promise<string[]> {
    const mounts = [{
      type: "volume" as const,
      source: `${name}_pg`,
      target: "/data",
      sizeBytes: BigInt(MIN_COPY_BYTES),
    }];
    const template = {
      imageRef,
      memory: 64,
      restart: "on-failure",
      mounts,
      volumeCopies: 2,
      volumeMinCopies: this.minCopies,
      health: { test: ["CMD", "true"], startIntervalMs: 1_000 },
    };
    const sharers = this.sharers.map(({ name, readOnly }) => ({
      name,
      template: { ...template, mounts: [{ ...mounts[0], readOnly }] },
    }));
    const application = { name, services: [{ name: "db", template }, ...sharers] };
    const messages = await Array.fromAsync(clientOf(this.nodes[0], AppService).deploy({ application }));
    return messages.flatMap(({ event }) => event.case === "plan" ? event.value.warnings : []);
  }

  /** Waits until all nodes know that the database runs with all copies in sync and three voters. */
  async untilProtected(): Promise<void> {
    await until("the database can fail over", () =>
      this.nodes.every((node) => {
        const { cluster, volumeRecords } = node.running;
        return this.inSync(node).length === (this.minCopies === 0 ? 3 : 2) &&
          volumeRecords.registers(VOLUME)[0].voters.length === 3 &&
          cluster.core.list().some(({ workload }) => workload.mirrored && workload.status === "running");
      }));
    await untilRecordsAgree(this.nodes);
  }

  blocksOf({ name }: TestNode): MemoryBlockStore {
    return this.#stores.get(name)!;
  }

  /** Returns the copy of the volume's primary. */
  primaryCopy(holder: TestNode): BlockCopy {
    const { copyId } = holder.running.volumeRecords.registers(VOLUME)[0];
    const dir = `${holder.dataDir}/volumes/.mirrors`;
    return this.blocksOf(holder).copy(
      copyId,
      `${dir}/${readdirSync(dir).find((name) => name.includes(copyId))}`,
    );
  }

  runsOn({ running }: TestNode): boolean {
    return running.cluster.core.list().some(({ isSelf, workload }) =>
      isSelf && workload.status === "running"
    );
  }

  /** Returns the names of the nodes with a copy in sync, as far as this node knows. */
  inSync({ running }: TestNode): string[] {
    return copiesOf(running.volumeRecords.registers(VOLUME)[0]).filter(({ isInSync }) => isInSync)
      .map(({ nodeName }) => nodeName);
  }

  /** Writes a file with this name, which is also its default content, as the database would, and resolves once that is confirmed. */
  async commit(node: TestNode, row: string, content = new TextEncoder().encode(row)): Promise<void> {
    Deno.writeFileSync(`${dataPath(node)}/${row}`, content);
    await this.blocksOf(node).sync();
  }

  /** Returns the contents of the volume's files on a node, sorted. */
  rows(node: TestNode): string[] {
    return readdirSync(dataPath(node)).map((name) => Deno.readTextFileSync(`${dataPath(node)}/${name}`))
      .sort();
  }

  /** Cuts off a node's gossip, calls and mirrored writes. Returns a function that connects it again. */
  cutOff(node: TestNode): () => Promise<void> {
    const others = this.nodes.filter((other) => other !== node), heal = isolate(node, others);
    this.blocksOf(node).isCutOff = true;
    return async () => {
      heal();
      this.blocksOf(node).isCutOff = false;
      const { host, port } = others[0].running.cluster.membership.self.address;
      await node.running.cluster.membership.serf.retryJoin([`${host}:${port}`], { firstPauseMs: 20 });
    };
  }

  /** Like {@linkcode cutOff}, but spares the others the seconds in which gossip would detect that. */
  fail(node: TestNode): () => Promise<void> {
    const heal = this.cutOff(node), stubs = new DisposableStack();
    const others = this.nodes.filter((other) => other !== node), { nodeId } = node.identity;
    for (const { running: { cluster: { membership } } } of others) {
      const members = membership.members.bind(membership);
      const failed = { ...members().get(nodeId)!, status: "failed" } as const;
      membership.members = () => new Map(members()).set(nodeId, failed);
      membership.membersChanged();
      stubs.defer(() => {
        membership.members = members;
        membership.membersChanged();
      });
    }
    return () => {
      stubs.dispose();
      return heal();
    };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // All at once, because each waits for the news of its departure to spread.
    await Promise.all(this.nodes.map(({ running }) => running[Symbol.asyncDispose]()));
    await this.#stack.disposeAsync();
    // Mounts outlive their agent, and a write may still wait.
    for (const store of this.#stores.values()) for (const id of await store.active()) await store.abort(id);
  }
}

function dataPath({ dataDir }: TestNode): string {
  return `${dataDir}/volumes/${VOLUME}/data`;
}
