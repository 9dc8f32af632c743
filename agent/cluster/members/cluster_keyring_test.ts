import assert from "node:assert/strict";
import { derivedKeys } from "../records/sealing.ts";
import { MemoryRecordDisk, memoryStore } from "../records/testing.ts";
import { ClusterKeyring } from "./cluster_keyring.ts";
import { ClusterSecrets, newSecret } from "./cluster_secrets.ts";

Deno.test("an interrupted change of the keys leaves all secret records readable", async () => {
  const dataDir = await Deno.makeTempDir({ prefix: "hc-keyring-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(dataDir, { recursive: true }) };
  const secrets = await ClusterSecrets.open(dataDir);
  await secrets.replace({ version: 1n, secrets: [newSecret()] });
  const disk = new MemoryRecordDisk();
  const records = await memoryStore({ disk, keys: derivedKeys(() => secrets.all) });
  await records.put("secret/x", Uint8Array.of(1), { isSecret: true });
  const gossip = { keys: () => [], replace() {} };
  const keyring = new ClusterKeyring({ secrets, gossip, changed: () => records.reseal() });
  const next = { version: 4n, secrets: [newSecret()] };
  disk.error = new Error("disk full");
  await assert.rejects(keyring.install(next), /disk full/);
  disk.error = undefined;
  assert.equal(await keyring.install(next), true);
  assert.deepEqual(secrets.all, next.secrets);
  assert.deepEqual(records.open(records.get("secret/x")!), Uint8Array.of(1));
});

Deno.test("a node that could not store its gossip key takes it at the next attempt", async () => {
  const dataDir = await Deno.makeTempDir({ prefix: "hc-keyring-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(dataDir, { recursive: true }) };
  const secrets = await ClusterSecrets.open(dataDir);
  await secrets.replace({ version: 1n, secrets: [newSecret()] });
  let error: Error | undefined = new Error("disk full");
  let ring: readonly Uint8Array[] = [newSecret()];
  const gossip = {
    keys: () => ring,
    replace(keys: readonly Uint8Array[]) {
      if (error !== undefined) throw error;
      ring = keys;
    },
  };
  const keyring = new ClusterKeyring({ secrets, gossip, changed: () => Promise.resolve() });
  const next = { version: 4n, secrets: [newSecret()], gossipKeys: [newSecret()] };
  await assert.rejects(keyring.install(next), /disk full/);
  error = undefined;
  assert.equal(await keyring.install(next), true);
  assert.deepEqual(ring, next.gossipKeys);
});
