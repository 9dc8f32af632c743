import assert from "node:assert/strict";
import { create, type DescService } from "@bufbuild/protobuf";
import {
  type Client,
  createClient,
  createContextValues,
  createRouterTransport,
  type HandlerContext,
} from "@connectrpc/connect";
import {
  ExportProofRequestSchema,
  ProofService,
  ShowProofRequestSchema,
} from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { ListedInstance, NodeSummary } from "../../cluster/core/reads.ts";
import { type ApiClient, CLIENT, type Role } from "../../rpc/principal.ts";
import { memoryIdentity } from "../beacon/testing.ts";
import type { IdentityClaim } from "../beacon/identity.ts";
import { clusterProofs } from "./cluster_proofs.ts";
import { type CollectorOptions, MAX_COLLECTED_BYTES, ProofCollector } from "./collector.ts";
import { entryLine, peekLine, type ProofEntry } from "./entry.ts";
import { exportText } from "./export.ts";
import { testLog } from "./testing.ts";
import type { AnnouncedProof } from "./verifier.ts";

const owner = memoryIdentity();
const other = memoryIdentity();
const workload = "00000000000a";
const lines = testLog(owner, 4);
const hashes = lines.map((line) => peekLine(line)!.hash);

/**
 * Creates a node that requests proofs from the node of the replica shop/web.1. That node may return false proofs,
 * and lists only that replica.
 */
function asker(
  options: {
    cannotList?: boolean;
    claim?: IdentityClaim;
    lines?: string[];
    file?: string;
    claimOf?: IdentityClaim;
    announced?: AnnouncedProof;
  } = {},
) {
  const observed: string[] = [];
  const text = options.file ??
    exportText({ claim: options.claim ?? owner, workload, lines: options.lines ?? lines });
  const remote = createRouterTransport((router) =>
    router.service(ProofService, {
      show: ({ id, count }) => ({ workloadId: id, entries: lines.slice(-count) }),
      // The owner's verdict on its own proofs must be ignored.
      verify: () => ({ result: "VALID", reason: "says the owner" }),
      export: ({ id }) => ({ workloadId: id, file: new TextEncoder().encode(text) }),
    })
  );
  const { announced } = options;
  const instance = {
    nodeId: owner.nodeId,
    nodeName: "n2",
    workload: {
      id: workload,
      sourceRequest: { replica: { application: "shop", service: "web", slot: 1 } },
      proof: announced && { proofHash: announced.hash, metrics: { seq: String(announced.seq) } },
    },
  } as unknown as ListedInstance;
  const node = {
    id: owner.nodeId,
    name: "n2",
    isSelf: false,
    life: "live",
    kind: "hypercore",
  } as NodeSummary;
  const list = () =>
    options.cannotList ? Promise.reject(new Error("no")) : Promise.resolve({ workloadIds: [workload] });
  const collector = new ProofCollector(fake<CollectorOptions>({
    core: {
      nodes: () => [node],
      list: () => [instance],
      find: (id: string) => ({ kind: "found", id, instances: [instance] }),
    },
    view: { find: () => instance },
    enrolled: { everyone: [], isDenied: () => false },
    network: {
      client: <S extends DescService>(service: S) =>
        (service.name === ProofService.name ? createClient(service, remote) : { list }) as Client<S>,
    },
  }));
  const methods = clusterProofs({
    collector,
    currentId: () => workload,
    identity: other,
    nodeName: "n1",
    onVerdict() {},
    claimOf: () => options.claimOf,
    observe: (observation) => observed.push(observation.kind === "verified" ? observation.result : ""),
  });
  const local = createRouterTransport((router) => router.service(ProofService, methods));
  return { observed, methods, collector, client: createClient(ProofService, local) };
}

Deno.test("proofs are fetched from the workload's node", async () => {
  const { client } = asker();
  assert.deepEqual((await client.show({ id: "web", count: 2 })).entries, lines.slice(-2));
  const { file } = await client.export({ id: "web" });
  assert(new TextDecoder().decode(file).endsWith(`${lines.join("\n")}\n`));
});

Deno.test("a service is not valid while a node cannot list its logs", async () => {
  const { result, reason } = await asker({ cannotList: true }).client.verify({ id: "shop/web" });
  assert.deepEqual([result, reason], ["UNKNOWN", 'there are no proofs; node "n2" did not send its proofs']);
  assert.equal((await asker().client.verify({ id: "shop/web" })).summary?.count, 4n);
});

Deno.test("the size of the collected logs is limited", async () => {
  const { collector } = asker({ file: "x".repeat(MAX_COLLECTED_BYTES + 1) });
  const { signal } = new AbortController();
  await assert.rejects(collector.collect("shop/web", { signal }), { code: "exhausted" });
});

Deno.test("a remote log is verified by the requesting node", async () => {
  const { client, observed } = asker({ claimOf: owner, announced: { hash: hashes[2], seq: 3 } });
  const verdict = await client.verify({ id: "web", proofHash: hashes[1] });
  assert.deepEqual([verdict.result, verdict.verifiedBy, verdict.nodeId], ["VALID", "n1", owner.nodeId]);
  assert.equal(verdict.summary?.lastHash, hashes[3]);
  assert.equal((await asker().client.verify({ id: workload })).result, "VALID");
  assert.deepEqual(observed, ["VALID"]);
});

Deno.test("a remote node's false verdict has no effect", async () => {
  const cases: [Parameters<typeof asker>[0], string, RegExp][] = [
    [{ lines: lines.toSpliced(1, 1) }, "INVALID", /number 3 where 2 was expected/],
    [{ lines: lines.slice(0, 2), announced: { hash: hashes[3], seq: 4 } }, "INVALID", /announced is missing/],
    [{ claim: other, lines: testLog(other, 2) }, "INVALID", /belongs to another node/],
    [{ file: "nonsense\n" }, "INVALID", /not the header of a proof export/],
    [{ lines: [] }, "UNKNOWN", /no proofs/],
    [{ lines: testLog(owner, 2, () => ({ workload: "00000000000b" })) }, "INVALID", /another workload/],
    [
      { claimOf: { ...other, nodeId: owner.nodeId, publicKey: other.publicKey } },
      "INVALID",
      /identity is invalid/,
    ],
  ];
  for (const [options, result, reason] of cases) {
    const { client, observed } = asker(options);
    const verdict = await client.verify({ id: "web" });
    assert.equal(verdict.result, result, verdict.reason);
    assert.match(verdict.reason, reason);
    assert.deepEqual(observed, result === "UNKNOWN" ? [] : [result]);
  }
});

Deno.test("the role read gets no proof in which 0.5.0 has stored the values of labels", async () => {
  const call = async (role: Role, labels: Record<string, string>) => {
    const line = entryLine({ ...peekLine(lines[0]) as ProofEntry, spec: { labels } });
    const proofs = asker({ lines: [line] }).methods;
    const values = createContextValues().set(CLIENT, { principal: { role } } as ApiClient);
    const context = {
      values,
      requestHeader: new Headers(),
      signal: new AbortController().signal,
    } as HandlerContext;
    const results = await Promise.allSettled([
      proofs.show(create(ShowProofRequestSchema, { id: workload }), context),
      proofs.export(create(ExportProofRequestSchema, { id: workload }), context),
    ]);
    return results.map((result) => result.status === "rejected" ? result.reason.code : "shown");
  };
  assert.deepEqual(await call("read", { dsn: "marker" }), ["denied", "denied"]);
  assert.deepEqual(await call("read", {}), ["shown", "shown"]);
  assert.deepEqual(await call("operate", { dsn: "marker" }), ["shown", "shown"]);
});
