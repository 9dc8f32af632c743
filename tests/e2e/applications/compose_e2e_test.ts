import assert from "node:assert/strict";
import { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { startRegistry } from "../../support/registry.ts";
import { until } from "../../support/until.ts";
import { LiveAgent } from "../support/live_agent.ts";
import { mountRoot, mountSteps } from "./mount_steps.ts";
import { nameSteps } from "./name_steps.ts";
import { projectSteps } from "./project_steps.ts";
import { sourceSteps } from "./source_steps.ts";

const IMAGE = "test/web:1";
const REGISTRY = "127.0.0.1:5000";

const COMPOSE = `
services:
  web:
    image: ${IMAGE}
    command: httpd -f -p 80 -h /html
    ports: ["8080:80"]
    volumes: ["./html:/html:ro", "./site.conf:/etc/site.conf", "./data:/data", "./app.jar:/app.jar:ro"]
    secrets: [token]
    cpus: 0.5
    healthcheck: {test: wget -qO- http://127.0.0.1/, interval: 1s}
    depends_on: {init: {condition: service_completed_successfully}}
  init: {image: ${IMAGE}, command: "true"}
  mail:
    image: ${IMAGE}
    command: nc -ll -p 25 -e echo 220 ready
    ports: ["2525:25"]
    healthcheck: {test: "true", interval: 1s}
  bare:
    image: ${IMAGE}
    command: httpd -f -p 80 -h /www
    ports: ["8081:80", {published: 8082, target: 80, app_protocol: http}]
    healthcheck: {test: [CMD, curl, localhost], interval: 1s, retries: 1}
secrets: {token: {environment: TOKEN}}
`;

Deno.test("a service has the files, secrets, limits, names and ports of its Compose file", async (t) => {
  await using agent = await LiveAgent.start({ flags: ["--profile", "lan"] });
  await agent.load(busyboxImage(), IMAGE);
  const cwd = `${agent.dir}/shop`;
  const files = {
    "compose.yaml": COMPOSE,
    "html/index.html": "first",
    "site.conf": "site ",
    "app.jar": "1".repeat(1 << 20),
    "data/row": "row ",
  };
  for (const directory of ["html", "data"]) await Deno.mkdir(`${cwd}/${directory}`, { recursive: true });
  for (const [path, text] of Object.entries(files)) await Deno.writeTextFile(`${cwd}/${path}`, text);
  const deploy = async () => {
    const { code, out, err } = await agent.cli(["deploy", "--yes"], { cwd, env: { TOKEN: "token" } });
    assert.equal(code, 0, err);
    assert.match(err, /^warning: "bare" serves although its health check has never passed: .*curl/m);
    return out;
  };
  const page = () => agent.curl("-H", "Host: shop--web.example.com", "http://127.0.0.1:8080/");

  await deploy();
  assert.equal(await page(), "first");
  assert.match(await agent.ok("apps"), /http:\/\/127\.0\.0\.1:8082 http:\/\/127\.0\.0\.1:8081/);
  for (const port of [8081, 8082]) assert.match(await agent.curl(`http://127.0.0.1:${port}/`), /^Hello/);
  const print =
    "cat /etc/site.conf /data/row /run/secrets/token; echo changed | tee /data/row >/etc/site.conf";
  assert.equal(await agent.ok("exec", "shop/web", "sh", "-c", print), "site row token");
  const cgroup = "cat /sys/fs/cgroup/cpu.max /sys/fs/cgroup/cpu/cpu.cfs_quota_us 2>/dev/null; true";
  assert.match(await agent.ok("exec", "shop/web", "sh", "-c", cgroup), /^50000\b/);

  // The server speaks first; services reach it by its names, and others through its port.
  const greet = "nc mail 25 </dev/null; nc mail.shop 25 </dev/null";
  assert.equal(await agent.ok("exec", "shop/web", "sh", "-c", greet), "220 ready\n220 ready\n");
  assert.equal(await agent.curl("telnet://127.0.0.1:2525"), "220 ready\n");

  assert.match(await deploy(), /^= web +keep$/m);
  await Deno.writeTextFile(`${cwd}/html/index.html`, "second");
  await Deno.writeTextFile(`${cwd}/app.jar`, "2", { append: true });
  assert.match(await deploy(), /^~ web +update/m);
  assert.equal(await page(), "second");
  assert.equal(await agent.ok("exec", "shop/web", "tail", "-c2", "/app.jar"), "12");
  assert.equal(
    await agent.ok("exec", "shop/web", "cat", "/data/row", "/etc/site.conf"),
    "changed\nchanged\n",
  );
  for (const path of ["data/row", "site.conf"]) {
    assert.equal(await Deno.readTextFile(`${cwd}/${path}`), "changed\n");
  }
  await Deno.writeTextFile(`${cwd}/data/new`, "new");
  assert.match(await deploy(), /^= web +keep$/m);
  assert.equal(await agent.ok("exec", "shop/web", "cat", "/data/row", "/data/new"), "changed\nnew");
  await mountSteps(t, { agent, image: IMAGE });
  await sourceSteps(t, { agent, image: IMAGE });
});

Deno.test("a rollback returns to the earlier version of an image that no registry has", async (t) => {
  await using agent = await LiveAgent.start({ flags: ["--profile", "lan"] });
  const cwd = `${agent.dir}/shop`;
  await Deno.mkdir(cwd);
  const compose = `services: {web: {image: "${IMAGE}", healthcheck: {test: "true", interval: 1s}}}`;
  await Deno.writeTextFile(`${cwd}/compose.yaml`, compose);
  // The replicas of the previous version stop shortly after an update.
  const serves = (text: string) =>
    until(`shop/web serves "${text}"`, async () => {
      return (await agent.cli(["exec", "shop/web", "cat", "/www/index.html"])).out === text;
    });
  await agent.load(busyboxImage({ text: "one" }), IMAGE);
  assert.equal((await agent.cli(["deploy"], { cwd })).code, 0);
  await agent.load(busyboxImage({ text: "two" }), IMAGE);
  const hostname = await agent.ok("exec", "shop/web", "sh", "-c", "hostname | tee /kept");
  await agent.ok("restart", "shop/web");
  assert.equal(await agent.ok("exec", "shop/web", "cat", "/kept", "/www/index.html"), `${hostname}one`);
  assert.equal((await agent.cli(["deploy"], { cwd })).code, 0);
  await serves("two");
  assert.equal(await agent.ok("exec", "shop/web", "hostname"), hostname);
  await agent.ok("rollback", "shop");
  await serves("one");
  await t.step("a moved tag arrives by pull and deploy, and not by restart", async () => {
    await using registry = await startRegistry();
    const push = (text: string) => registry.push(busyboxImage({ text }), "web:latest");
    const ok = async (command: string) => {
      const { code, out, err } = await agent.cli([command], { cwd });
      assert.equal(code, 0, err);
      return out;
    };
    await push("three");
    await using _served = await registry.serveOn(agent.host, REGISTRY);
    await Deno.writeTextFile(`${cwd}/compose.yaml`, compose.replace(IMAGE, `${REGISTRY}/web`));
    await ok("deploy");
    await push("four");
    await agent.ok("restart", "shop");
    assert.equal(await agent.ok("exec", "shop/web", "cat", "/www/index.html"), "three");
    await push("five");
    assert.match(await ok("pull"), /web: pulled/);
    assert.match(await ok("apps"), /a newer .*web exists/);
    await ok("deploy");
    await serves("five");
  });
  await projectSteps(t, { agent, image: IMAGE });
  await nameSteps(t, { agent, image: IMAGE });
});

Deno.test("a workload has the node's root, /sys, /dev and time zone", async () => {
  await using host = await TestHost.create({ ownMounts: true });
  await using agent = await LiveAgent.start({ host });
  // As systemd does.
  await host.run("mount", "--make-rshared", "/");
  await agent.load(busyboxImage(), IMAGE);
  await mountRoot(agent, IMAGE);
});
