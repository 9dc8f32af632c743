import assert from "node:assert/strict";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "../support/live_agent.ts";
import { MAX_CONTENT_BYTES } from "../../../agent/apps/core/limits.ts";
import { invocation } from "../support/deno_args.ts";

/** Runs the everyday commands of Compose on a project of its own, which is deployed with copies. `image` has BusyBox. */
export async function projectSteps(
  t: Deno.TestContext,
  { agent, image }: { agent: LiveAgent; image: string },
): Promise<void> {
  const directory = `${agent.dir}/diary`;
  await Deno.mkdir(`${directory}/uploads`, { recursive: true });
  await Deno.writeTextFile(`${directory}/app.db`, "");
  const large = "x".repeat(MAX_CONTENT_BYTES);
  await Deno.mkdir(`${directory}/site`);
  await Deno.writeTextFile(`${directory}/site/first`, large, { mode: 0o600 });
  const db = {
    image,
    command: ["sh", "-c", "trap 'echo reloaded' HUP; httpd -p 80 -h /data; while :; do sleep 0.2; done"],
    volumes: ["data:/data", "./note:/note:ro", "./app.db:/app.db", "./uploads:/uploads", "./site:/site:ro"],
    stop_grace_period: "0s",
    restart: "always",
  };
  const tool = {
    image,
    profiles: ["tools"],
    network_mode: "service:db",
    environment: { A: "a", B: "b" },
    volumes: ["data:/data", "./note:/note:ro"],
  };
  await Deno.writeTextFile(
    `${directory}/compose.yaml`,
    JSON.stringify({ services: { db, tool }, volumes: { data: {} } }),
  );
  const file = ["-f", `${directory}/compose.yaml`];
  const ok = (...args: string[]) => agent.ok(...file, ...args);

  await t.step("run has the present settings, the network and the volumes of a service", async () => {
    await Deno.writeTextFile(`${directory}/note`, "first");
    await ok("up", "--no-in-place");
    for (const note of ["first", "second"]) {
      await Deno.writeTextFile(`${directory}/note`, note);
      const script = "echo $A $B $(cat /note) >/data/row; wget -qO- 127.0.0.1/row; exit 3";
      const { code, out, err } = await agent.cli([...file, "run", "-e", "B=c", "tool", "sh", "-c", script]);
      assert.deepEqual([code, out], [3, `a c ${note}\n`], err);
    }
  });
  await t.step("a volume is listed with its service, also after a job has used it", async () => {
    assert.match(await agent.ok("volume", "ls"), /^diary_data +\S+ +diary\/db\.1 /m);
  });
  await t.step("a service keeps its files through stop and start, and gets signals", async () => {
    await ok("exec", "-T", "db", "cp", "/data/row", "/kept");
    await ok("kill", "-s", "HUP", "db");
    await until("it has the signal", async () => await ok("logs", "--tail", "1", "db") === "reloaded\n");
    await ok("stop");
    assert.match((await agent.cli([...file, "exec", "db", "true"])).err, /it is stopped/);
    assert.match((await agent.cli(["check", "diary"])).out, /db would lose data/);
    await ok("start");
    assert.equal(await ok("exec", "db", "cat", "/kept"), "a c second\n");
  });
  const written = ["/data/rows", "/uploads/rows", "/app.db"];
  await t.step("cp writes into each kind of mount, or is refused", async () => {
    for (const path of written) {
      const { code, err } = await agent.cli([...file, "cp", `${directory}/note`, `db:${path}`]);
      assert.equal(code, path === "/app.db" ? 1 : 0, err);
      if (code === 0) continue;
      const script = /exec -i \S+ sh -c '(.*)' </.exec(err)![1].replace("PATH", path);
      await agent.cli([...file, "exec", "-i", "db", "sh", "-c", script], { stdin: "second" });
    }
    await ok("exec", "db", "sh", "-c", `echo + | tee -a ${written.join(" ")}`);
    await Deno.chown(`${directory}/app.db`, 1000, 1000);
  });
  await t.step("the log of a service has the lines from before an update", async () => {
    await Deno.rename(`${directory}/site/first`, `${directory}/site/second`);
    await ok("up", "-d");
    assert.equal(await ok("exec", "db", "sh", "-c", "test -e /kept || echo replaced"), "replaced\n");
    await ok("kill", "-s", "HUP", "db");
    await until(
      "it has both",
      async () => await ok("logs", "--since", "12h", "db") === "reloaded\nreloaded\n",
    );
  });
  await t.step("a large read-only folder is replaced whole, and is back after a rollback", async () => {
    const site = () => ok("exec", "db", "sh", "-c", "! touch /site/new 2>/dev/null && wc -c /site/*");
    assert.equal(await site(), `${large.length} /site/second\n`);
    await ok("rollback");
    assert.equal(await site(), `${large.length} /site/first\n`);
  });
  await t.step("writes outlast updates, and reach real paths as the refusal advises", async () => {
    const { err } = await agent.cli([...file, "up", "--in-place", "--yes"]);
    await ok("down");
    for (const [, volume, tar] of err.matchAll(/"hypercore volume export (\S+) \| (tar .*?) NEW_DIR"/g)) {
      const target = volume === "diary.uploads" ? `${directory}/uploads` : directory;
      const [program, args] = invocation(["volume", "export", volume]);
      const pipeline = agent.host.spawn("sh", ["-c", `"$@" | ${tar} "$0"`, target, program, ...args], {
        env: agent.cliEnv(),
      });
      assert.equal((await pipeline.status).code, 0);
    }
    await ok(
      "up",
      "--in-place",
      ...err.match(/--mount-data \S+=switch/g)!.flatMap((flag) => flag.split(" ")),
    );
    assert.equal(await ok("exec", "db", "cat", ...written), "second+\n".repeat(3));
  });
  await t.step("down -v leaves no replica, job, volume or log, and down can be repeated", async () => {
    await ok("down", "-v", "-t", "0", "--remove-orphans");
    // Those of the project's own paths stay, as the paths would with Docker.
    for (const name of ["diary.uploads", "diary.app__db"]) {
      await agent.ok("volume", "rm", name);
    }
    assert.doesNotMatch(await agent.ok("ps") + await agent.ok("volume", "ls"), /diary/);
    await until(
      "no log is kept",
      () => !Deno.readDirSync(`${agent.dataDir}/ended-logs`).some(({ name }) => name.includes("diary+")),
    );
    await ok("down");
  });
  await t.step("a service that is renamed with its directory stops before its successor starts", async () => {
    // The service holds the lock until it is stopped, and exits if another one has it.
    const script = "mkdir /data/lock || exit 1; trap 'rmdir /data/lock; exit' TERM; sleep 1d & wait";
    const healthcheck = { test: "test -e /data/lock", start_interval: "100ms" };
    const define = (name: string) => {
      const service = { image, command: ["sh", "-c", script], healthcheck, volumes: [`./${name}:/data`] };
      return Deno.writeTextFile(
        `${directory}/compose.yaml`,
        JSON.stringify({ services: { [name]: service } }),
      );
    };
    await define("uploads");
    await ok("up", "--in-place", "--yes");
    await Deno.rename(`${directory}/uploads`, `${directory}/media`);
    await define("media");
    const { err } = await agent.cli([...file, "up", "--yes"]);
    assert.match(err, /"media" would write to the same files while "uploads" does; --remove-orphans/);
    await ok("up", "--yes", "--remove-orphans");
    assert.equal(await ok("exec", "media", "cat", "/data/rows"), "second+\n");
    await ok("down", "-t", "0");
  });
}
