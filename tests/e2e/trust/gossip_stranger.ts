// Takes part in the gossip of a cluster with its gossip key alone, and prints as JSON what it has achieved. The argument is a `Plan` in JSON.
import { create } from "@bufbuild/protobuf";
import { IDENTITY_FILE, readIdentity } from "../../../agent/trust/beacon/identity_file.ts";
import { GOSSIP } from "../../../agent/cluster/core/tags.ts";
import { USER_EVENT_LIMIT } from "../../../agent/cluster/state/serf_member.ts";
import { ClusterSecrets } from "../../../agent/cluster/members/cluster_secrets.ts";
import { forwardingKey } from "../../../agent/cluster/routes/hop_port.ts";
import { makeNodeCertificate } from "../../../agent/proxy/hop/test_node.ts";
import { callWith, credentialsOf, hopsWith } from "../../cluster/intruder.ts";
import { decodeClusterMessage, encodeClusterMessage, unwrap } from "../../../agent/rpc/cluster_messages.ts";
import { createSerf } from "../../../gossip/mod.ts";
import {
  ClusterEvent,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
  VmStopRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import type { ListedMember } from "../support/listed.ts";

/** What the stranger knows. */
export interface Plan {
  /** Gossip key in base64. */
  key: string;
  /** Own IP address. */
  host: string;
  /** The node that it attacks, and one with `--allow-original-nodes`. */
  target: ListedMember & { dataDir: string };
  open: ListedMember;
  image: string;
  /** Id of a workload on the target. */
  workload: string;
  /** Id of a third member. */
  otherId: string;
  /** Data directory of a member, with whose keys it shows that connections are possible. */
  memberDir: string;
}

const PASSWORD = "hunter2-of-gossip";

const plan: Plan = JSON.parse(Deno.args[0]);
const key = Uint8Array.fromBase64(plan.key);
const serf = await createSerf({
  name: "stranger",
  bind: { host: plan.host, port: 0 },
  keys: [key],
  serf: { userEventSizeLimit: USER_EVENT_LIMIT },
});
let heard = "";
serf.listen((event) => {
  if (event.kind === "user") heard += new TextDecoder().decode(event.payload);
});
await serf.retryJoin([plan.target.address], { firstPauseMs: 100 });
await serf.retryJoin([plan.open.address], { firstPauseMs: 100 });

/** Sends a query of the original program to one node, and returns its answer. */
async function ask({ name }: ListedMember, payload: Uint8Array) {
  const answered = new AbortController();
  const answers: Uint8Array[] = [];
  await serf.query(GOSSIP.query, {
    payload,
    filters: [{ kind: "nodes", nodes: [name] }],
    timeoutMs: DEADLINE_MS,
    signal: answered.signal,
    onResponse(_from, answer) {
      answers.push(answer);
      queueMicrotask(() => answered.abort());
    },
  });
  const message = decodeClusterMessage(answers[0]);
  if (message instanceof Error) throw message;
  return message;
}

function spawn(node: ListedMember) {
  const request = { imageRef: plan.image, cores: 1, memory: 64, env: [`PASSWORD=${PASSWORD}`] };
  return ask(
    node,
    encodeClusterMessage(ClusterEvent.SPAWN, VmSpawnRequestSchema, create(VmSpawnRequestSchema, request)),
  );
}

async function stops(node: ListedMember, id: string): Promise<boolean> {
  const request = create(VmStopRequestSchema, { id, graceMs: 0 });
  return (await ask(node, encodeClusterMessage(ClusterEvent.STOP, VmStopRequestSchema, request))).event ===
    ClusterEvent.STOP;
}

const { id } = unwrap(await spawn(plan.open), VmSpawnResponseSchema)!;
await until("gossip shows the workload", () => heard.includes(id) && heard.includes("PASSWORD="));
const identity = (await readIdentity(`${plan.memberDir}/${IDENTITY_FILE}`))!;
const { all: [secret] } = await ClusterSecrets.open(plan.memberDir);
const member = await credentialsOf({ dataDir: plan.memberDir, identity });
const own = {
  node: crypto.randomUUID(),
  certificate: await makeNodeCertificate(),
  keys: [forwardingKey(key)],
};
const [host, port] = plan.target.address.split(":");
const target = { ...plan.target, address: { host, port: Number(port) } };
console.log(JSON.stringify({
  members: serf.members().map(({ name }) => name).filter((name) => /^n[123]$/.test(name)).sort(),
  seesValues: heard.includes(PASSWORD),
  whereAllowed: {
    stops: await stops(plan.open, id),
    calls: await callWith([secret], target, identity),
    hops: await hopsWith(member, target),
  },
  starts: (await spawn(plan.target)).event === ClusterEvent.SPAWN,
  stops: await stops(plan.target, plan.workload),
  calls: await callWith([key], target),
  hops: await hopsWith(own, target),
  memberPassesForAnother: await hopsWith({ ...member, node: plan.otherId }, target),
}));
await serf.leave();
Deno.exit(0);
