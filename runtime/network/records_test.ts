import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import { withInterfaces } from "./cni.ts";
import { NetworkRecords, readLeases, removeEmptyLeases, removeLease } from "./records.ts";

Deno.test("id ranges are read again after a failure", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const records = new NetworkRecords(`${dir}/containers`);
    await Deno.writeTextFile(records.dir, "");
    await assert.rejects(records.idRanges(), Deno.errors.NotADirectory);
    await Deno.remove(records.dir);
    const ranges = await records.idRanges();
    assert.equal(await records.knownRanges, ranges);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("the record of an address is found without the others, until it changes hands", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const records = new NetworkRecords(dir), holder = async () => (await records.withAddress("10.0.0.2"))?.id;
  const ips = [{ address: "10.0.0.2/24", gateway: "10.0.0.1" }];
  const result = withInterfaces({ cniVersion: "1.0.0", ips }, "");
  await records.write({ id: "first", tap: false, complete: true, result });
  assert.equal(await holder(), "first");
  await records.rename("first", "second");
  assert.equal(await holder(), "second");
  await Deno.mkdir(`${dir}/unreadable.json`);
  assert.equal(await holder(), "second");
});

Deno.test("empty leases are removed although host-local holds its lock at that moment", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  for (const address of ["10.0.0.2", "10.0.0.3"]) await Deno.writeTextFile(`${dir}/${address}`, "");
  using lock = await Deno.open(`${dir}/lock`, { write: true, create: true });
  await lock.lock(true);
  let hasEnded = false;
  const removed = removeEmptyLeases(dir, new NetworkRecords(dir)).finally(() => hasEnded = true);
  const waiter = new RegExp(`-> FLOCK .*:${lock.statSync().ino} `);
  await until("it waits for the lock", () => hasEnded || waiter.test(Deno.readTextFileSync("/proc/locks")));
  await Deno.writeTextFile(`${dir}/10.0.0.3`, "web");
  await lock.unlock();
  await removed;
  assert.deepEqual(await readLeases(dir), [{ address: "10.0.0.3", id: "web" }]);
});

Deno.test("a lease is removed only for the container that holds it", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const lease = { id: "second", address: "10.0.0.2" };
  await Deno.writeTextFile(`${dir}/${lease.address}`, "second\r\neth0");
  assert.equal(await removeLease(dir, { ...lease, id: "first" }), false);
  assert.deepEqual(await readLeases(dir), [lease]);
  assert.equal(await removeLease(dir, lease), true);
  assert.equal(await removeLease(dir, lease), false);
  assert.deepEqual(await readLeases(dir), []);
});
