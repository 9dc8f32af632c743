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
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { fake } from "../../../tests/support/fake.ts";
import { type ApiClient, CLIENT, type Role } from "../../rpc/principal.ts";
import { memoryIdentity } from "../beacon/testing.ts";
import type { IdentityClaim } from "../beacon/identity.ts";
import { entryLine, peekLine, type ProofEntry } from "./entry.ts";
import { exportText } from "./export.ts";
import { clusterProofs, type ClusterProofsOptions, verdictMessage } from "./proof_service.ts";
import { testLog } from "./testing.ts";
import type { AnnouncedProof } from "./verifier.ts";

const owner = memoryIdentity();
const other = memoryIdentity();
const workload = "00000000000a";
const lines = testLog(owner, 4);
const hashes = lines.map((line) => peekLine(line)!.hash);

/** Creates a node that requests proofs from a workload's owner, which may return false ones. */
function asker(
  options: {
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
  const local = createRouterTransport((router) =>
    router.service(
      ProofService,
      clusterProofs({
        show: ({ id }) => ({ workloadId: id, entries: ["local"] }),
        verify: ({ id }) =>
          verdictMessage({ result: "UNKNOWN", reason: "local" }, {
            workloadId: id,
            nodeId: "",
            verifiedBy: "n1",
          }),
        export: ({ id }) => ({ workloadId: id, file: new TextEncoder().encode("local") }),
      }, {
        view: {
          locate(id) {
            if (id === "web" || id === workload) return { id: workload, nodeId: owner.nodeId };
            if (id === "here") return { id: "00000000000b" };
            throw new RuntimeError("not-found", `Cannot find workload "${id}"`);
          },
        },
        network: {
          client: <S extends DescService>(service: S, nodeId: string): Client<S> => {
            assert.equal(nodeId, owner.nodeId);
            return createClient(service, remote);
          },
        },
        nodeName: "n1",
        onVerdict() {},
        claimOf: () => options.claimOf,
        announced: () => options.announced,
        observe: (observation) => observed.push(observation.kind === "verified" ? observation.result : ""),
      }),
    )
  );
  return { observed, client: createClient(ProofService, local) };
}

Deno.test("proof calls are forwarded to the workload's node", async () => {
  const { client } = asker();
  assert.deepEqual((await client.show({ id: "web", count: 2 })).entries, lines.slice(-2));
  assert.match(new TextDecoder().decode((await client.export({ id: "web" })).file), /hypercore-proof\/1/);
  for (const id of ["here", "00000000000c"]) {
    assert.deepEqual((await client.show({ id })).entries, ["local"]);
    assert.equal((await client.verify({ id })).reason, "local");
    assert.equal(new TextDecoder().decode((await client.export({ id })).file), "local");
  }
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
    assert.deepEqual(observed, [result]);
  }
});

Deno.test("the role read gets no proof in which 0.5.0 has stored the values of labels", async () => {
  const call = async (role: Role, labels: Record<string, string>) => {
    const line = entryLine({ ...peekLine(lines[0]) as ProofEntry, spec: { labels } });
    const file = new TextEncoder().encode(exportText({ claim: owner, workload, lines: [line] }));
    const proofs = clusterProofs(
      { show: () => ({ entries: [line] }), export: () => ({ file }), verify: () => ({}) },
      fake<ClusterProofsOptions>({ view: { locate: (id: string) => ({ id }) } }),
    );
    const values = createContextValues().set(CLIENT, { principal: { role } } as ApiClient);
    const context = { values } as HandlerContext;
    const results = await Promise.allSettled([
      proofs.show(create(ShowProofRequestSchema), context),
      proofs.export(create(ExportProofRequestSchema), context),
    ]);
    return results.map((result) => result.status === "rejected" ? result.reason.code : "shown");
  };
  assert.deepEqual(await call("read", { dsn: "marker" }), ["denied", "denied"]);
  assert.deepEqual(await call("read", {}), ["shown", "shown"]);
  assert.deepEqual(await call("operate", { dsn: "marker" }), ["shown", "shown"]);
});
