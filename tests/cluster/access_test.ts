import assert from "node:assert/strict";
import { allMethods } from "../../agent/api/testing/methods.ts";
import { ACCESS, callName, RECORDED_PEER_CALLS } from "../../agent/rpc/access.ts";

/** Services that nodes offer only to each other. */
const OF_NODES = [
  "BlobService",
  "CertificateOrderService",
  "MetricsService",
  "JointService",
  "OffsiteNodeService",
  "PeerService",
  "RecordService",
  "RegisterService",
  "RepositoryService",
  "RunVoteService",
  "TransferService",
  "LossPeerService",
]
  .map((name) => `hypercore.v1.${name}`);

/** Returns all methods of all services of the agent, with their services. */
async function methods(): Promise<{ service: string; name: string; fields: Set<string> }[]> {
  return (await allMethods()).map(({ parent, name, input }) => ({
    service: parent.typeName,
    name,
    fields: new Set(input.fields.map(({ localName }) => localName)),
  }));
}

Deno.test("every API method has a required role", async () => {
  const served = (await methods()).filter(({ service }) => !OF_NODES.includes(service));
  assert(served.length > 30);
  const expected = served.map(({ service, name }) => callName(`${service}/${name}`));
  assert.deepEqual(Object.keys(ACCESS).sort(), [...new Set(expected)].sort());
});

Deno.test("what is recorded of a client is also recorded of another node", () => {
  const shared = /^(Backup|File|Volume|Workload)Service\//;
  // Nodes do not offer Spawn to each other.
  const recorded = Object.keys(ACCESS).filter((call) =>
    shared.test(call) && ACCESS[call].recorded !== undefined && call !== "WorkloadService/Spawn"
  );
  assert.deepEqual(recorded.filter((call) => RECORDED_PEER_CALLS[call] === undefined), []);
});

Deno.test("recorded calls name existing methods and fields", async () => {
  const all = new Map(
    (await methods()).map(({ service, name, fields }) => [callName(`${service}/${name}`), fields]),
  );
  const recorded = [
    ...Object.entries(ACCESS).flatMap(([call, rule]) =>
      rule.recorded ? [[call, rule.recorded] as const] : []
    ),
    ...Object.entries(RECORDED_PEER_CALLS),
  ];
  for (const [call, { fields, isSession }] of recorded) {
    const known = all.get(call);
    assert(known, call);
    for (const field of fields) assert(known.has(field) || isSession, `${call}: ${field}`);
  }
});
