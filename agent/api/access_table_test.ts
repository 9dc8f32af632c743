import assert from "node:assert/strict";
import { ACCESS, callName, RECORDED_PEER_CALLS } from "./access_table.ts";
import { openApiDocument } from "./http/openapi.ts";
import { PAGE_PATHS } from "./http/pages.ts";

/** Services that nodes offer only to each other. */
const OF_NODES = [
  "BlobService",
  "CertificateOrderService",
  "FigureService",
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
const GENERATED = new URL("../../proto/gen/", import.meta.url);

/** Returns all methods of all services of the agent, with their services. */
async function methods(): Promise<{ service: string; name: string; fields: Set<string> }[]> {
  const found = [];
  for (const folder of ["cluster/services/api", "hypercore/v1"]) {
    for (const file of Deno.readDirSync(new URL(`${folder}/`, GENERATED))) {
      const module = await import(new URL(`${folder}/${file.name}`, GENERATED).href);
      for (const value of Object.values<{ kind?: string; typeName: string; methods: never[] }>(module)) {
        if (value?.kind !== "service") continue;
        for (const { name, input } of value.methods as { name: string; input: { fields: never[] } }[]) {
          const fields = new Set(input.fields.map(({ localName }) => localName));
          found.push({ service: value.typeName, name, fields });
        }
      }
    }
  }
  return found;
}

Deno.test("every API method and HTTP path has a required role", async () => {
  const served = (await methods()).filter(({ service }) => !OF_NODES.includes(service));
  assert(served.length > 30);
  const paths = Object.keys(openApiDocument({ version: "" }).paths as object);
  const expected = [
    ...served.map(({ service, name }) => callName(`${service}/${name}`)),
    ...paths.filter((path) => !path.includes("Service/")),
    ...[...PAGE_PATHS, "/login", "/logout"],
  ];
  assert.deepEqual(Object.keys(ACCESS).sort(), [...new Set(expected)].sort());
});

Deno.test("calls limited to a scope name the workload by its id", async () => {
  for (const { service, name, fields } of await methods()) {
    const rule = ACCESS[callName(`${service}/${name}`)];
    if (rule?.scope === "workload") assert(fields.has("id") || rule.recorded?.isSession, name);
    if (rule?.scope === "spawn") assert(fields.has("name") && fields.has("requestId"), name);
  }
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
  ].filter(([call]) => !call.startsWith("/"));
  for (const [call, { fields, isSession }] of recorded) {
    const known = all.get(call);
    assert(known, call);
    for (const field of fields) assert(known.has(field) || isSession, `${call}: ${field}`);
  }
});
