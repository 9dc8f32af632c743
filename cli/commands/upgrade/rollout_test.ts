import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { MemberSchema } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { DownNodeSchema } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { VolumeSchema } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { type ClusterView, COPY_TIMEOUT_MS, NODE_TIMEOUT_MS, STABLE_MS } from "./health.ts";
import type { ReachedNode } from "./machines.ts";
import { BUSY, type Description, type Outcome } from "./node_session.ts";
import { rollOut, StopRequest } from "./rollout.ts";

const OK: Outcome = { isOk: true, message: "" };
const MEMBERS = ["n1", "n2", "n3"].map((name) =>
  create(MemberSchema, {
    name,
    id: name,
    status: "alive",
    verified: true,
    isSelf: name === "n1",
    tags: { hc: "3" },
  })
);

const down = (...names: string[]) => ({ down: names.map((name) => create(DownNodeSchema, { name })) });
const catchingUp = (node: string, progress: number) => ({
  volumes: [
    create(VolumeSchema, { name: "db", node: "n3", copies: [{ node, state: "catching up", progress }] }),
  ],
});

/** Three nodes on a clock that advances only while the rollout sleeps. */
class FakeCluster {
  nowMs = 0;
  /** Each action, such as "upgrade n1", with its time. */
  readonly actions = new Map<string, number>();
  readonly outcomes: Record<string, () => Outcome> = {};
  /** Returns what is wrong with the cluster. */
  faults: () => Partial<ClusterView> | undefined = () => undefined;
  pressCtrlC = () => {};

  /** Returns the time since an action; NaN before it. */
  since(action: string): number {
    return this.nowMs - (this.actions.get(action) ?? NaN);
  }

  get order(): string {
    return [...this.actions.keys()].join(", ");
  }

  async rollOut(): Promise<void> {
    const print = () => Promise.resolve();
    const sleep = (ms: number) => Promise.resolve(void (this.nowMs += ms));
    using stop = new StopRequest({
      err: print,
      onSignal: (_signal, listener) => {
        this.pressCtrlC = listener;
        return () => {};
      },
    });
    const act = (action: string) => {
      this.actions.set(action, this.nowMs);
      return Promise.resolve().then(this.outcomes[action] ?? (() => OK));
    };
    const nodes = MEMBERS.map((member) => ({
      member,
      description: fake<Description>({ version: "1.0" }),
      session: fake<ReachedNode["session"]>({
        upgrade: () => act(`upgrade ${member.name}`),
        restore: () => act(`restore ${member.name}`),
        [Symbol.asyncDispose]: print,
      }),
    }));
    const readCluster = () =>
      Promise.resolve({ members: MEMBERS, down: [], volumes: [], missing: {}, ...this.faults() });
    const io = { out: print, err: print, sleep };
    await rollOut(nodes, { members: MEMBERS, readCluster, nowMs: () => this.nowMs, stop, io });
  }
}

Deno.test("a node is upgraded only after the cluster has been well for a while", async () => {
  const cluster = new FakeCluster();
  cluster.faults = () => cluster.since("upgrade n2") === 5_000 ? { missing: { n2: "refused" } } : undefined;
  await cluster.rollOut();
  assert.deepEqual([...cluster.actions.values()], [0, STABLE_MS, 2 * STABLE_MS + 6_000]);
});

Deno.test("the next node waits as long as a copy is resyncing", async () => {
  const cluster = new FakeCluster(), longMs = 3 * COPY_TIMEOUT_MS;
  cluster.faults = () =>
    cluster.since("upgrade n1") < longMs ? catchingUp("n1", cluster.nowMs / longMs) : undefined;
  await cluster.rollOut();
  assert.equal(cluster.actions.get("upgrade n2"), longMs + STABLE_MS);
});

Deno.test("no node is upgraded while a copy is stuck", async () => {
  const cluster = new FakeCluster();
  cluster.faults = () => catchingUp("n2", 0.5);
  await assert.rejects(cluster.rollOut(), /the copy of db on n2 is catching up \(50%\).* 0 of 3 nodes/);
  assert.deepEqual([cluster.order, cluster.nowMs], ["", COPY_TIMEOUT_MS]);
});

Deno.test("a node that is not well after its upgrade is restored, and is the last", async () => {
  const ailing = MEMBERS.map((each) => each.name === "n2" ? { ...each, conditions: ["proxy"] } : each);
  const faults = [down("n2"), { missing: { n2: "refused" } }, { members: ailing }, catchingUp("n2", 0)];
  for (const fault of [...faults, { members: MEMBERS.toSpliced(1, 1) }]) {
    const cluster = new FakeCluster();
    cluster.faults = () => cluster.actions.has("upgrade n2") ? fault : undefined;
    await assert.rejects(cluster.rollOut(), /"n2": after its upgrade, .*; it was rolled back to 1.0. 1 of 3/);
    assert.equal(cluster.order, "upgrade n1, upgrade n2, restore n2");
  }
});

Deno.test("a node whose agent keeps crashing is restored", async () => {
  const cluster = new FakeCluster();
  cluster.faults = () => cluster.since("upgrade n2") % 5_000 === 0 ? down("n2") : undefined;
  await assert.rejects(cluster.rollOut(), /n2 is unreachable; it was rolled back to 1.0/);
  assert.equal(cluster.since("upgrade n2"), NODE_TIMEOUT_MS);
});

Deno.test("the node of the API is restored if it fails, or sees no other node", async () => {
  const refuse = () => {
    throw new ConnectError("refused", Code.Unavailable);
  };
  for (const fault of [refuse, () => down("n2", "n3")]) {
    const cluster = new FakeCluster();
    cluster.faults = () => cluster.actions.has("upgrade n1") ? fault() : undefined;
    await assert.rejects(cluster.rollOut(), /Cannot upgrade "n1"/);
    assert.equal(cluster.order, "upgrade n1, restore n1");
  }
});

Deno.test("the death of another node stops the upgrade without a further restart", async () => {
  const cluster = new FakeCluster();
  cluster.faults = () =>
    cluster.actions.has("upgrade n1") ? { ...down("n3"), ...catchingUp("n1", 0) } : undefined;
  await assert.rejects(cluster.rollOut(), /the cluster: n3 is unreachable.* 1 of 3 nodes/);
  assert.equal(cluster.order, "upgrade n1");
});

Deno.test("a node with converted data is not reported as restored", async () => {
  const cluster = new FakeCluster();
  cluster.outcomes["upgrade n1"] = () => ({ isOk: false, message: "no start" });
  cluster.outcomes["restore n1"] = () => ({ isOk: false, message: "it has format 3" });
  await assert.rejects(
    cluster.rollOut(),
    /no start; the rollback to 1.0 has failed: it has format 3. 0 of 3/,
  );
});

Deno.test("a node that somebody else upgrades, or that cannot be asked, is left alone", async () => {
  for (const outcome of [() => ({ isOk: false, message: BUSY }), () => assert.fail("no route")]) {
    const cluster = new FakeCluster();
    cluster.outcomes["upgrade n1"] = outcome;
    await assert.rejects(
      cluster.rollOut(),
      /another upgrade|no route; that node finishes its upgrade on its own/,
    );
    assert.equal(cluster.order, "upgrade n1");
  }
});

Deno.test("Ctrl-C ends the upgrade after the present node, and a second one at once", async () => {
  for (
    const [presses, message] of [
      [1, /interrupted. 1 of 3/],
      [2, /finishes its upgrade on its own.* 0 of 3/],
    ] as const
  ) {
    const cluster = new FakeCluster();
    cluster.outcomes["upgrade n1"] = () => {
      for (let count = 0; count < presses; count++) cluster.pressCtrlC();
      return OK;
    };
    await assert.rejects(cluster.rollOut(), { message, code: 130 });
    assert.equal(cluster.order, "upgrade n1");
  }
});
