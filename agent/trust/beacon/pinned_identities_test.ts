import assert from "node:assert/strict";
import { canonicalBytes } from "../../../runtime/lib/json.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { PinnedPeers } from "./identity_pins.ts";
import { loadPins, MAX_PINS_BYTES, PINS_FILE, savePins } from "./pinned_identities.ts";
import { memoryHandshakeIdentity, memoryIdentity } from "./testing.ts";

Deno.test("pins survive a restart, and a damaged file is renamed", async () => {
  const dir = await Deno.makeTempDir();
  const warnings: string[] = [];
  const options = { log: { ...silentLog, warn: (message: string) => void warnings.push(message) } };
  try {
    assert.equal((await loadPins(dir, options)).size, 0);
    const pins = new PinnedPeers();
    for (let i = 0; i < 3; i++) pins.accept(memoryIdentity(), i);
    await savePins(dir, pins);
    assert.deepEqual((await loadPins(dir, options)).dump(), pins.dump());
    assert.deepEqual([...Deno.readDirSync(dir)].map(({ name }) => name), [PINS_FILE]);
    assert.deepEqual(warnings, []);
    const text = await Deno.readTextFile(`${dir}/${PINS_FILE}`);
    for (const damaged of [text.slice(0, -3), "{}", " ".repeat(MAX_PINS_BYTES + 1)]) {
      await Deno.writeTextFile(`${dir}/${PINS_FILE}`, damaged);
      assert.equal((await loadPins(dir, options)).size, 0);
      assert.equal(await Deno.readTextFile(`${dir}/${PINS_FILE}.damaged`), damaged);
    }
    assert.equal(warnings.length, 3);
    await assert.rejects(savePins(`${dir}/none`, pins), /Cannot store the pinned keys/);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("the maximum number of pins fits the file", () => {
  const pins = new PinnedPeers();
  pins.accept(memoryIdentity(), Number.MAX_SAFE_INTEGER);
  assert(JSON.stringify(pins.dump()).length + 16 < 256);
});

Deno.test("a proof of identity with fields of other types is refused", () => {
  const identity = memoryIdentity();
  const [own, peer] = [memoryHandshakeIdentity(), memoryHandshakeIdentity(identity)];
  const bytes = new Uint8Array(8);
  assert(own.verify(identity.nodeId, { bytes, proof: peer.prove(bytes) }));
  // Cannot be converted to a string.
  const field = { toString: 1, valueOf: 1 };
  const proof = canonicalBytes({ public_key: field, rotations: [], signature: field });
  assert.equal(own.verify(identity.nodeId, { bytes, proof }), false);
});
