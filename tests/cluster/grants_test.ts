import assert from "node:assert/strict";
import { TOKEN_FILE } from "../../cli/client/mod.ts";
import { type CliWorld, runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { Allowlist } from "../../runtime/access/allowlist.ts";
import { until } from "../support/until.ts";
import { write } from "../support/write_file.ts";
import { startMountingNodes } from "./mounting_nodes.ts";
import { clientOf, withoutRecordGossip } from "./nodes.ts";

Deno.test("root's answer grants one application what its file needs", async ({ step }) => {
  await using cluster = await startMountingNodes(["n1", "n2", "n3"]);
  const { nodes: [n1, n2], dir } = cluster;
  /** Runs a command, by default as root on n1, and returns its output. `~` is the test's directory. */
  const cli = async (line: string, { code = 0, node = n1, isRoot = true, world = {} as CliWorld } = {}) => {
    const env = {
      HOME: "/home/ann",
      HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: node.dataDir,
    };
    const files = isRoot ? { [`${node.dataDir}/${TOKEN_FILE}`]: "root" } : {};
    const result = await runCli(line.replaceAll("~", dir).split(" "), { env, files, ...world });
    assert.equal(result.code, code, result.out + result.err);
    return (result.out + result.err).replaceAll(dir, "~");
  };
  /** Writes a project with these settings for each service, and returns the flag that selects the project. */
  const project = (name: string, settings: Record<string, object>) => {
    const healthcheck = { test: ["CMD", "true"], start_interval: "100ms" };
    const services = Object.entries(settings)
      .map((
        [service, keys],
      ) => [service, { image: `${service}@sha256:${"0".repeat(64)}`, healthcheck, ...keys }]);
    Deno.mkdirSync(`${dir}/${name}`, { recursive: true });
    Deno.writeTextFileSync(
      `${dir}/${name}/compose.yaml`,
      JSON.stringify({ services: Object.fromEntries(services) }),
    );
    return `-f ~/${name}/compose.yaml`;
  };
  const granted = async (node = n1) => (await cli("node allow", { node })).match(/^app:\S+/gm) ?? [];
  /** Counts the running containers of an application's replicas on all nodes. */
  const running = async (application: string) => {
    const ids = n1.running.cluster.core.replicas(application).map(({ workload }) => workload.id);
    const containers = await Promise.all(cluster.nodes.map(({ engine }) => engine.list()));
    return containers.flat().filter(({ id, status }) => ids.includes(id) && status === "running").length;
  };
  const answering = (answer: string) => ({ terminal: true, stdin: new Blob([`${answer}\n`]).stream() });
  const services = {
    probe: { pid: "host", devices: ["/dev/full"] },
    proxy: { volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"] },
  };
  const home = project("home", services);

  await step("the plan lists every need, and nothing is stored without an answer", async () => {
    const plan = await cli(`up ${home} --dry-run --yes`);
    assert.match(plan, /^! is granted host-pid \(services.probe\) on this node/m);
    assert.match(plan, /^! is granted device:\/dev\/full \(services.probe\) on this node/m);
    assert.match(plan, /^! is granted docker-socket \(services.proxy\) on every node: .* logs/m);
    assert.match(plan, /^ +sudo hypercore node allow app:home:host-pid app:home:device:\/dev\/full$/m);
    assert.match(await cli(`up ${home}`, { code: 2 }), /needs your consent/);
    await cli(`up ${home}`, { code: 1, world: answering("n") });
    assert.deepEqual(await granted(), []);
  });

  await step("a rejected deployment keeps no grant", async () => {
    const broken = project("broken", { ...services, probe: { devices: ["/dev/absent"] } });
    assert.match(await cli(`up ${broken} --dry-run --yes`, { code: 1 }), /\/dev\/absent/);
    await cli(`up ${broken} --yes`, { code: 1 });
    assert.deepEqual(await granted(), []);
  });

  await step("only the socket's grant reaches the other node", async () => {
    await cli(`up ${home} --yes`);
    assert.deepEqual(await granted(), [
      "app:home:device:/dev/full",
      "app:home:host-pid",
      "app:home:docker-socket",
    ]);
    assert.doesNotMatch(await cli(`up ${home} --dry-run`), /is granted/);
    // A change on n2 takes the application's lock, which fetches the records of n1.
    await cli("scale home/proxy=2", { node: n2 });
    assert.deepEqual(await granted(n2), ["app:home:docker-socket"]);
  });

  await step("other applications and standalone workloads get nothing", async () => {
    const notRoot = { code: 1, isRoot: false };
    const other = (settings: object) => cli(`up ${project("home-2", { web: settings })} --yes`, notRoot);
    assert.match(await other({ pid: "host" }), /node allow app:home-2:host-pid/);
    assert.match(await other({ devices: ["/dev/full"] }), /node allow app:home-2:device:\/dev\/full/);
    assert.match(await other(services.proxy), /node allow app:home-2:docker-socket/);
    const api = clientOf(n1, ClusterService);
    await assert.rejects(api.spawn({ imageRef: "web:1", devices: ["/dev/full"] }), /node allow device:/);
    const mounts = [{ type: "docker-socket" as const, target: "/docker.sock" }];
    await assert.rejects(api.spawn({ imageRef: "web:1", mounts }), /only the services of an application/);
  });

  await step("a withdrawn grant needs a new answer", async () => {
    const disallow = "node disallow app:home:docker-socket app:home:host-pid";
    const question = await cli(disallow, { code: 2 });
    assert.match(question, /^home\/probe\S* +n1 +host-pid$/m);
    assert.equal(question.match(/^home\/proxy\S* +n\d +docker-socket$/gm)?.length, 2);
    await cli(disallow, { code: 1, world: answering("n") });
    assert.deepEqual([(await granted()).length, await running("home")], [3, 3]);
    await cli(disallow, { world: answering("y") });
    assert.equal(await running("home"), 0);
    await until("the starts are rejected", async () => {
      const listed = await cli("ps --all --json");
      return /node allow app:home:host-pid/.test(listed) && /node allow app:home:docker-socket/.test(listed);
    });
    assert.equal(await running("home"), 0);
    assert.deepEqual(await granted(), ["app:home:device:/dev/full"]);
    assert.match(await cli("node disallow app:home:docker-socket", { code: 1 }), /not in the list/);
    assert.match(await cli("scale home/proxy=3", { code: 1 }), /node allow app:home:docker-socket/);
    assert.match(
      await cli(`up ${home}`, { code: 2 }),
      /^! is granted host-pid [^]*^! is granted docker-socket/m,
    );
    assert.match(await cli("node allow docker-socket", { code: 2 }), /app:NAME:docker-socket/);
    await cli("node allow app:home:docker-socket", { node: n2 });
    await cli(`up ${home} --yes`);
    await until("all replicas run again", async () => await running("home") >= 2);
  });

  await step("a restart does not bring back a withdrawn device", async () => {
    await new Allowlist(n1).remove(["app:home:device:/dev/full"]);
    assert.match(await cli("restart home/probe", { code: 1 }), /node allow app:home:device:\/dev\/full/);
    await cli("node allow app:home:device:/dev/full");
    await cli("restart home/probe");
  });

  await step("root's up withdraws what no service needs, and a rollback asks again", async () => {
    await cli("node allow app:home:device:/dev/full app:other:host-pid", { node: n2 });
    project("home", { probe: { pid: "host" }, proxy: {} });
    assert.match(await cli(`up ${home} --yes`), /^Withdrew .*: device:\/dev\/full docker-socket$/m);
    assert.deepEqual([await granted(), await granted(n2)], [["app:home:host-pid"], ["app:other:host-pid"]]);
    assert.match(await cli("rollback home --yes", { code: 1, isRoot: false }), /node allow app:home:/);
    assert.match(
      await cli("rollback home", { code: 2 }),
      /^! is granted device:\/dev\/full \(services.probe/m,
    );
    assert.deepEqual(await granted(), ["app:home:host-pid"]);
    await cli("rollback home", { world: answering("y") });
    assert.equal((await granted()).length, 3);
  });

  await step("grants outlast down, and a purge withdraws them on all nodes", async () => {
    await cli(`${home} down`);
    assert.equal((await granted()).length, 3);
    await cli("node allow app:home:~/home app:home:privileged", { node: n2 });
    using _late = withoutRecordGossip(n2);
    await cli("remove --purge --yes home", { isRoot: false });
    assert.deepEqual([await granted(), await granted(n2)], [[], ["app:other:host-pid"]]);
  });

  const paths = async () => (await granted()).map((entry) => entry.replace(/^app:files:/, ""));
  const filesWith = (web: string[], report = ["~/reports:/out"]) => {
    const volumes = (list: string[]) => list.map((each) => each.replace("~", dir));
    return project("files", {
      web: { volumes: volumes(web) },
      db: { volumes: volumes(["~/db:/db"]) },
      report: { volumes: volumes(report), profiles: ["tools"] },
    });
  };
  const files = filesWith(["~/media:/media", "~/old:/old", "~/manual:/manual"]);

  await step("root's up withdraws and narrows the paths that deploys have allowed", async () => {
    await cli("node allow app:files:~/manual:suid app:files:~/spare");
    await cli(`up ${files} --yes`);
    write(`${dir}/media/films/list`, "");
    filesWith(["~/media/films:/media:ro"]);
    assert.match(await cli(`up ${files} --yes`), /^Withdrew .*: ~\/media:suid ~\/old:suid$/m);
    const reduced = ["~/db:suid", "~/manual:suid", "~/media/films:ro", "~/spare"];
    assert.deepEqual(await paths(), reduced);
    assert.match(await cli("rollback files", { code: 2 }), /^! is granted ~\/old:suid \(services.web\)/m);
    assert.deepEqual(await paths(), reduced);
    await cli("rollback files --yes");
    assert.deepEqual(await paths(), ["~/db:suid", "~/manual:suid", "~/media:suid", "~/old:suid", "~/spare"]);
    await cli("node disallow --yes app:files:~/manual app:files:~/spare");
  });

  await step("services that an up leaves out keep their paths", async () => {
    filesWith(["~/old:/old"]);
    await cli(`${files} down`);
    await cli(`up ${files} --yes web`);
    assert.deepEqual(await paths(), ["~/db:suid", "~/old:suid"]);
    // The first job deploys its service, and must not lose the path of its flag meanwhile.
    await cli(`${files} run --yes --rm -v ~/typed:/typed report`);
    filesWith(["~/old:/old"], ["~/reports-2:/out"]);
    await cli(`${files} run --yes --rm report`);
    await cli(`${files} down`);
    await cli(`up ${files} --yes`);
    assert.deepEqual(await paths(), ["~/db:suid", "~/old:suid", "~/reports-2:suid"]);
  });

  await step("a running job keeps its path, and fails when root withdraws that", async () => {
    const id = (await cli(`${files} run --yes -d -v ~/typed:/typed report`)).match(/^[0-9a-f-]{12,}$/m)![0];
    await cli(`up ${files} --yes`);
    assert.match(await cli("node disallow --yes app:files:~/typed"), /^Stopped /m);
    const job = (await n1.engine.list()).find((container) => container.id.startsWith(id));
    assert.ok(job !== undefined && job.status !== "running");
    assert.match(await cli(`inspect ${id}`), /root has withdrawn ~\/typed/);
  });

  await step("a path that 0.5.0 has allowed for a deploy is withdrawn too", async () => {
    Deno.removeSync(`${n1.dataDir}/deployed-paths`, { recursive: true });
    await new Allowlist(n1).add([`app:files:${dir}/spare`]);
    filesWith([]);
    await cli(`up ${files} --yes`);
    assert.deepEqual(await paths(), ["~/db:suid", "~/reports-2:suid", "~/spare"]);
    await cli("remove --purge --yes files");
  });

  await step("node disallow judges by the target that a link had at the start", async () => {
    for (const name of ["first", "second"]) write(`${dir}/${name}/file`, "");
    Deno.symlinkSync(`${dir}/first`, `${dir}/link`);
    await cli("node allow ~/first ~/second");
    const mounts = [{ type: "bind" as const, source: `${dir}/link`, target: "/data" }];
    const { id } = await clientOf(n1, ClusterService).spawn({ imageRef: "web:1", node: "n1", mounts });
    const { pid } = await n1.engine.get(id);
    Deno.removeSync(`${dir}/link`);
    Deno.symlinkSync(`${dir}/second`, `${dir}/link`);
    await cli("node disallow ~/second");
    assert.equal((await n1.engine.get(id)).pid, pid);
    assert.match(await cli("node disallow --yes ~/first"), /^\S+ +n1 +~\/first$/m);
    assert.notEqual((await n1.engine.get(id)).pid, pid);
  });

  await step("the question covers a read-only mount of /, but not a writable one", async () => {
    const exporter = (mount: string) =>
      project("metrics", { exporter: { volumes: [mount, "./data:/data"] } });
    assert.match(await cli(`up ${exporter("/:/host")} --yes`, { code: 1 }), /node allow \//);
    assert.match(
      await cli(`up ${exporter("/:/host:ro")} --dry-run`),
      /^! \/ +exporter +ro [^]*^! .* the cluster's keys and secrets/m,
    );
  });

  await step("with --copies 2, a service with a device does not hold the others back", async () => {
    const media = project("media", {
      player: { devices: ["/dev/full"], volumes: ["./data/player:/data"] },
      db: { volumes: ["./data/db:/data"] },
    });
    const plan = await cli(`up ${media} --copies 2 --dry-run`);
    assert.match(plan, /^! converts ~\/media\/data\/player .*, ~\/media\/data\/db /m);
    assert.match(plan, /^warning: player cannot fail over until .* app:media:device:\/dev\/full$/m);
    await new Allowlist(n2).add(["app:media:device:/dev/full"]);
    assert.doesNotMatch(await cli(`up ${media} --copies 2 --dry-run`), /cannot fail over/);
  });

  await step("a purge fails, and names a node that it cannot reach", async () => {
    await cluster.nodes[2][Symbol.asyncDispose]();
    await until("n3 is gone", () => n1.running.cluster.core.nodes().some(({ life }) => life !== "live"));
    assert.match(
      await cli("remove --purge --yes home", { code: 1 }),
      /Node n3 may still have grants of "home"/,
    );
  });
});
