import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import { randomBytes } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import { encodePing } from "../../gossip/codec/messages.ts";
import { encodePushPull } from "../../gossip/codec/push_pull.ts";
import { encodeQuery, encodeUserEvent } from "../../gossip/codec/serf_messages.ts";
import { createSerf } from "../../gossip/mod.ts";
import { ClusterEvent, VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { encodeFragments } from "../../agent/cluster/core/broadcast/upstream_states.ts";
import { encodeClusterMessage } from "../../agent/rpc/cluster_messages.ts";
import { exportedBinding, peerCertificate } from "../../agent/cluster/peer/handshake/transcript.ts";
import { dialPeer, PROTOCOL } from "../../agent/cluster/peer/handshake/dial.ts";
import { proveAsClient } from "../../agent/cluster/peer/handshake/exchange.ts";
import { ClientProof } from "../../agent/cluster/peer/handshake/membership_proof.ts";
import {
  bodyLength,
  HandshakeError,
  HEADER_BYTES,
  NONCE_BYTES,
} from "../../agent/cluster/peer/handshake/messages.ts";
import { PeerKeys } from "../../agent/cluster/peer/handshake/peer_keys.ts";
import { openTls } from "../../agent/cluster/peer/testing.ts";
import { memoryHandshakeIdentity, memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { startNodes, type TestNode } from "./nodes.ts";
import { until } from "../support/until.ts";

const KEY = new Uint8Array(32).fill(1);
const OTHER_KEY = new Uint8Array(32).fill(2);
const TOKEN = "the-token-of-this-test";
const API = "cluster.services.api.ClusterService";
/** Number of random messages per kind. */
const GARBAGE = 200;

Deno.test("clients without the key cannot read, change or crash anything", async (t) => {
  await using cluster = await startNodes(["first-node", "second-node"], () => ({
    parts: { keys: { ring: { keys: [KEY], isNew: false } }, token: TOKEN },
  }));
  const [n1, n2] = cluster.nodes;
  const { port } = n1.running.cluster.membership.self.address;
  const fingerprint = n1.running.cluster.membership.self.tags.fp;
  const { id } = await authorized(n1, "Spawn", { imageRef: "web:1" });
  await until("n2 lists it", () => ids(n2).includes(id));
  const request = create(VmSpawnRequestSchema, { imageRef: "stolen:1", cores: 1, memory: 64 });
  const spawn = encodeClusterMessage(ClusterEvent.SPAWN, VmSpawnRequestSchema, request);

  for (const [what, keys] of [["without a key", []], ["with another key", [OTHER_KEY]]] as const) {
    await t.step(`a stranger ${what} cannot join and learns of no member`, async () => {
      await using stranger = await createSerf({
        name: "stranger",
        bind: { host: "127.0.0.1", port: 0 },
        keys,
        profile: "local",
      });
      await assert.rejects(stranger.join([`127.0.0.1:${port}`]));
      assert.deepEqual(stranger.members().map(({ name }) => name), ["stranger"]);
    });
  }

  await t.step("unencrypted packets are ignored", async () => {
    const socket = Deno.listenDatagram({ transport: "udp", hostname: "127.0.0.1", port: 0 });
    let answers = 0;
    const reading = (async () => {
      for await (const _packet of socket) answers++;
    })();
    const own = socket.addr as Deno.NetAddr;
    const query = encodeQuery({
      ltime: 5,
      id: 7,
      addr: Uint8Array.of(127, 0, 0, 1),
      port: own.port,
      sourceNode: "stranger",
      filters: [],
      flags: 0,
      relayFactor: 0,
      timeoutNs: 90e9,
      name: "hypercore_query",
      payload: spawn,
    });
    const [fragment] = encodeFragments({ name: "second-node", uuid: crypto.randomUUID(), workloads: [] });
    const event = encodeUserEvent({
      ltime: 5,
      name: "hypercore_state_broadcast",
      payload: fragment,
      coalesce: false,
    });
    const packets = [
      encodePing({ seqNo: 1, node: "first-node" }),
      Uint8Array.of(8, ...query),
      Uint8Array.of(8, ...event),
    ];
    for (const packet of packets) {
      await socket.send(packet, { transport: "udp", hostname: "127.0.0.1", port });
    }
    for (let n = 0; n < GARBAGE; n++) {
      await socket.send(new Uint8Array(randomBytes(1 + n * 7)), {
        transport: "udp",
        hostname: "127.0.0.1",
        port,
      });
    }
    // A client with the key still gets a response on the same socket.
    await until("n1 has read what came", async () => {
      const answer = await n2.running.cluster.membership.serf.reachability({ timeoutMs: 1_000 });
      return answer.acks.includes("first-node");
    });
    assert.equal(answers, 0);
    socket.close();
    await reading;
  });

  await t.step("unencrypted streams get no state", async () => {
    const streams = [
      encodePushPull({ join: true, nodes: [], userState: new Uint8Array() }),
      ...Array.from({ length: GARBAGE / 4 }, (_, n) => Uint8Array.of(n % 22, ...randomBytes(100))),
    ];
    for (const bytes of streams) {
      const answer = await exchange(port, bytes);
      // No response, or an encrypted error.
      assert(answer === "" || answer.startsWith("\n"), answer);
      assert(!answer.includes("second-node"), answer);
      assert(!answer.includes(id), answer);
    }
  });

  await t.step("calls without a proof of membership are rejected", async () => {
    const peer = { nodeId: n1.running.cluster.membership.self.id, host: "127.0.0.1", port, fingerprint };
    for (const [keys, refusal] of [[[], "key-needed"], [[OTHER_KEY], "proof"]] as const) {
      await assert.rejects(
        dialPeer(peer, {
          nodeId: "stranger",
          keys: new PeerKeys(() => keys).current(),
          identity: memoryHandshakeIdentity(),
          protocol: PROTOCOL.calls,
        }),
        (error) => error instanceof HandshakeError && error.refusal === refusal,
      );
    }
    // HTTP/2 without the proof of membership.
    const socket = await openTls(port);
    socket.write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    const answer: Uint8Array[] = [];
    socket.on("data", (bytes) => answer.push(bytes as Uint8Array));
    await once(socket, "close");
    assert.deepEqual(answer.map((bytes) => bytes[0]), [5]);
  });

  await t.step("a replayed proof of membership is rejected", async () => {
    const first = await openTls(port);
    const identity = memoryIdentity();
    const member = new ClientProof({
      nodeId: identity.nodeId,
      keys: new PeerKeys(() => [KEY]).current(),
      identity: memoryHandshakeIdentity(identity),
      nonce: new Uint8Array(NONCE_BYTES),
      binding: exportedBinding(first, { role: "client", serverCertificate: peerCertificate(first)! }),
    }, n1.running.cluster.membership.self.id);
    const hello = member.start().send!;
    first.write(hello);
    const proof = member.receive(await readMessage(first)).send!;
    first.write(proof);
    assert.equal((await readMessage(first))[0], 7); // accepted: a valid proof
    first.destroy();
    const second = await openTls(port);
    second.write(hello);
    await readMessage(second);
    second.write(proof);
    assert.equal((await readMessage(second))[0], 5); // refused
    second.destroy();
  });

  await t.step("a member with the key cannot call in the name of another one", async () => {
    const { id: nodeId } = n1.running.cluster.membership.self;
    const own = memoryIdentity();
    const call = (claimed: string) =>
      openTls(port).then((socket) =>
        proveAsClient(socket, {
          nodeId: claimed,
          keys: new PeerKeys(() => [KEY]).current(),
          identity: memoryHandshakeIdentity(own),
          peer: { nodeId, fingerprint },
        }).finally(() => socket.destroy())
      );
    await call(own.nodeId);
    const victim = n2.running.cluster.membership.self.id;
    await assert.rejects(call(victim), new HandshakeError("identity", "peer"));
  });

  await t.step("the API needs its token and listens on loopback only", async () => {
    for (const method of ["Spawn", "Stop", "List", "Logs"]) {
      const headers = { "content-type": "application/json" };
      const url = `http://127.0.0.1:${n1.running.apiAddress.port}/${API}/${method}`;
      const response = await fetch(url, { method: "POST", headers, body: JSON.stringify({ id }) });
      assert.equal(response.status, 401);
      assert(!(await response.text()).includes("web:1"));
    }
    assert.equal(n1.running.apiAddress.host, "127.0.0.1");
  });

  await t.step("the cluster is unchanged and works", async () => {
    for (const node of [n1, n2]) {
      const members = [...node.running.cluster.membership.members().values()];
      assert.deepEqual(members.map(({ name, status }) => `${name} ${status}`).sort(), [
        "first-node alive",
        "second-node alive",
      ]);
      assert.deepEqual(ids(node), [id]);
    }
    assert.deepEqual((await n2.engine.list()).length + (await n1.engine.list()).length, 1);
    await authorized(n2, "Stop", { id });
    await until("n1 lists it no more", () => ids(n1).length === 0);
  });
});

function ids(node: TestNode): string[] {
  return node.running.calls.list().states.flatMap(({ workloads }) => workloads.map(({ id }) => id));
}

async function authorized(node: TestNode, method: string, body: unknown): Promise<{ id: string }> {
  const response = await fetch(`http://127.0.0.1:${node.running.apiAddress.port}/${API}/${method}`, {
    method: "POST",
    headers: { "content-type": "application/json", authorization: `Bearer ${TOKEN}` },
    body: JSON.stringify(body),
  });
  const answer = await response.json();
  assert.equal(response.status, 200, JSON.stringify(answer));
  return answer;
}

/** Sends data, half-closes, and reads to the end. */
async function exchange(port: number, bytes: Uint8Array): Promise<string> {
  const socket = net.connect(port, "127.0.0.1");
  let text = "";
  socket.on("error", () => {});
  socket.on("data", (chunk) => text += String(chunk));
  socket.end(bytes);
  await new Promise((resolve) => socket.once("close", resolve));
  return text;
}

async function readMessage(socket: tls.TLSSocket): Promise<Uint8Array> {
  const read = async (bytes: number): Promise<Uint8Array> => {
    for (;;) {
      const chunk = socket.read(bytes) as Uint8Array | null;
      if (chunk !== null) return new Uint8Array(chunk);
      await once(socket, "readable");
    }
  };
  const header = await read(HEADER_BYTES);
  const length = bodyLength(header)!;
  return Uint8Array.of(...header, ...length === 0 ? [] : await read(length));
}
