import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type AskOptions, createSerf } from "../../../gossip/mod.ts";
import {
  ClusterEvent,
  HealthCheckSchema,
  OfferSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterMember } from "../../cluster/core/contract.ts";
import { MAX_ASKED } from "../../cluster/core/limits.ts";
import { member, spawnRequest } from "../../cluster/core/testing.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import {
  decodeClusterMessage,
  encodeClusterMessage,
  encodeRefusal,
  unwrap,
} from "../../rpc/cluster_messages.ts";
import { askForOffers, type OfferAnswer } from "./offers.ts";

const offer = create(VmSpawnResponseSchema, { offer: create(OfferSchema, { workloads: 1 }) });

/** Simulates members that answer queries and calls, and records the requests. */
async function ask(request: VmSpawnRequest, members: ClusterMember[]) {
  const queried: { to: string[]; request: VmSpawnRequest }[] = [];
  const called: { to: string; request: VmSpawnRequest }[] = [];
  const membership: Pick<SerfMember, "ask" | "members"> = {
    members: () => new Map([member("self"), ...members].map((each) => [each.id, each])),
    ask(_name: string, { payload, filters = [], onResponse }: AskOptions) {
      const message = decodeClusterMessage(payload as Uint8Array);
      assert.ok(!(message instanceof Error));
      const nodes = filters.flatMap((each) => each.kind === "nodes" ? each.nodes : []);
      const to = nodes.length > 0 ? [...nodes] : members.map(({ name }) => name);
      queried.push({ to, request: unwrap(message, VmSpawnRequestSchema)! });
      for (const name of to) {
        const isFull = name === "name-full";
        const answer = isFull
          ? encodeRefusal("no memory is left", name)
          : encodeClusterMessage(ClusterEvent.SPAWN, VmSpawnResponseSchema, offer);
        onResponse?.(name, answer);
      }
      return Promise.resolve({ acks: [], responses: [] });
    },
  };
  const answers: OfferAnswer[] = [];
  await askForOffers(membership, request, {
    members,
    timeoutMs: 1_000,
    call({ id }, each) {
      called.push({ to: id, request: each });
      return id === "full" ? Promise.reject(new Error("no memory is left")) : Promise.resolve(offer);
    },
    onAnswer(answer) {
      answers.push(answer);
      return "open";
    },
  });
  const said = answers.map((each) => `${each.member.id} ${each.kind === "offer" ? "offers" : each.reason}`);
  return { queried, called, said: said.sort() };
}

Deno.test("nodes with long names are asked for offers in queries that Serf accepts", async () => {
  const longName = (i: number) => `ip-10-0-0-${i}.eu-central-1.compute.internal`;
  await using serf = await createSerf({ name: longName(0), bind: { host: "127.0.0.1", port: 0 } });
  const all = Array.from({ length: 3 * MAX_ASKED }, (_, i) => member(`m${i}`, { name: longName(i) }));
  const members = all.slice(1, MAX_ASKED + 1);
  const asked: string[] = [];
  const membership: Pick<SerfMember, "ask" | "members"> = {
    members: () => new Map(all.map((each) => [each.id, each])),
    ask(name, options) {
      for (const filter of options.filters ?? []) if (filter.kind === "nodes") asked.push(...filter.nodes);
      return serf.query(name, { ...options, timeoutMs: 1 });
    },
  };
  const request = spawnRequest({ constraints: [`team=${"x".repeat(300)}`] });
  await askForOffers(membership, request, {
    members,
    timeoutMs: 1,
    call: () => assert.fail(),
    onAnswer: () => "open",
  });
  assert.deepEqual(asked, members.map(({ name }) => name));
});

const go = member("go", { tags: {} });
const secret = {
  env: ["KEY=secret"],
  args: ["--password", "x"],
  entrypoint: ["login", "x"],
  health: create(HealthCheckSchema, { test: ["CMD", "ping", "--password", "x"] }),
};

Deno.test("rule 6a: offers are requested by one query without secrets", async () => {
  const members = [member("a"), member("full"), go];
  const { queried, called, said } = await ask(spawnRequest(secret), members);
  assert.deepEqual(said, ["a offers", "full no memory is left", "go offers"]);
  assert.deepEqual([queried.length, called], [1, []]);
  const { env, args, labels, dryRun } = queried[0].request;
  assert.deepEqual([env, args, labels, dryRun], [[], [], {}, true]);
  assert.deepEqual([queried[0].request.entrypoint, queried[0].request.health], [[], undefined]);
});

Deno.test("rule 9b: long or labelled requests are sent to Hypercore nodes by calls", async () => {
  const labels = Object.fromEntries(Array.from({ length: 40 }, (_, i) => [`label-${i}`, "x".repeat(30)]));
  for (
    const init of [{ policyJson: '{"name":"own","mode":"enforce"}' }, { labels }, { labels: { team: "a" } }]
  ) {
    const { queried, called, said } = await ask(spawnRequest({ ...secret, ...init }), [
      member("a"),
      member("full"),
      go,
    ]);
    assert.deepEqual(said, ["a offers", "full no memory is left", "go offers"]);
    assert.deepEqual(queried.map(({ to }) => to), [["name-go"]]);
    assert.deepEqual(called.map(({ to }) => to), ["a", "full"]);
    const { request } = called[0];
    assert.deepEqual([request.env, request.args, request.dryRun], [["KEY="], [], true]);
    for (const [key, value] of Object.entries(init)) {
      assert.deepEqual(request[key as keyof VmSpawnRequest], value);
    }
    assert.deepEqual([queried[0].request.policyJson, queried[0].request.env], ["", []]);
  }
});
