import assert from "node:assert/strict";
import { Allowlist, HOST_PRIVILEGES } from "../../../runtime/access/allowlist.ts";
import { busyboxImage, ociLayoutTar } from "../../support/images.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

const COMPOSE = `
x-common: &common {image: "${IMAGE}", stop_grace_period: 0s, deploy: {placement: {constraints: [node.hostname == n1]}}}
services:
  node: {<<: *common, command: sleep 999, privileged: true, network_mode: host, pid: host, ipc: host, uts: host, cgroup: host}
  web: {<<: *common, volumes: [/data], extra_hosts: ["gateway:host-gateway"]}
  side: {<<: *common, command: sleep 999, network_mode: "service:web"}
  alone: {<<: *common, network_mode: none}
`;
const PAGE = "until wget -qO- 127.0.0.1:8080; do sleep 0.1; done";

export const steps: Steps = async (test, trust) => {
  const { agents: [n1, n2] } = trust, allowlist = new Allowlist(n1);
  const file = `${n1.dir}/host.yaml`, deploy = ["deploy", "-f", file, "-p", "host", "--yes"];
  await Deno.writeTextFile(file, COMPOSE);
  const operator = await trust.client("host-operator", "--role", "operate");
  const shell = async (service: string, script: string) =>
    (await n1.ok("exec", `host/${service}`, "timeout", "30", "sh", "-ec", script)).trim();
  const inspect = async (service: string) => JSON.parse(await n1.ok("inspect", "--json", `host/${service}`));

  await test.step("host privileges need an administrator, and a node that allows them", async () => {
    const admin = await trust.client("host-admin", "--role", "admin");
    assert.match(
      (await admin.cli(n1, ...deploy)).err,
      /hypercore node allow app:host:host-network app:host:host-pid app:host:privileged/,
    );
    const mount = "type=bind,source=/var,target=/host,readonly";
    const withDirectory = await n1.cli(["spawn", "--image", IMAGE, "--pid", "host", "--mount", mount]);
    assert.match(withDirectory.err, /hypercore node allow host-pid \/var:ro/);
    await allowlist.add(HOST_PRIVILEGES);
    await n1.ok(...deploy);
    const namespaces = "for n in net pid ipc uts user; do readlink /proc/PID/ns/$n; done";
    assert.equal(
      await shell("node", namespaces.replace("PID", "self")),
      await shell("node", namespaces.replace("PID", `${n1.pid}`)),
    );
    await shell(
      "node",
      "mount -t tmpfs none /tmp; test -c /dev/loop-control; grep -q 'Seccomp:.0' /proc/self/status",
    );
    const refused = [
      deploy,
      ["spawn", "--image", IMAGE, "--network", "host"],
      ["spawn", "--image", IMAGE, "--cap-add", "SYS_TIME", "--schedule", "@daily"],
      ["exec", "host/node", "true"],
      ["cp", "host/node:/etc/hosts", "-"],
      ["restart", "host"],
    ];
    for (const args of refused) {
      assert.match((await operator.cli(n2, ...args)).err, /the role admin/, args.join(" "));
    }
  });

  await test.step("an image that operate loads gets no host privileges, and is in the audit log", async () => {
    const name = "test/privileged:1",
      archive = `${n2.dir}/marker.tar`,
      image = busyboxImage({ text: "marker" });
    await n1.load(busyboxImage({ text: "chosen" }), name);
    await new Allowlist(n2).add(["host-pid"]);
    const id = await n1.spawn("--image", name, "--pid", "host", "--stop-timeout", "0s");
    // The second name is refused, when the first one has already changed.
    await Deno.writeFile(
      archive,
      ociLayoutTar([{ name, image }, { name: `test/x@sha256:${"0".repeat(64)}`, image }]),
    );
    for (const agent of [n1, n2]) assert.equal((await operator.cli(agent, "image", "load", archive)).code, 1);
    assert.match(
      await n1.ok("audit"),
      new RegExp(`host-operator .* ${image.manifest.digest} docker.io/${name} +named`),
    );
    for (const command of ["restart", "move"]) {
      const { code, err } = await operator.cli(n2, command, id);
      assert.equal(code, 0, err);
      assert.match(await n1.ok("exec", id, "timeout", "30", "sh", "-c", PAGE), /chosen/);
    }
    await n1.ok("stop", id);
    await new Allowlist(n2).remove(["host-pid"]);
  });

  await test.step("a workload reaches a port of its node only while root allows that", async () => {
    await shell("node", "httpd -u 65534:65534 -p 9100 -h /etc");
    const reaches = async () =>
      await shell("web", "timeout 1 wget -qO /dev/null gateway:9100/hosts && echo yes || echo no") === "yes";
    assert(!await reaches());
    await allowlist.add(["port:9100"]);
    await trust.cluster.until("the port is open", reaches);
    await allowlist.remove(["port:9100"]);
    await trust.cluster.until("the port is closed", async () => !await reaches());
  });

  await test.step("a service keeps the network of another through restarts and updates", async () => {
    assert.match(await shell("alone", `ls /sys/class/net; ${PAGE}`), /^lo\nHello/);
    await n1.ok("restart", (await inspect("web")).id);
    const script = `${PAGE}; hostname; cat /etc/resolv.conf /proc/self/uid_map`;
    assert.equal(await shell("side", script), await shell("web", script));
    // The old replica stops first, and returns in a new network.
    await Deno.writeTextFile(file, COMPOSE.replace("[/data]", "[/data], entrypoint: /missing"));
    assert.notEqual((await n1.cli(deploy)).code, 0);
    await trust.cluster.until("it has rejoined", async () => {
      const { restarts, status } = await inspect("side");
      return restarts === 1 && status === "running";
    });
    assert.match(await shell("side", PAGE), /^Hello/);
    const network = `container:${(await inspect("web")).id}`;
    assert.match(
      await n2.ok(
        "run",
        "--rm",
        "--network",
        network,
        "--entrypoint",
        "timeout",
        IMAGE,
        "30",
        "sh",
        "-c",
        PAGE,
      ),
      /^Hello/,
    );
  });

  await test.step("a service without limits has a share of its node, as inspect says", async () => {
    const read = (v1: string, v2: string) =>
      `cat /sys/fs/cgroup/${v1} 2>/dev/null || cat /sys/fs/cgroup/${v2}`;
    const script = `ulimit -Sn; ulimit -Hn; ${read("pids/pids.max", "pids.max")}; ${
      read("memory/memory.limit_in_bytes", "memory.max")
    }`;
    const [soft, hard, pids, bytes] = (await shell("web", script)).split("\n").map(Number);
    const { cpus, memoryMib } = await inspect("web");
    assert.deepEqual([soft, cpus, memoryMib], [hard, 0, Math.floor(bytes / 2 ** 20)]);
    assert(pids > 1_000, `${pids} processes`);
  });

  await test.step("a node that no longer allows a privilege does not restart with it", async () => {
    const { id } = await inspect("node");
    await n1.ok("restart", id);
    await allowlist.remove(HOST_PRIVILEGES);
    assert.match((await n1.cli(["restart", id])).err, /the node does not allow it/);
  });
  await n1.ok("remove", "host", "--volumes");
};
