import assert from "node:assert/strict";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { listOn, LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { debianLayer } from "../../support/debian_layer.ts";
import { downloadDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";

/**
 * Returns two clients that run as an unprivileged user. A volume keeps them on their node, however long a
 * restart of the agent takes.
 */
const tools = ({ hasVolume }: { hasVolume: boolean }) => `
services:
  client: &client
    image: client:1
    user: "1000"
    read_only: true
    tmpfs: [/tmp]
    restart: always
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"${hasVolume ? ", data:/data" : ""}]
    networks: [front]
  ${hasVolume ? "other: {<<: *client, runtime: crun, cpus: 1, userns_mode: host}" : ""}
volumes: {data: {}}
networks:
  front: {name: front}
`;

const shop = (color: string) => `
services:
  web:
    image: web:1
    command: [sh, -c, "(while sleep 1; do echo tick ${color}; done) & exec /bin/start"]
    environment: [PASSWORD=hunter2, VIRTUAL_HOST=shop.test]
    labels: {color: ${color}}
    networks: [front, default]
    deploy: {replicas: 2}
  db:
    image: web:1
    container_name: database
networks:
  front: {name: front, external: true}
`;

Deno.test("Docker's CLI reads the whole cluster through the socket", async (test) => {
  await using cluster = await LiveCluster.start(3);
  const binDir = await downloadDocker();
  let [agent] = cluster.agents;
  const programs = await debianLayer({ programs: [`${binDir}/docker`, "/usr/bin/curl"] });
  const image = busyboxImage({
    compression: "none",
    layers: [programs, { "run": { dir: true }, "var": { dir: true }, "var/run": { symlink: "/run" } }],
    config: { Env: [`PATH=${binDir}:/usr/bin:/bin`] },
  });
  for (const each of cluster.agents) {
    await each.load(image, "client:1");
    await each.load(busyboxImage({ text: "shop" }), "web:1");
  }
  const up = async (name: string, compose: string) => {
    await Deno.mkdir(`${agent.dir}/${name}`, { recursive: true });
    await Deno.writeTextFile(`${agent.dir}/${name}/compose.yaml`, compose);
    return await agent.ok("up", "-d", "--yes", "-f", `${agent.dir}/${name}/compose.yaml`);
  };
  const run = (script: string) => agent.cli(["exec", "tools/client", "--", "sh", "-c", script]);
  const sh = async (script: string) => {
    const { code, out, err } = await run(script);
    assert.equal(code, 0, `${script}: ${out}${err}`);
    return out.trim();
  };
  const shows = (script: string, pattern: RegExp) =>
    cluster.until(`"${script}" prints ${pattern}`, async () => pattern.test((await run(script)).out));
  const webIds = () => sh("docker ps -q --no-trunc -f label=com.docker.compose.service=web | sort");
  const clientAgent = async (): Promise<LiveAgent> => {
    const client = (await listOn(agent)).find(({ image }) => image.includes("client"))!;
    return cluster.agents.find(({ name }) => name === client.node)!;
  };
  await up("tools", tools({ hasVolume: true }));
  await up("shop", shop("red"));

  await step(test, "ps lists replica numbers, with filters and Compose's labels", async () => {
    await shows("docker ps --format '{{.Names}}' | sort | xargs", /^database shop-web-1 shop-web-2 tools-cl/);
    const filters = "-f label=com.docker.compose.project=shop -f label=color=red -f name=2$";
    assert.match(
      await sh(`docker ps ${filters} --format '{{.Names}} {{.Status}}'`),
      /^shop-web-2 Up \d+ \w+$/,
    );
    assert.match((await run("docker ps -f volume=x")).err, /"volume" is not supported/);
  });

  await step(test, "inspect has a usable address, but no secret variables or commands", async () => {
    assert.doesNotMatch(await sh("docker inspect shop-web-1"), /hunter2|PASSWORD|tick/);
    const address = "docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}'";
    assert.equal(await sh(`curl -s $(${address} shop-web-2):8080`), "shop");
    assert.equal(await sh(`${address} database`), "");
    assert.equal(await sh("docker inspect -f '{{.Name}}' $(hostname)"), "/tools-client-1");
    assert.match(await sh("docker version; docker info; docker network ls"), /Hypercore[^]*shop_default/);
  });

  await step(test, "a client finds its own container and the sites as nginx-proxy does", async () => {
    const ownId = "$(grep -o 'containers/[0-9a-f]*' /proc/self/mountinfo | grep -oE '[0-9a-f]{64}')";
    for (const service of ["client", "other"]) {
      const script = `docker inspect -f '{{.Name}}' ${ownId}`;
      const { out } = await agent.cli(["exec", `tools/${service}`, "--", "sh", "-c", script]);
      assert.equal(out.trim(), `/tools-${service}-1`);
    }
    assert.equal(await sh("docker inspect -f '{{.Config.Env}}' shop-web-1"), "[VIRTUAL_HOST=shop.test]");
  });

  await step(test, "logs and stats come from every node", async () => {
    for (const name of ["shop-web-1", "shop-web-2"]) {
      await shows(`docker logs -t --tail 1 ${name}`, /^20\S+Z tick red\n$/);
    }
    const stats = await sh("docker stats --no-stream --format '{{.Name}} {{.CPUPerc}} {{.MemUsage}}'");
    assert.equal(stats.match(/^\S+ [\d.]+% [1-9][\d.]*[KM]iB \/ [1-9]/gm)?.length, 5, stats);
  });

  await step(test, "ids, logs -f and events last through an update", async () => {
    const before = await webIds();
    await sh("docker logs -f shop-web-1 >/tmp/log 2>&1 & docker events -f label=color >/tmp/events 2>&1 &");
    await shows("cat /tmp/log", /tick red/);
    await up("shop", shop("blue"));
    await shows("cat /tmp/log", /tick red[^]*tick blue/);
    await shows("cat /tmp/events", /container start .*color=blue.*name=shop-web-2/);
    assert.doesNotMatch(await sh("cat /tmp/events"), /container (die|destroy)/);
    assert.equal(await webIds(), before);
    await agent.ok("stop", "shop");
    await shows("cat /tmp/events", /container die .*name=shop-web-1/);
    await up("shop", shop("blue"));
  });

  await step(test, "writing calls and files are rejected, and check reports the writes", async () => {
    assert.match((await run("docker export database")).err, /serves only/);
    assert.match((await run("docker cp database:/www /tmp")).err, /403|serves only|Forbidden/);
    assert.doesNotMatch((await agent.cli(["check"])).out, /Docker's socket/);
    assert.match((await run("docker rm -f database")).err, /read-only/);
    await cluster.until(
      "check names the client",
      async () => /client tried to change containers/.test((await agent.cli(["check"])).out),
    );
  });

  await step(test, "floods of connections and requests leave nothing behind", async () => {
    const curl = "curl -s --unix-socket /var/run/docker.sock";
    assert.equal(await sh(`${curl} -w '%{http_code}' -H "x: $(seq 9000 | xargs)" http://d/_ping`), "431");
    const descriptors = async () => [...Deno.readDirSync(`/proc/${(await clientAgent()).pid}/fd`)].length;
    const before = await descriptors();
    const flood = (path: string) =>
      `${curl} -m 5 -Z --parallel-immediate --parallel-max 250 'http://d/${path}&n=[1-250]'`;
    const paths = ["events?", "containers/shop-web-1/logs?stdout=1&follow=1", "containers/database/stats?"];
    await sh(`(${paths.map(flood).join(" & ")} & wait) >/dev/null 2>&1`);
    await cluster.until("the connections are closed", async () => await descriptors() < before + 30);
    await shows("docker logs --tail 1 shop-web-1", /tick blue/);
  });

  await step(test, "the socket outlasts restarts of the agent and of the container", async () => {
    const own = await clientAgent();
    for (const signal of ["SIGTERM", "SIGKILL", "SIGTERM"] as const) {
      await own.end(signal);
      await own.run();
      await shows("docker ps; ls /tmp", /shop-web-1[^]*\nevents\n/);
    }
    assert.match(await agent.ok("exec", "tools/other", "--", "docker", "ps"), /shop-web-1/);
    assert.equal(await sh("grep -c docker.sock /proc/self/mountinfo"), "2");
    await agent.ok("restart", "tools/client");
    await own.end("SIGTERM");
    await own.run();
    await shows("docker ps", /shop-web-1/);
  });

  await step(test, "the socket works after a failover", async () => {
    await cluster.isWhole();
    await agent.ok("remove", "tools", "--yes");
    await up("tools", tools({ hasVolume: false }));
    const dead = await clientAgent();
    agent = cluster.agents.find((each) => each !== dead)!;
    await dead.killMachine();
    await shows("docker ps -f label=color -q | wc -l", /^2/);
  });

  await step(test, "node disallow stops the client, and down removes the socket", async () => {
    const { stateDir } = await clientAgent();
    const { code, err } = await agent.cli(["node", "disallow", "--yes", "app:tools:docker-socket"]);
    assert.match(err, /^Stopped tools\//m);
    // The node that was killed may still have a workload with the socket.
    assert.deepEqual([code, /may keep their access/.test(err)], [1, true]);
    await agent.ok("remove", "tools", "--yes");
    await cluster.until(
      "the socket is gone",
      () => [...Deno.readDirSync(`${stateDir}/sockets`)].length === 0,
    );
  });
});
