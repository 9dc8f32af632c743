import assert from "node:assert/strict";
import { cpSync, readdirSync } from "node:fs";
import { runCli } from "../../cli/testing/run_cli.ts";
import { startMountingNodes } from "./habits/mounting_nodes.ts";
import { write } from "./habits/site.ts";

Deno.test("the paths of one group of services are one volume", async ({ step }) => {
  await using cluster = await startMountingNodes(["n1"]);
  const { nodes: [node], dir } = cluster, shared = `${node.dataDir}/volumes/blog.web--files/data`;
  const env = { HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}` };
  let cwd = `${dir}/blog`;
  const cli = async (line: string, { code = 0, input = "" } = {}) => {
    const result = await runCli(line.split(" "), { env, cwd, stdin: new Blob([input]).stream() });
    assert.equal(result.code, code, result.out + result.err);
    return result.out + result.err;
  };
  const define = (volumesOf: Record<string, string[]>) => {
    const base = { image: "web:1", healthcheck: { test: ["CMD", "true"], start_interval: "100ms" } };
    const services = Object.entries(volumesOf).map(([name, volumes]) => [name, { ...base, volumes }]);
    write(
      `${cwd}/compose.yaml`,
      JSON.stringify({ services: Object.fromEntries(services), volumes: { cache: {}, tasks: {} } }),
    );
  };
  const volumes = () => node.running.volumeRecords.holders().map(({ name }) => name).sort();
  const sourcesOf = (service: string) =>
    node.running.cluster.core.replicas("blog").map(({ workload }) => workload)
      .filter(({ status, sourceRequest }) =>
        status === "running" && sourceRequest!.replica!.service === service
      )
      .flatMap(({ sourceRequest }) => sourceRequest!.mounts).map(({ source, subpath }) =>
        `${source}/${subpath}`
      );
  const read = (...paths: string[]) => paths.map((path) => Deno.readTextFileSync(`${shared}/${path}`)).join();
  const refused = { code: 1 };
  const site = {
    web: ["./pages:/pages", "./state:/state", "./logs:/logs", "cache:/cache"],
    cron: ["./jobs:/jobs", "./pages/feed:/feed:ro"],
    db: ["./rows.d:/rows"],
  };

  await step("each has its own folder, and other groups and named volumes stay apart", async () => {
    for (const path of ["pages/1", "pages/feed/1", "jobs/1", "rows.d/1", "state"]) {
      write(`${cwd}/${path}`, path);
    }
    Deno.chmodSync(`${cwd}/jobs`, 0o700);
    define(site);
    await cli("up");
    assert.match(volumes().join(), /^blog\.rows__d,blog\.web--files,blog_cache$/);
    assert.deepEqual(sourcesOf("cron"), ["blog.web--files/jobs", "blog.web--files/pages/feed"]);
    assert.deepEqual(readdirSync(shared).sort(), ["jobs", "logs", "pages", "state"]);
    assert.equal(read("pages/1", "jobs/1", "state/state"), "pages/1,jobs/1,state");
    assert.equal(Deno.statSync(`${shared}/jobs`).mode! & 0o777, 0o700);
  });

  await step("another checkout finds the layout, and a later path moves nothing", async () => {
    cpSync(cwd, cwd = `${dir}/clone/blog`, { recursive: true });
    define({ cron: [...site.cron, "./mail:/mail"], web: ["./pages:/pages"], db: site.db });
    await cli("up");
    assert.deepEqual(sourcesOf("cron"), ["blog.web--files/jobs", "blog.web--files/pages/feed", "blog.mail/"]);
  });

  await step("a mount does not get its neighbor's folder unasked", async () => {
    define({ ...site, cron: ["./logs:/jobs"] });
    assert.match(await cli("up", refused), /cron:\/jobs has its data in .*from \.\/jobs.*would get \.\/logs/);
  });

  await step("a renamed path keeps its folder, and a group that would split is told once", async () => {
    Deno.renameSync(`${cwd}/jobs`, `${cwd}/tasks`);
    define({ ...site, cron: ["./tasks:/jobs"] });
    assert.match(await cli("up --mount-data cron:/jobs=keep"), /cron and web share no path/);
    write(`${cwd}/tasks/2`, "task");
    assert.doesNotMatch(await cli("up"), /share no path/);
    assert.equal(read("jobs/2"), "task");
  });

  await step("the services part as the warning advises", async () => {
    await cli("down");
    await cli("volume import blog_tasks", { input: await cli("volume export ./tasks") });
    define({ ...site, cron: ["tasks:/jobs"] });
    await cli("up --mount-data cron:/jobs=switch");
    assert.deepEqual(sourcesOf("cron"), ["blog_tasks/"]);
    assert.deepEqual(readdirSync(`${node.dataDir}/volumes/blog_tasks/data`).sort(), ["1", "2"]);
  });

  await step("commands show paths, and act on only the given one or refuse", async () => {
    assert.match(await cli("down"), /hypercore volume remove blog\.rows__d$/m);
    assert.match(await cli("volume list"), /^blog\.web--files holds \.\/pages, .*\.\/tasks$/m);
    const archive = await cli("volume export ./tasks/");
    assert.deepEqual([archive.includes("./2\0"), archive.includes("feed")], [true, false]);
    for (const line of ["remove ./tasks", "restore ./tasks", "set ./tasks --copies 2"]) {
      assert.match(
        await cli(`volume ${line}`, refused),
        /shares a volume with \.\/pages, .* name blog\.web--files/,
      );
    }
    assert.match(await cli("volume remove ./rows.d/1", refused), /exactly this path/);
    cwd = dir;
    for (const path of ["blog.rows__d", `${dir}/blog/mail`]) await cli(`volume remove ${path}`);
    assert.doesNotMatch(volumes().join(), /rows|mail/);
  });
});
