import assert from "node:assert/strict";
import { sign, X509Certificate } from "node:crypto";
import { requestEnrolment } from "../../agent/cluster/members/enrol_client.ts";
import { ClusterSecrets } from "../../agent/cluster/members/cluster_secrets.ts";
import { PROXY_CERTIFICATE_FILE } from "../../agent/cluster/peer/certificate.ts";
import { dialPeer, PROTOCOL } from "../../agent/cluster/peer/handshake/dial.ts";
import { PeerKeys } from "../../agent/cluster/peer/handshake/peer_keys.ts";
import { fingerprintOf } from "../../agent/cluster/peer/handshake/transcript.ts";
import type { RecordKey } from "../../agent/cluster/records/core/kinds.ts";
import { PROXY_PREFIX } from "../../agent/cluster/records/core/record.ts";
import type { HopSettings } from "../../agent/proxy/types.ts";
import { memoryHandshakeIdentity } from "../../agent/trust/beacon/testing.ts";
import { FakeProxy } from "../../agent/workloads/testing.ts";
import { DEADLINE_MS, until } from "../support/until.ts";
import { callWith, hopsWith, locate, realProxy } from "./intruder.ts";
import { startNodes } from "./nodes.ts";

const KEY = new Uint8Array(32).fill(7);

/** A proxy in the hands of an intruder, who keeps what the agent gives it. */
class TakenProxy extends FakeProxy {
  settings!: HopSettings;

  override setHop(settings?: HopSettings): Promise<void> {
    this.settings = JSON.parse(JSON.stringify(settings));
    return Promise.resolve();
  }
}

for (const isEnrolled of [true, false]) {
  Deno.test(`a proxy's credentials only forward, ${isEnrolled ? "with" : "without"} enrolment`, async (t) => {
    await using proxy = await realProxy();
    const taken = new TakenProxy();
    await using cluster = await startNodes(["n1", "n2"], (name) => ({
      isEnrolled,
      cluster: { key: KEY },
      parts: {
        proxy: name === "n1" ? proxy : taken,
        ...!isEnrolled && { keys: { ring: { keys: [KEY], isNew: false } } },
      },
    }));
    const [n1, n2] = cluster.nodes, stolen = taken.settings, { node: nodeId, certificate } = stolen;
    const der = new Uint8Array(new X509Certificate(certificate.cert).raw);
    const keys = stolen.keys!.map((key) => Uint8Array.fromHex(key));
    const secrets = isEnrolled ? (await ClusterSecrets.open(n1.dataDir)).all : [KEY];
    const identity = memoryHandshakeIdentity({
      ...n2.identity,
      sign: (_, bytes) => new Uint8Array(sign("sha256", bytes, certificate.key)),
    });
    await until("they open the hop port", () => hopsWith(stolen, n1));

    await t.step("the certificate is not that of calls and byte streams", () => {
      assert.notEqual(fingerprintOf(der), locate(n2).fingerprint);
    });
    await t.step("they replace neither the cluster's secret nor the node's key in a call", async () => {
      const call = (keys: readonly Uint8Array[]) =>
        dialPeer(locate(n1), { nodeId, identity, keys, protocol: PROTOCOL.calls });
      const refusal = isEnrolled ? "key-needed" : "proof";
      assert.equal(await callWith(secrets, n1, n2.identity), "accepted");
      assert.equal(await callWith(keys, n1, n2.identity), refusal);
      await assert.rejects(call(keys), { refusal });
      await assert.rejects(call(new PeerKeys(() => secrets).current()), { refusal: "identity" });
    });
    if (!isEnrolled) {
      return void await t.step("a new gossip key ends them", async () => {
        await n1.call("hypercore.v1.ClusterAdminService/ManageKeys", { operation: "rotate" });
        await until("the old ones are refused", async () => !await hopsWith(stolen, n1));
        await until("the new ones work", () => hopsWith(taken.settings, n1));
      });
    }
    await t.step("they fetch no keys", async () => {
      const fetchKeys = (prover: typeof identity) =>
        requestEnrolment(locate(n1), {
          node: { id: nodeId, name: "n2", instanceId: n2.running.network.instances.id },
          identity: prover,
          recordsDigest: 0n,
          keysId: { version: 0n, digest: 0n },
          isMember: () => true,
          signal: AbortSignal.timeout(DEADLINE_MS),
        });
      await fetchKeys(memoryHandshakeIdentity(n2.identity));
      await assert.rejects(fetchKeys(identity));
    });
    await t.step("no member announces a certificate for another, which repairs its record", async () => {
      const other = n1.identity.nodeId, key = PROXY_PREFIX + other, { records } = n2.running;
      const known = await until("n2 knows n1", () => taken.settings.members[other]);
      await records.put(key as RecordKey, der);
      await until("n1 has written it again", () => {
        assert.equal(taken.settings.members[other], known);
        return records.get(key)?.version.writer === other;
      });
    });
  });
}

Deno.test("a restart without the proxy's file revokes its key, and keeps its spare port", async () => {
  await using proxy = await realProxy();
  const taken = new TakenProxy();
  let isDefaultPort = true;
  const setHop = taken.setHop.bind(taken);
  taken.setHop = (settings) => {
    if (!isDefaultPort) return setHop(settings);
    isDefaultPort = false;
    return Promise.reject(new Error("the port is taken"));
  };
  await using cluster = await startNodes(
    ["n1", "n2"],
    (name) => ({ parts: { proxy: name === "n1" ? proxy : taken } }),
  );
  const [n1, { running, dataDir, identity }] = cluster.nodes, stolen = taken.settings;
  await until("the key opens the hop port", () => hopsWith(stolen, n1));
  await running[Symbol.asyncDispose]();
  await Deno.remove(`${dataDir}/${PROXY_CERTIFICATE_FILE}`);
  isDefaultPort = true;
  await using _again = await startNodes(
    ["n2"],
    () => ({ config: { dataDir }, parts: { proxy: taken, identity } }),
  );
  await until("the new key does", () => hopsWith(taken.settings, n1));
  assert(!await hopsWith(stolen, n1));
  assert.equal(taken.settings.port, stolen.port);
});
