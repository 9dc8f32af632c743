import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import { runRequest } from "../scheduling/cron/scheduler.ts";
import { request, startManager, UNCHECKED_VOLUMES } from "./testing.ts";

Deno.test("an additional replica neither starts nor restarts on a database in a mounted volume", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  let isMounted = false;
  const volumes: typeof UNCHECKED_VOLUMES = Object.assign(Object.create(UNCHECKED_VOLUMES), {
    dataPath: () => isMounted ? dir : `${dir}/unmounted`,
    acquire(...call: Parameters<typeof UNCHECKED_VOLUMES.acquire>) {
      isMounted = true;
      return UNCHECKED_VOLUMES.acquire(...call);
    },
  });
  const { manager, engine, clock } = await startManager({ volumes });
  stack.use(manager);
  const spawn = (slot: number) =>
    manager.spawn(request({
      ports: {},
      restart: "always",
      mounts: [{ type: "volume", source: "tables", target: "/srv" }],
      replica: {
        application: "shop",
        service: "db",
        slot,
        slotId: `shop.db/${slot}`,
        sharedTargets: slot > 1 ? ["/srv"] : [],
      },
    }));
  const reason = /several replicas of "db" would write to the same MongoDB data in "\/srv"/;

  const early = await spawn(2);
  await Deno.writeTextFile(`${dir}/WiredTiger`, "");
  isMounted = false;
  await assert.rejects(spawn(3), { code: "invalid", message: reason });
  const first = await spawn(1);
  for (const { id } of [first, early]) engine.exit(id, 1);
  await until("only the first replica has restarted", () => {
    clock.advance(0);
    return first.record.restarts === 1 && reason.test(early.reason);
  });
  assert.equal((await engine.get(early.id)).status, "stopped");
});

Deno.test("a database is found in the directory that PGDATA names, whatever its image is called", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const volumes: typeof UNCHECKED_VOLUMES = Object.assign(Object.create(UNCHECKED_VOLUMES), {
    dataPath: () => dir,
  });
  const { manager } = await startManager({ volumes });
  stack.use(manager);
  const mounts = [{ type: "volume" as const, source: "tables", target: "/srv" }];
  const { id } = await manager.spawn(request({ ports: {}, env: ["PGDATA=/srv/18/main"], mounts }));
  assert.deepEqual(await manager.findDatabaseServers([id]), []);
  await Deno.mkdir(`${dir}/18/main`, { recursive: true });
  await Deno.writeTextFile(`${dir}/18/main/PG_VERSION`, "");
  assert.deepEqual(await manager.findDatabaseServers([id]), [id]);
});

Deno.test("a scheduled job shares the volumes that it borrows, but writes to no database", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const volumes: typeof UNCHECKED_VOLUMES = Object.assign(Object.create(UNCHECKED_VOLUMES), {
    dataPath: () => dir,
  });
  const { manager } = await startManager({ volumes });
  stack.use(manager);
  const mount = { type: "volume" as const, source: "tables", target: "/srv" };
  const run = (readOnly: boolean, sharedWrites: string[] = []) => {
    const template = request({ ports: {}, restart: "no", mounts: [{ ...mount, readOnly }] });
    return manager.spawn(runRequest({ id: "0123456789ab", request: template, sharedWrites }, 0));
  };

  await run(true);
  await manager.spawn(request({ ports: {}, mounts: [mount] }));
  await run(true);
  await assert.rejects(run(false), { code: "already-exists", message: /the volume "tables" belongs to/ });
  await run(false, ["tables"]);
  await Deno.writeTextFile(`${dir}/PG_VERSION`, "");
  await assert.rejects(run(false, ["tables"]), {
    message: /second writer of the PostgreSQL data in "\/srv"/,
  });
  await run(true);
});
