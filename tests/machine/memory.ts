/**
 * Tests a mirrored database on a machine whose memory is full. `HYPERCORE_STEPS=memory tools/test-machine.sh` runs only this.
 *
 * @module
 */
import assert from "node:assert/strict";
import { step } from "../e2e/support/live_cluster.ts";
import { laterQemuDir } from "../support/guest_kernel.ts";
import { busyboxImage } from "../support/images.ts";
import { postgresImage } from "../support/postgres.ts";
import { startRegistry } from "../support/registry.ts";
import { Machine } from "./machine.ts";
import { assertMirrorHasAll, assertUnharmed, MEMORY_MIB, PRESSURES } from "./memory_steps.ts";
import { installSlowPathDaemon } from "./mirror_path.ts";
import { joinMirrorAndVoter } from "./outside_nodes.ts";
import { INSTALLED_PACKAGES, REGISTRY, RELEASE, useRegistry } from "./readme.ts";
import { SmallSite } from "./small_site.ts";

Deno.test("a full memory on Debian 13 with 1 GB ends only the culprit", async (t) => {
  await using registry = await startRegistry();
  await registry.push(busyboxImage(), "library/busybox:1");
  await registry.push(await postgresImage(), "library/postgres:1");
  await using machine = new Machine("trixie", { lan: "memory-trixie" });
  machine.env.VM_MIB = String(MEMORY_MIB);
  machine.env.VM_EXTRA = INSTALLED_PACKAGES.join(" ");
  // QEMU 7.2 emulates the cipher of the mirror's connection at a quarter of the speed.
  machine.env.PATH = `${await laterQemuDir()}:${Deno.env.get("PATH")}`;
  await machine.create(["restic"]);
  await registry.serveOn(machine, REGISTRY);
  await useRegistry(machine);
  await machine.put(["hypercore-linux-amd64"], { from: RELEASE, to: "/root" });
  await machine.run("./hypercore-linux-amd64 install");
  await using nodes = new AsyncDisposableStack();
  const flags = ["--registry-mirror", `docker.io=http://${REGISTRY}`, "--insecure-registry", REGISTRY];
  const site = new SmallSite(machine, await joinMirrorAndVoter(machine, nodes, flags));

  await step(t, "the services start", async () => {
    await site.createDatabase();
    await site.startServices();
  });

  for (const path of Deno.env.get("VM_PATHS")?.split(" ") ?? ["one-trip", "two-trip"]) {
    await step(t, `${path}: the machine holds the database`, async () => {
      if (path === "two-trip") await installSlowPathDaemon(machine);
      await site.moveDatabase("vm");
      assert.match(await site.cli("volume", "list"), new RegExp(`has the ${path} path`));
      console.log(await machine.run("free --mebi"));
    });
    for (const [name, pressure] of Object.entries(PRESSURES)) {
      await step(t, `${path}: ${name}`, () => assertUnharmed(site, pressure));
    }
    await step(t, `${path}: the mirror has every commit, and the file`, () => assertMirrorHasAll(site));
  }
});
