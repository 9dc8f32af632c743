import assert from "node:assert/strict";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "../support/live_agent.ts";

/** Runs the everyday commands of Compose on a project of its own. `image` has BusyBox. */
export async function projectSteps(
  t: Deno.TestContext,
  { agent, image }: { agent: LiveAgent; image: string },
): Promise<void> {
  const folder = `${agent.dir}/diary`;
  await Deno.mkdir(`${folder}/uploads`, { recursive: true });
  await Deno.writeTextFile(`${folder}/app.db`, "");
  const db = {
    image,
    command: ["sh", "-c", "trap 'echo reloaded' HUP; httpd -p 80 -h /data; while :; do sleep 0.2; done"],
    volumes: ["data:/data", "./note:/note:ro", "./app.db:/app.db", "./uploads:/uploads"],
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
    `${folder}/compose.yaml`,
    JSON.stringify({ services: { db, tool }, volumes: { data: {} } }),
  );
  const file = ["-f", `${folder}/compose.yaml`];
  const ok = (...args: string[]) => agent.ok(...file, ...args);

  await t.step("run has the present settings, the network and the volumes of a service", async () => {
    for (const note of ["first", "second"]) {
      await Deno.writeTextFile(`${folder}/note`, note);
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
    assert.match((await agent.cli(["check", "diary"])).out, /db loses data/);
    const started = await agent.cli([...file, "start"]);
    assert.equal(started.code, 0, started.err);
    assert.match(started.err, /your edit of file \/note is not applied/);
    assert.equal(await ok("exec", "db", "cat", "/kept"), "a c second\n");
  });
  // The cells of tests/cluster/habits that need real containers.
  const written = ["/data/rows", "/uploads/rows", "/app.db"];
  await t.step("cp writes into each kind of mount, or is refused", async () => {
    for (const path of written) {
      const { code, err } = await agent.cli([...file, "cp", `${folder}/note`, `db:${path}`]);
      assert.equal(code, path === "/app.db" ? 1 : 0, err);
      if (code === 0) continue;
      const script = /exec -i \S+ sh -c '(.*)' </.exec(err)![1].replace("PATH", path);
      await agent.cli([...file, "exec", "-i", "db", "sh", "-c", script], { stdin: "second" });
    }
    await ok("exec", "db", "sh", "-c", `echo + | tee -a ${written.join(" ")}`);
    await Deno.chown(`${folder}/app.db`, 1000, 1000);
  });
  await t.step("the log of a service has the lines from before an update", async () => {
    await ok("up", "-d");
    assert.equal(await ok("exec", "db", "sh", "-c", "test -e /kept || echo replaced"), "replaced\n");
    await ok("kill", "-s", "HUP", "db");
    await until(
      "it has both",
      async () => await ok("logs", "--since", "12h", "db") === "reloaded\nreloaded\n",
    );
  });
  await t.step("writes after cp outlast another user's update, until --overwrite", async () => {
    assert.equal(await ok("exec", "db", "cat", ...written), "second+\n".repeat(3));
    await Deno.writeTextFile(`${folder}/uploads/rows`, "edited");
    await ok("up", "--yes", "--overwrite", `${folder}/uploads`);
    assert.equal(await ok("exec", "db", "cat", "/uploads/rows", "/app.db"), "editedsecond+\n");
  });
  await t.step("down -v leaves no replica, job, volume or log, and down can be repeated", async () => {
    await ok("down", "-v", "-t", "0", "--remove-orphans");
    // Those of the project's own paths stay, as the paths would with Docker.
    for (const name of new Set((await agent.ok("volume", "ls")).match(/^diary\.db--files\S*/gm))) {
      await agent.ok("volume", "rm", name);
    }
    assert.doesNotMatch(await agent.ok("ps") + await agent.ok("volume", "ls"), /diary/);
    await until(
      "no log is kept",
      () => !Deno.readDirSync(`${agent.dataDir}/ended-logs`).some(({ name }) => name.includes("diary+")),
    );
    await ok("down");
  });
}
