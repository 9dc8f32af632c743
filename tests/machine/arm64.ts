/**
 * `make test-long NAME=arm64`: tests the released file on Debian 13 for arm64. The steps reach the system calls whose numbers and flags differ
 * from those of x86-64. The other two nodes have this host's CPU, so the volume also moves between architectures.
 *
 * @module
 */
import assert from "node:assert/strict";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { step } from "../e2e/support/live_cluster.ts";
import { buildIndex, busyboxImage, type TestImage } from "../support/images.ts";
import { startRegistry } from "../support/registry.ts";
import { Machine } from "./machine.ts";
import { assertPath } from "./mirror_path.ts";
import { Notes, SERVICE, VOLUME } from "./notes.ts";
import { joinMirrorAndVoter } from "./outside_nodes.ts";
import { INSTALLED_PACKAGES, installFile, REGISTRY } from "./readme.ts";

const PORT = 8080;
/** `web` serves a folder of the project through the proxy. Its page is what `db` has answered under its name. */
const SITE = `
services:
  web:
    image: busybox:1
    command: sh -c "until wget -O /www/index.html http://db:8080; do sleep 5; done; exec /bin/start"
    ports: [{ published: ${PORT}, target: 8080, app_protocol: http }]
    volumes: ["./www:/www"]
    depends_on: [db]
  db:
    image: busybox:1
    platform: linux/arm64
    command: sh -c "uname -m >/www/index.html; exec /bin/start"
`;
const NOTES = `
services:
  db: { image: "busybox:1", volumes: ["data:/data"] }
volumes:
  data: { x-hypercore: { copies: 2, min_copies: 1, size: 256m } }
`;

Deno.test("Hypercore works on Debian 13 for arm64", async (t) => {
  await using stack = new AsyncDisposableStack();
  const registry = stack.use(await startRegistry());
  const machine = stack.use(new Machine("trixie", { lan: "arm64", arch: "arm64" }));
  await machine.create([...INSTALLED_PACKAGES, "busybox-static"]);
  await registry.push(buildIndex([busyboxImage(), await armBusybox(machine)]), "library/busybox:1");
  await registry.serveOn(machine, REGISTRY);

  await step(t, "the README's commands install the released file", () => installFile(machine));
  await serveSite(t, machine);
  const flags = ["--registry-mirror", `docker.io=http://${REGISTRY}`, "--insecure-registry", REGISTRY];
  await keepVolume(t, machine, await joinMirrorAndVoter(machine, stack, flags));
});

async function serveSite(t: Deno.TestContext, machine: Machine): Promise<void> {
  const inSite = (script: string) => machine.run(`cd /srv/site; ${script}`);

  await step(t, "a Compose application serves, with its real folder", async () => {
    await machine.run("mkdir -p /srv/site/www");
    await inSite(`echo old >www/index.html; echo '${SITE}' >compose.yaml; hypercore up --yes`);
    assert.equal(await machine.page(PORT), "aarch64\n");
    await inSite("echo edited >www/index.html");
    assert.equal(await machine.page(PORT), "edited\n");
  });

  await step(t, "a container is confined, and cp writes to the folder", async () => {
    const seen = await inSite(`touch tool; chmod 755 tool; hypercore cp tool site/web:/www/tool
      hypercore exec site/web sh -c 'cat /proc/1/uid_map /proc/1/attr/current'`);
    assert.match(seen, /^ *0 +[1-9]\d* +\d+\n[^]*\(enforce\)$/m);
    assert.equal(await inSite("stat -c %a www/tool"), "755");
  });
}

async function keepVolume(t: Deno.TestContext, machine: Machine, mirror: LiveAgent): Promise<void> {
  const notes = new Notes(machine, mirror);
  const bringHome = async () => {
    if (await notes.holder() !== "vm") await mirror.ok("move", SERVICE, "--to", "vm");
    assert.equal(await notes.holder(), "vm");
    await notes.check();
    assert.match(await notes.sh("uname -m"), /^aarch64/);
  };

  await step(t, "it holds a mirrored volume, which grows", async () => {
    await Deno.writeTextFile(`${mirror.dir}/compose.yaml`, NOTES);
    await mirror.ok("deploy", "--yes", "-p", "notes", "-f", `${mirror.dir}/compose.yaml`);
    await bringHome();
    await assertPath(machine, mirror);
    await notes.addFiles();
    await mirror.ok("volume", "set", VOLUME, "--size", "512m");
    assert.ok(Number(await notes.sh("echo $(($(stat -f -c '%b * %S' /data)))")) > 400 << 20);
  });

  await step(t, "a backup reads a snapshot of the volume", async () => {
    await mirror.ok("volume", "backup", VOLUME);
    await mirror.ok("cp", "--at", "latest", `${SERVICE}:/data/lines`, `${mirror.dir}/lines`);
    assert.match(await Deno.readTextFile(`${mirror.dir}/lines`), /^line-\d/);
  });

  await step(t, "its power cut loses no confirmed write", async () => {
    await notes.writeDuring(() => machine.control("cut"));
    await notes.check();
  });

  await step(t, "after its boot, the site serves again, and the volume returns", async () => {
    await machine.control("boot");
    assert.equal(await machine.page(PORT), "aarch64\n");
    await bringHome();
    assert.match(await mirror.ok("volume", "compare", VOLUME), /is equal/);
  });
}

/** Returns {@linkcode busyboxImage} with the program from the machine's package mirror. */
async function armBusybox(machine: Machine): Promise<TestImage> {
  const script = 'dpkg-deb --fsys-tarfile "$0"/busybox-static_*.deb | tar -xO ./usr/bin/busybox';
  const { success, stdout } = await new Deno.Command("sh", {
    args: ["-c", script, machine.packagesDir],
    stderr: "inherit",
  }).output();
  assert.ok(success);
  return busyboxImage({
    platform: { os: "linux", architecture: "arm64" },
    layers: [{ "bin/busybox": { bytes: stdout, mode: 0o755 } }],
  });
}
