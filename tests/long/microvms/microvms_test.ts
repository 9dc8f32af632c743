/**
 * Tests of microVMs in a cluster, which take too long for `make test-system`. `make test-long NAME=microvms` runs them.
 *
 * @module
 */
import assert from "node:assert/strict";
import { dockerImage } from "../../support/docker_image.ts";
import { BOOT_TIMEOUT_MS, vmFlags } from "../../support/guest_kernel.ts";
import { busyboxImage, dockerArchiveTar } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { postgresImage } from "../../support/postgres.ts";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { findOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import { DATA, IMAGE, SPAWN, Table } from "../../e2e/support/postgres_table.ts";
import { childrenOf, commandLine, killAndWait } from "../../e2e/support/processes.ts";

const WEB = "test/web:1";
const SMALL_VM = ["--runtime", "vm", "--mem", "32", "--cpu", "1"];

const COMPOSE = `name: pair
services:
  web:
    image: ${WEB}
    runtime: vm
    init: true
    read_only: true
    secrets: [word]
    healthcheck: { test: "busybox grep -q hush /run/secrets/word", interval: 5s }
  client:
    image: ${WEB}
    runtime: vm
    volumes: ["./in:/in", "./out:/out", "./note:/note"]
    depends_on: { web: { condition: service_healthy } }
secrets:
  word: { file: ./word }
`;

const DOCKER = "test/docker:1";
const DOCKER_COMPOSE = `name: ci
services:
  docker:
    image: ${DOCKER}
    runtime: vm
    privileged: true
    cpus: 1
    sysctls: { vm.max_map_count: 262144 }
    stop_grace_period: 60s
  client:
    image: ${WEB}
`;

function vmmPid(agent: LiveAgent, id: string): number {
  const pids = agent.workloadPids(id);
  for (const pid of pids) pids.push(...childrenOf(pid));
  return pids.find((pid) => commandLine(pid)[0]?.includes("qemu-system"))!;
}

Deno.test("microVMs work in a cluster as containers do", async (t) => {
  await using cluster = await LiveCluster.start(2, { flags: ["--profile", "lan", ...await vmFlags()] });
  const [n1, n2] = cluster.agents;
  await n1.load(busyboxImage(), WEB);

  await t.step("PostgreSQL keeps its rows through a kill of the VMM, a move and a restore", async () => {
    await n1.load(await postgresImage(), IMAGE);
    const spawn = async (...args: string[]) =>
      JSON.parse(await n1.ok(...SPAWN, "--runtime", "vm", "--cpu", "1", "--network", "shop", ...args)).id;
    const id = await spawn("--volume", `pg:${DATA}`, "--backup", "every=1h", "--stop-timeout", "60s");
    const sleeper = ["--mem", "64", "--cpu", "0.5", "--entrypoint", "sleep", "infinity"];
    const client = await n1.spawn(
      "--image-ref",
      IMAGE,
      "--network",
      "shop",
      "--env",
      "PGHOST=db",
      ...sleeper,
    );
    const table = new Table(n1, id, client);
    await table.create();
    for (let row = 0; row < 20; row++) await table.insert();
    const [from, to] = n1.workloadPids(id).length > 0 ? [n1, n2] : [n2, n1];
    await table.insertDuring(killAndWait(vmmPid(from, id)));
    await table.isComplete();
    assert.match(await n1.ok("logs", id), /automatic recovery in progress/);

    await table.insertDuring(n1.ok("move", id, "--to", to.name));
    await table.isComplete();
    assert.ok(vmmPid(to, id) > 0);

    await n1.ok("volume", "backup", "pg");
    await n1.ok("stop", id);
    await n1.ok("volume", "restore", "pg", "--as", "copy");
    const restored = await spawn("--volume", `copy:${DATA}`);
    await table.isComplete();
    await n1.ok("stop", "--grace", "0", restored, client);
  });

  await t.step("Compose services have secrets, health checks, limits and each other's names", async () => {
    await Deno.writeTextFile(`${n1.dir}/compose.yaml`, COMPOSE);
    await Deno.writeTextFile(`${n1.dir}/word`, "hush");
    await Deno.writeTextFile(`${n1.dir}/note`, "sent ");
    await n1.ok("deploy", "--file", `${n1.dir}/compose.yaml`);
    const script = "busybox wget -qO /dev/null http://web:8080/ && cat /sys/fs/cgroup/memory.max";
    assert.equal(await n1.ok("exec", "pair/client", "sh", "-c", script), `${512 << 20}\n`);
    const write = "touch /in/a /out/b; echo written >>/note; ls -A /in; ls -A /out; cat /note";
    assert.equal(await n1.ok("exec", "pair/client", "sh", "-ec", write), "a\nb\nsent written\n");
    assert.equal(await Deno.readTextFile(`${n1.dir}/note`), "sent written\n");
    await Deno.writeTextFile(`${n1.dir}/in/c`, "of the node");
    assert.equal(await n1.ok("exec", "pair/client", "cat", "/in/c"), "of the node");
    await n1.ok("remove", "pair");
  });

  await t.step("Docker runs a container with a bridge network in a privileged one", async () => {
    await n1.load(await dockerImage(), DOCKER);
    await Deno.writeTextFile(`${n1.dir}/docker.yaml`, DOCKER_COMPOSE);
    await n1.ok("deploy", "--yes", "--file", `${n1.dir}/docker.yaml`);
    const docker = (...args: string[]) => n1.ok("exec", "ci/docker", "docker", ...args);
    const isUp = async () => (await n1.ok("logs", "ci/docker")).includes("API listen");
    await until("Docker has started", isUp, BOOT_TIMEOUT_MS);
    assert.equal(await docker("info", "--format", "{{.Driver}} {{.CgroupVersion}}"), "overlay2 2\n");
    await Deno.writeFile(`${n1.dir}/image.tar`, dockerArchiveTar([{ image: busyboxImage(), names: [WEB] }]));
    await n1.ok("cp", `${n1.dir}/image.tar`, "ci/docker:/image.tar");
    await docker("load", "--input", "/image.tar");
    const inner = await docker(
      "run",
      "--detach",
      "--name",
      "inner",
      "--memory",
      "32m",
      "--publish",
      "80:8080",
      WEB,
    );
    const get = (url: string) => ["busybox", "wget", "-qO-", url];
    assert.match(
      await n1.ok("exec", "ci/client", ...get("http://docker/")),
      /^Hello/,
      "its port is published",
    );
    assert.match(await docker("exec", "inner", ...get("http://client:8080/")), /^Hello/, "it reaches out");

    const { id, node } = JSON.parse(await n1.ok("inspect", "--json", "ci/docker"));
    await n1.ok("move", id, "--to", node === "n1" ? "n2" : "n1");
    assert.equal(await n1.ok("exec", "ci/docker", "busybox", "ls", "/var/lib/docker/containers"), inner);
    await n1.ok("remove", "--volumes", "ci");
  });

  await t.step("a request wakes a sleeping one, and its proofs name the hypervisor", async () => {
    const id = await n1.spawn(WEB, ...SMALL_VM, "--ports", "8080:8080", "--sleep-after", "5s");
    await cluster.until("it sleeps", async () => (await findOn(n2, id))?.status === "sleeping");
    assert.equal((await n2.request({ port: 8080, headers: { host: `${id}.example.com` } })).status, 200);
    assert.match(await n1.ok("proof", "verify", id), /vm\/qemu\/(kvm|emulation)/);
    await n1.ok("stop", "--grace", "0", id);
  });

  await t.step("a connection to a published port waits for the boot of a sleeping one", async () => {
    const id = await n1.spawn(
      WEB,
      ...SMALL_VM,
      "--node",
      "n1",
      "--publish",
      "9080:8080",
      "--sleep-after",
      "5s",
    );
    await cluster.until("it sleeps", async () => (await findOn(n2, id))?.status === "sleeping");
    assert.match(await n2.curl("-m", "60", `http://${TestLan.address(0)}:9080/`), /^Hello/);
    await n1.ok("stop", "--grace", "0", id);
  });

  await t.step("run and attach have a terminal", async () => {
    const keys = [{ after: /# /, type: "busybox stty size\r" }, { after: /24 80/, type: "exit 3\r" }];
    const flags = SMALL_VM.join(" ");
    assert.equal((await n1.terminal(`hypercore run --rm -it ${flags} ${WEB} sh`, keys)).code, 3);
    const id = await n1.spawn(WEB, ...SMALL_VM, "--tty", "--stdin", "--restart", "no", "sh");
    const attached = await n1.terminal(`echo '# '; hypercore attach ${id}`, keys);
    assert.equal(attached.code, 3);
  });

  await t.step("limits hold, and an out-of-memory kill says so", async () => {
    const script = "busybox dd if=/dev/zero of=/file bs=1M count=100; exec busybox tail /dev/zero";
    const id = await n1.spawn(WEB, ...SMALL_VM, "--disk", "32m", "--restart", "no", "--", "sh", "-c", script);
    await cluster.until("it has failed", async () => (await findOn(n1, id))?.status === "failed");
    assert.match(await n1.ok("logs", id), /No space left/);
    assert.match(await n1.ok("inspect", id), /out of memory/);
  });
});
