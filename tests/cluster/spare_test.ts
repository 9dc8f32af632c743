import assert from "node:assert/strict";
import { amend } from "../../agent/storage/mirrors/core/steps.ts";
import { SMALL_DATA } from "../../agent/storage/mirrors/settings.ts";
import { minCopiesOf } from "../../agent/storage/volumes/core/mirroring.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import { NO_IMAGES, untilRecordsAgree } from "./nodes.ts";

const CHOICES = /spare needs a third node.*no room.*add a node that stores data, or set min_copies: 1/;

Deno.test("copies: 2 alone confirms each write on two nodes, and keeps a spare", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  shop.minCopies = 0;
  const declaredVolumes = (ref: string) => Promise.resolve(ref === "cache:1" ? ["/cache"] : []);
  const images = { ...NO_IMAGES, declaredVolumes };
  const { holder, mirror, voter } = await shop.start(undefined, () => ({ images }));
  holder.engine.declared.set("cache:1", ["/cache"]);
  const { volumeRecords, registers, cluster: { core } } = holder.running;
  const cli = async (line: string, expected = 0) => {
    const env = { HYPERCORE_API: `127.0.0.1:${holder.running.apiAddress.port}` };
    const { code, out, err } = await runCli(line.split(" "), { env });
    assert.equal(code, expected, out + err);
    await untilRecordsAgree(shop.nodes);
    return (out + err).replace(/\s+/g, " ");
  };
  /** Deploys a database on the holder, with a volume for each entry of `settings`. */
  const up = (
    name: string,
    settings: Record<string, object>,
    { flags = "", code = 0, isShared = false, image = "db:1" } = {},
  ) => {
    const file = `${holder.dataDir}/${name}.yaml`;
    const db = {
      image,
      volumes: Object.keys(settings).map((volume) => `${volume}:/${volume}`),
      healthcheck: { test: ["CMD", "true"], start_interval: "100ms" },
      deploy: { placement: { constraints: [`node.hostname == ${holder.name}`] } },
    };
    const volumes = Object.entries(settings).map(([volume, each]) => [volume, { "x-hypercore": each }]);
    Deno.writeTextFileSync(
      file,
      JSON.stringify({
        name,
        services: { db, ...isShared && { worker: db } },
        volumes: Object.fromEntries(volumes),
      }),
    );
    return cli(`up --yes -f ${file} ${flags}`.trim(), code);
  };
  const register = (name: string) => volumeRecords.registers(name).find(({ holder }) => holder !== "");
  /** Returns the number of copies that a volume should have, and the minimum in force. */
  const numbers = (name: string) => [register(name)?.mirroring?.wanted, minCopiesOf(register(name))];
  const ids = (name: string) => core.replicas(name).map(({ workload }) => workload.id);

  /** Runs a command, and returns a volume's numbers at the creation of each container. */
  const atCreation = async (name: string, command: () => Promise<unknown>) => {
    const { engine } = holder, { create } = engine, seen: unknown[] = [];
    engine.create = (...args) => {
      seen.push(numbers(name));
      return create.apply(engine, args);
    };
    await command().finally(() => engine.create = create);
    return seen;
  };

  await step("the minimum is in force before a container is created", async () => {
    const spawn = `spawn db:1 --name notes --node ${holder.name} --volume notes:/data:copies=2`;
    const seen = await atCreation("notes", () => cli(spawn));
    assert.deepEqual([seen, numbers(VOLUME)], [[[3, 2]], [3, 2]]);
    assert.match(
      await cli("volume list"),
      /\(2 copies and a spare[^)]*writes need 2\): n. in sync, n. in sync, n. in sync/,
    );
  });

  await step("an explicit minimum has no spare, and --copies alone brings it back", async () => {
    await cli("volume set notes --min-copies 1");
    assert.deepEqual(numbers("notes"), [2, 1]);
    await cli("volume set notes --copies 2");
    assert.deepEqual(numbers("notes"), [3, 2]);
  });

  await step("a spare that is wanted again stays, although its removal has begun", async () => {
    const copyIds = () => register("notes")!.mirroring!.copies.map(({ id }) => id);
    const before = copyIds(), { change } = registers;
    let removal: ReturnType<typeof change> | undefined;
    using stack = new DisposableStack();
    stack.defer(() => registers.change = change);
    registers.change = (known, update) => {
      const commit = () => change.call(registers, known, update);
      if (known.name !== "notes" || update(known)?.mirroring?.copies.length !== 2) return commit();
      return removal = until("the spare is wanted again", () => numbers("notes")[0] === 3).then(commit);
    };
    await cli("volume set notes --min-copies 1");
    await until("the removal has begun", () => removal !== undefined);
    await cli("volume set notes --copies 2");
    await removal;
    assert.deepEqual([numbers("notes"), copyIds()], [[3, 2], before]);
  });

  await step("a large volume gets the minimum while its old replica serves", async () => {
    await up("wiki", { pg: {} });
    const data = `${holder.dataDir}/volumes/wiki_pg/data`, before = ids("wiki"), seen: string[][] = [];
    Deno.mkdirSync(data, { recursive: true });
    for (let name = 0; name <= SMALL_DATA.inodes; name++) Deno.writeTextFileSync(`${data}/${name}`, "");
    const stop = volumeRecords.listen((value) =>
      value.name === "wiki_pg" && minCopiesOf(value) === 2 && seen.push(ids("wiki"))
    );
    const plan = await up("wiki", { pg: {} }, { flags: "--copies 2" }).finally(stop);
    assert.deepEqual([seen[0], numbers("wiki_pg")], [before, [3, 2]]);
    assert.match(plan, /volume wiki_pg will be stored on n1, n2, n3 \(2 copies and a spare\); each write/);
    await cli("down --volumes wiki");
  });

  await step("so does a small volume that two services share", async () => {
    await up("mail", { queue: {} }, { isShared: true });
    Deno.mkdirSync(`${holder.dataDir}/volumes/mail_queue/data`, { recursive: true });
    const mirror = () => up("mail", { queue: { copies: 2 } }, { isShared: true });
    assert.deepEqual(await atCreation("mail_queue", mirror), [[3, 2], [3, 2]]);
    await cli("down --volumes mail");
  });

  shop.blocksOf(voter).lacking = "no room";

  await step("without a third node for data, a new volume is rejected, and nothing changes", async () => {
    assert.match(await up("blog", { pg: { copies: 2 } }, { code: 1 }), CHOICES);
    assert.match(await cli("spawn db:1 --volume blog:/data:copies=2", 1), CHOICES);
    assert.match(await cli("volume default --copies 2", 1), CHOICES);
    assert.doesNotMatch(await cli("apps") + await cli("volume list"), /blog/);
  });

  await step("so is a volume that only the image declares, whether it is new or in use", async () => {
    const mirrored = { image: "cache:1", flags: "--copies 2", code: 1 };
    assert.match(await up("feed", {}, mirrored), CHOICES);
    assert.doesNotMatch(await cli("apps"), /feed/);
    await up("feed", {}, { image: "cache:1" });
    const before = ids("feed");
    assert.match(await up("feed", {}, { ...mirrored, flags: "--copies 2 --dry-run" }), CHOICES);
    assert.match(await up("feed", {}, mirrored), CHOICES);
    assert.deepEqual(ids("feed"), before);
    await up("feed", {}, { image: "cache:1", flags: "--copies 2 --min-copies 1" });
    assert.deepEqual(numbers("feed.db..cache--1"), [2, 1]);
    await cli("down --volumes feed");
  });

  await step("--min-copies 1 chooses the risk, and stays with the application", async () => {
    const plan = await up("blog", { pg: {} }, { flags: "--copies 2 --min-copies 1" });
    assert.match(plan, /\(2 copies\); without its mirrors, one node confirms writes alone/);
    const before = ids("blog");
    await up("blog", { pg: {} });
    assert.deepEqual([ids("blog"), numbers("blog_pg")], [before, [2, 1]]);
    await cli("down blog");
    await up("blog", { pg: {} });
    assert.match(await cli("apps blog"), /deployed with --min-copies 1/);
    const tooMany = await up("blog", { pg: {} }, { flags: "--min-copies 3", code: 1 });
    assert.match(tooMany, /must not exceed the number of copies, 2/);
  });

  await step("withdrawing min_copies: 1 makes the minimum a default again", async () => {
    await up("blog", { pg: {} }, { flags: "--copies 2" });
    const volumes: { name: string; hasDefaultMinimum?: boolean }[] = JSON.parse(
      await cli("volume list --json"),
    );
    assert.ok(volumes.find(({ name }) => name === "blog_pg")!.hasDefaultMinimum);
  });

  await step("a volume from before the default deploys unchanged, and its group can grow", async () => {
    const known = register("blog_pg")!, before = ids("blog");
    await registers.change(known, amend(known, { defaultsFor: undefined, minCopies: 0, requestedMin: 0 }));
    await up("blog", { pg: {} });
    assert.deepEqual(ids("blog"), before);
    await up("blog", { pg: {}, files: {} });
    assert.deepEqual([numbers("blog_pg"), numbers("blog_files")], [[2, 1], [2, 1]]);
    await cli("down --volumes blog");
  });

  await step("volume default takes a minimum too", async () => {
    assert.match(await cli("volume default --copies 2 --min-copies 1"), /volumes: 2, writes need 1/);
    await cli(`spawn db:1 --node ${holder.name} --volume cache:/data`);
    assert.deepEqual([numbers("cache"), register("cache")!.mirroring!.minCopies], [[2, 1], 1]);
  });

  await step("writes continue without one mirror, but never on one node", async () => {
    shop.blocksOf(mirror).isCutOff = true;
    await shop.commit(holder, "on two nodes");
    assert.deepEqual(shop.inSync(holder).sort(), [holder.name, voter.name].sort());
    shop.fail(voter);
    await assert.rejects(shop.commit(holder, "on one node"), /unmounted/);
    await until("the database is stopped", () => core.replicas("shop")[0].workload.status !== "running");
  });
});
