import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { nextTurn } from "../../../runtime/lib/async.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { MemoryEngine } from "../../../runtime/testing/memory_engine.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { StoredPool } from "../../scheduling/pools/pool_records.ts";
import { poolRequest } from "../../scheduling/pools/pool_request.ts";
import type { NodeContext } from "../../subsystem.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { FakeClock, startManager } from "../../workloads/testing.ts";
import { ClaimFiles, type ClaimRequest } from "./claim_files.ts";
import { type MemberStartOptions, startMember } from "./member_starts.ts";
import { adoptSandboxes } from "./mod.ts";
import { Refills } from "./refills.ts";
import { type Sandbox, Sandboxes } from "./sandboxes.ts";

/** A node with one pool, whose agent can be killed and started again. */
export class TestNode implements AsyncDisposable {
  readonly clock = new FakeClock();
  readonly engine = new MemoryEngine({ nowMs: () => this.clock.nowMs });
  readonly #dir = Deno.makeTempDirSync();
  readonly config = { stateDir: `${this.#dir}/state`, dataDir: `${this.#dir}/data` };
  /** The ids of the sandboxes whose open calls a pause has ended. */
  readonly interrupted: string[] = [];
  isSuspended = false;
  readonly local = { isCordoned: false };
  pool: StoredPool = {
    id: "0123456789ab",
    name: "base",
    size: 3,
    revision: "1",
    createdAtMs: 0,
    createdBy: "",
    request: poolRequest(
      create(VmSpawnRequestSchema, {
        name: "base",
        imageRef: "box:1",
        memory: 16,
        runtime: { name: "runc" },
      }),
    ),
  };
  /** The ids of the members whose start has begun. */
  readonly started: string[] = [];
  #agent:
    | { sandboxes: Sandboxes; refills: Refills; manager: WorkloadManager; kill(): Promise<void> }
    | undefined;

  get sandboxes(): Sandboxes {
    assert.ok(this.#agent);
    return this.#agent.sandboxes;
  }

  get manager(): WorkloadManager {
    assert.ok(this.#agent);
    return this.#agent.manager;
  }

  async start(): Promise<this> {
    const { engine, clock, config } = this;
    const { manager } = await startManager({ engine, clock });
    let isAlive = true;
    const starts = fake<MemberStartOptions>({
      node: { id: "1", name: "n1", tags: {} },
      engine,
      helpers: { of: () => ({ ready: () => nextTurn() }) },
      placement: {
        limits: { check() {}, reserve: () => Promise.resolve(new AsyncDisposableStack()) },
        policies: { refusal: () => Promise.resolve(undefined) },
      },
    });
    const refills = new Refills({
      records: { get: () => this.pool, list: () => [this.pool] },
      manager,
      placement: { local: this.local, limits: { surplusMembers: () => [] } },
      suspendedScope: () => undefined,
      start: (pool, start) => startMember(pool, { ...starts, ...start, manager }),
      remove: (ids) => isAlive && manager.removeUnclaimed(ids),
      wake() {},
      newId: () => {
        const id = this.started.length.toString(16).padStart(12, "0");
        this.started.push(id);
        return id;
      },
      steadyMs: () => clock.nowMs,
    });
    const sandboxes = new Sandboxes({
      adopted: adoptSandboxes(fake<NodeContext>({ config }), manager),
      files: new ClaimFiles(config),
      engine,
      manager: {
        find: (id) => isAlive ? manager.find(id) : undefined,
        stop: (...args) => manager.stop(...args),
        pauseSandbox: (...args) => manager.pauseSandbox(...args),
        resumeSandbox: (...args) => manager.resumeSandbox(...args),
        setExpiry: (...args) => manager.setExpiry(...args),
      },
      core: { list: () => [] },
      open: (name) => refills.open(name),
      isSuspended: () => this.isSuspended,
      onClaim: ({ workload }) => manager.publishClaim(workload),
      onPause: (id) => this.interrupted.push(id),
      onEnd() {},
      nowMs: () => clock.nowMs,
      log: silentLog,
    });
    const kill = async (): Promise<void> => {
      isAlive = false;
      refills[Symbol.dispose]();
      await manager[Symbol.asyncDispose]();
    };
    this.#agent = { sandboxes, refills, manager, kill };
    return this;
  }

  async kill(): Promise<void> {
    await this.#agent?.kill();
  }

  /** Cuts the power, and starts the node again. */
  async reboot(): Promise<void> {
    await this.kill();
    for (const { id } of await this.engine.list()) await this.engine.end(id, { graceMs: 0 });
    await Deno.remove(this.config.stateDir, { recursive: true });
    await this.start();
  }

  /** Lets the agent check its members `times` times, and work in between. */
  async run(times: number, { stepMs = 0 } = {}): Promise<void> {
    for (let time = 0; time < times; time++) {
      this.clock.advance(stepMs);
      this.sandboxes.sweep();
      this.#agent?.refills.run();
      await nextTurn();
    }
  }

  /** Fills the pool, and claims a member. */
  async claim(request: ClaimRequest): Promise<Sandbox> {
    await this.run(10);
    const sandbox = await this.sandboxes.tryClaim(this.pool.name, request);
    assert.ok(sandbox);
    return sandbox;
  }

  async containers(): Promise<Map<string, number>> {
    return new Map((await this.engine.list()).map(({ id, pid }) => [id, pid]));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.kill();
    await Deno.remove(this.#dir, { recursive: true });
  }
}
