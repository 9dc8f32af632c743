import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { Receiver } from "../../agent/operations/alerts/testing.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { until } from "../support/until.ts";
import { write } from "../support/write_file.ts";
import { MirroredShop } from "./mirrored_shop.ts";

/** What alone differs between the lines that one cause makes about the volumes and services of this test. */
const NAMES = /blog\/db\d\.1|blog\.db\d[\w.]+--1|blog\.uploads__\d|blog_rows\d|shop_pg|\bdb\d\b/g;

/** Asserts that a screen says nothing three times. The rows of tables are data. */
function assertSaidOnce(screen: string): void {
  const lines = screen.replace(/^(NAME|SERVICE) .*\n(.*\S {2}.*\n)*/gm, "").trim().split(/\n+/);
  const repeated = Map.groupBy(lines, (line) => line.replace(NAMES, "").replace(/\s+/g, " ")).values()
    .filter(({ length }) => length > 2);
  assert.deepEqual([...repeated], [], screen);
}

Deno.test("a dead node with thirteen mirrored volumes is one message on each screen", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const receiver = stack.use(new Receiver()), shop = stack.use(new MirroredShop());
  const { holder, voter } = await shop.start(), dead = holder.name;
  const env = { HOME: dir, HYPERCORE_API: `127.0.0.1:${voter.running.apiAddress.port}` };
  const world = { cwd: `${dir}/blog`, env };
  const cli = async (line: string, expected = 0) => {
    const { code, out, err } = await runCli(line.split(" "), world);
    assert.equal(code, expected, out + err);
    return out + err;
  };
  const assertScreens = async (...lines: string[]) => {
    for (const line of lines) assertSaidOnce(await cli(line, line === "check" ? 2 : 0));
  };

  await step("a repeated up only counts the warning of the first", async () => {
    // So each volume has a copy on the node that will die, and gets no new one.
    shop.blocksOf(voter).lacking = "no room";
    for (const { engine } of shop.nodes) engine.declared.set("pg:1", ["/var/lib/pg"]);
    const numbers = [1, 2, 3, 4], healthcheck = { test: ["CMD", "true"], start_interval: "100ms" };
    for (const n of numbers) write(`${world.cwd}/uploads.${n}/photo`, "photo");
    const services = numbers.map((n) => [
      `db${n}`,
      { image: "pg:1", healthcheck, volumes: [`rows${n}:/data`, `./uploads.${n}:/uploads`] },
    ]);
    const volumes = Object.fromEntries(numbers.map((n) => [`rows${n}`, {}]));
    write(`${world.cwd}/compose.yaml`, JSON.stringify({ services: Object.fromEntries(services), volumes }));
    const first = await cli("up --copies 2 --min-copies 1 --yes");
    assert.match(first, /^warning: if .* dies/m);
    assert.match(await cli("up"), /keep\n--verbose also shows 1 warning that you have seen before\n$/);
    await assertScreens("apps", "volume list");
  });

  await step("check names the node once, with its effects, and --json has each finding", async () => {
    const stdin = new Blob([`${receiver.url}\n`]).stream();
    assert.equal((await runCli(["webhook", "set", "--after", "1s"], { env, stdin })).code, 0);
    shop.fail(holder);
    const [text, json] = await Promise.all([cli("check", 2), cli("check --json", 2)]);
    assertSaidOnce(text);
    assert.equal(text.match(/^Critical: /gm)!.length, 1, text);
    assert.match(text, new RegExp(`^CRITICAL: Node ${dead} is down\\b`));
    assert.match(
      text,
      new RegExp(`^  Each of the volumes .* and 10 more has 1 of 2 copies in sync, ${dead} is`, "m"),
    );
    const findings: { topic: string; cause?: string }[] = JSON.parse(json).findings;
    assert.deepEqual(
      findings.filter(({ topic }) => topic === "copies").map(({ cause }) => cause),
      Array(13).fill(`unreachable ${dead}`),
    );
    await assertScreens("apps", "apps blog", "volume list");
  });

  await step("after the failover, check is still critical, and the webhook has one line", async () => {
    const { core } = voter.running.cluster;
    await until(
      "all services run again",
      () =>
        core.list().filter(({ isLive, workload }) => isLive && workload.health === "healthy").length === 5,
    );
    const text = await cli("check", 2);
    assert.match(
      text,
      /^CRITICAL: Node n\d is down.* All 5 services are running\.\nNo synced write was lost/,
    );
    assert.equal(text.match(/^Critical: /gm)!.length, 1, text);
    await assertScreens("check", "apps", "apps blog", "volume list");
    const sent = await until(
      "the volumes are reported",
      () => receiver.messages.find(({ node, text }) => node !== dead && text.includes("each of the volumes")),
    );
    assertSaidOnce(sent.text);
    assert.match(sent.text, /^(CRITICAL:| {2}-) each of the volumes .* and 10 more has 1 of 2 /m);
  });

  await step("a volume has one name in advice, tables, JSON and events, and on the disk", async () => {
    const name = "blog.db1..var.lib.pg--1";
    const down = await cli("down");
    assert(down.includes(`hypercore volume remove ${name}\n`), down);
    await assertScreens("check", "volume list");
    assert((await cli("volume list")).includes(`\n${name} `));
    assert((await cli("volume list --json")).includes(`"${name}"`));
    assert(shop.nodes.some(({ dataDir }) => existsSync(`${dataDir}/volumes/${name}`)));
    assert.equal(await cli(`volume remove ${name}`), `${name}\nDeleted the volume "${name}".\n`);
    assert((await cli("events --since 1h --until 0s")).includes(name));
  });
});
