/** The plan of `up --from-docker` names the connections that would end, and its remedies keep them. Uses a real Docker engine. */
import assert from "node:assert/strict";
import { DockerProject } from "../../e2e/support/docker_project.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { TestDocker } from "../../support/docker.ts";
import { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";

const IMAGE = "test/site:1";
const LAN_ADDRESS = "192.168.7.5";
const SERVICE = `image: ${IMAGE}, stop_signal: SIGKILL`;
/** A container that stays in Docker, which a file names, and a program of the machine, which only the kernel's connections reveal. */
const UPSTREAMS = ["172.17.0.1:8152", `${LAN_ADDRESS}:9105`];
/** Admits the LAN and Docker's networks, as many owners of ufw do. */
const FIREWALL =
  `iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
  iptables -A INPUT -s 192.168.7.0/24 -j ACCEPT; iptables -A INPUT -s 172.16.0.0/12 -j ACCEPT; iptables -P INPUT DROP`;

Deno.test("a migration names the connections that it ends, and remedies that keep them", async (t) => {
  await using router = await TestHost.create();
  await using visitor = await TestHost.create();
  await using agent = await LiveAgent.start();
  const { host } = agent;
  await host.connect(router, { address: LAN_ADDRESS, peerAddress: "192.168.7.1" });
  await visitor.connect(router, { address: "198.51.100.7", peerAddress: "198.51.100.1" });
  await router.run("sysctl", "-qw", "net.ipv4.ip_forward=1");
  await using docker = await TestDocker.start(host);
  await docker.load(busyboxImage(), IMAGE);
  const create = (name: string, files: Record<string, string>) =>
    DockerProject.create(name, { agent, docker, files });

  await t.step("an external network with a setting that a file cannot have is rejected", async () => {
    await docker.ok("network", "create", "--opt=com.docker.network.bridge.enable_icc=false", "guests");
    const kiosk = await create("kiosk", {
      "compose.yaml":
        `services: {web: {${SERVICE}, networks: [guests]}}\nnetworks: {guests: {external: true}}`,
    });
    await kiosk.compose("up", "--detach");
    const { code, err } = await kiosk.hypercore(["up", "--from-docker", "--yes"]);
    assert.match(err, /the external network guests has the option .*enable_icc=false/);
    assert.deepEqual([code, await kiosk.containers()], [1, ["web running no"]]);
  });

  await t.step("the printed commands keep the upstreams and the visitors", async () => {
    await docker.ok("run", "--detach", "--name=wiki", "--publish=8152:8080", IMAGE);
    const site = await create("site", {
      "compose.yaml": `services: {proxy: {${SERVICE}, ports: ["8088:8080"], volumes: ["./data:/data"]}}`,
      "data/upstreams": UPSTREAMS[0],
      "data/index.html": "Hello",
    });
    host.spawn("busybox", ["httpd", "-f", "-p", "9105", "-h", `${site.dir}/data`]);
    await site.compose("up", "--detach");
    await host.run("sh", "-ec", FIREWALL);
    const fetching = ["sh", "-ec", UPSTREAMS.map((upstream) => `timeout 5 wget -qO- ${upstream}`).join("; ")];
    const visit = () => visitor.run("curl", "-fs", "--noproxy", "*", "-m", "30", `${LAN_ADDRESS}:8088`);
    const plan = async () => (await site.hypercore(["up", "--from-docker", "--dry-run"])).out;
    await until(
      "Docker reaches the upstreams",
      () => docker.ok("exec", "site-proxy-1", ...fetching).then(() => true, () => false),
    );
    await visit();

    const before = await plan();
    assert.match(before, /^! TCP port 8088 will be closed to visitors from the internet$/m);
    assert.match(before, /^! site\/proxy .* 8152 \(Docker's container wiki\); see .*\/data\/upstreams$/m);
    assert.match(before, /^! site\/proxy .* 9105 \(busybox\); the service has just connected there$/m);
    await host.run("sh", "-ec", before.match(/^ {4}iptables.*/gm)!.join("\n"));
    await agent.ok(...before.match(/(?<=^ {4}sudo hypercore ).*/m)![0].split(" "));
    assert.doesNotMatch(await plan(), /will (be closed|no longer reach|drop)/);

    const { code, err } = await site.hypercore(["up", "--from-docker", "--yes"]);
    assert.equal(code, 0, err);
    await agent.ok("exec", "site/proxy", ...fetching);
    await visit();
  });
});
