import assert from "node:assert/strict";
import { MAX_PAUSE_MS } from "../spec/limits.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { request, settle, startManager } from "./testing.ts";

Deno.test("rule 8: a workload is paused for a limited time, and then continues", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request({ health: { httpPath: "/" } }));
  const began = Promise.withResolvers<void>();
  const paused = manager.whilePaused(id, (signal) =>
    new Promise((_, reject) => {
      began.resolve();
      signal.addEventListener("abort", () => reject(signal.reason));
    }));
  const failed = assert.rejects(paused, /Cannot pause workload ".*" any longer: the limit is 30 s/);
  await began.promise;
  assert.deepEqual([...engine.paused], [id]);
  clock.advance(MAX_PAUSE_MS);
  await failed;
  await settle();
  assert.equal(engine.paused.size, 0);
  await assert.rejects(manager.whilePaused("000000000009", () => Promise.resolve()), /it has exited/);
});

Deno.test("work fails if its pause has ended without the agent", async () => {
  const { manager, engine } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  await assert.rejects(manager.whilePaused(id, () => engine.resume(id)), /Cannot keep workload ".*" paused/);
});

Deno.test("a workload that a killed agent has left paused continues when the next one starts", async () => {
  const { manager, engine, clock } = await startManager();
  const { id } = await manager.spawn(request());
  await manager[Symbol.asyncDispose]();
  await engine.pause(id);
  const next = await startManager({ engine, clock });
  await using _next = next.manager;
  assert.equal(engine.paused.size, 0);
  assert.equal(next.manager.get(id).phase, "running");
});

Deno.test("a workload is not paused while another one that shares its volume is being created", async () => {
  const ids = ["aaaaaaaaaaaa", "bbbbbbbbbbbb"];
  const { manager, engine, clock } = await startManager({ ids: [...ids] });
  await using _manager = manager;
  const spawn = (service: string) =>
    manager.spawn(request({
      imageRef: `${service}:1`,
      ports: {},
      replica: { application: "shop", service, slot: 1, slotId: `shop.${service}/1`, sharers: ["web"] },
      mounts: [{ type: "volume", source: "files", target: "/files" }],
    }));
  await spawn("web");
  const pulling = Promise.withResolvers<void>(), pulled = Promise.withResolvers<void>();
  engine.onStep = () => {
    engine.onStep = undefined;
    pulling.resolve();
    return pulled.promise;
  };
  const worker = spawn("worker");
  await pulling.promise;
  const refused = assert.rejects(
    manager.whilePaused(ids[0], () => Promise.resolve()),
    cannot(`pause workload "${ids[0]}"`, "timeout", "another workload that shares its volumes is busy"),
  );
  await settle();
  assert.deepEqual([...engine.paused], []);
  clock.advance(MAX_PAUSE_MS);
  await refused;
  pulled.resolve();
  await worker;
  await manager.whilePaused(ids[0], async (_signal, resume) => {
    assert.equal(engine.paused.size, 2);
    await resume([ids[1]]);
    assert.deepEqual([...engine.paused], [ids[0]]);
  });
  assert.equal(engine.paused.size, 0);
});
