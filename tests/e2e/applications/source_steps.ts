import assert from "node:assert/strict";
import { MountCalls } from "../../../runtime/userns/mount_calls.ts";
import type { LiveAgent } from "../support/live_agent.ts";

/** Steps in which the sources of a running service's mounts change. `image` is a busybox. */
export async function sourceSteps(
  t: Deno.TestContext,
  { agent, image }: { agent: LiveAgent; image: string },
): Promise<void> {
  const directory = `${agent.dir}/site`;
  const disk = `${agent.dir}/site-disk`;
  const web = {
    image,
    volumes: ["./html:/html:ro", "./data:/data", "./site.conf:/site.conf", `${disk}:/disk`],
    stop_grace_period: "0s",
    healthcheck: { test: "true", interval: "1s" },
  };
  const clone = async (page: string) => {
    for (const name of ["html", "data"]) await Deno.mkdir(`${directory}/${name}`, { recursive: true });
    await Deno.writeTextFile(`${directory}/compose.yaml`, JSON.stringify({ services: { web } }));
    await Deno.writeTextFile(`${directory}/html/page`, "page");
    await Deno.writeTextFile(`${directory}/site.conf`, page);
  };
  const cli = (...args: string[]) => agent.cli(["-f", `${directory}/compose.yaml`, ...args]);
  const ok = (...args: string[]) => agent.ok("-f", `${directory}/compose.yaml`, ...args);
  const read = (...paths: string[]) => agent.ok("exec", "site/web", "cat", ...paths);
  const check = async () => (await agent.cli(["check", "site", "--json"])).out;
  await Deno.mkdir(disk);
  await Deno.writeTextFile(`${disk}/row`, "beneath");
  await clone("one");
  await ok("up", "--yes");

  await t.step("up recreates a service whose project was deleted and cloned again", async () => {
    await Deno.remove(directory, { recursive: true });
    await clone("two");
    assert.match(await check(), /web on \S+ still has the old \S+site\/html at \/html, which was deleted/);
    assert.match(await ok("up"), /^~ web +recreate$/m);
    assert.equal(await read("/html/page", "/site.conf"), "pagetwo");
    assert.doesNotMatch(await check(), /still has the old/);
    assert.match(await ok("up"), /^= web +keep$/m);
  });

  await t.step("up asks before it leaves the files of a writable mount behind", async () => {
    await Deno.writeTextFile(`${directory}/site.conf.new`, "three");
    await Deno.rename(`${directory}/site.conf.new`, `${directory}/site.conf`);
    await Deno.writeTextFile(`${directory}/data/row`, "row");
    await Deno.rename(`${directory}/data`, `${directory}/data.old`);
    const { code, err } = await cli("up");
    assert.equal(code, 2, err);
    assert.match(err, /^! web still has the old \S+ at \/data, which was moved to \S+site\/data\.old;/m);
    assert.match(err, /^= web still has the old \S+ at \/site\.conf, which was deleted or replaced;/m);
    assert.equal(await read("/data/row", "/site.conf"), "rowtwo");
  });

  await t.step("up switches to a file system that was mounted, and never away from one", async () => {
    const calls = new MountCalls();
    {
      using mounted = new DisposableStack();
      await new Deno.Command("mount", { args: ["-t", "tmpfs", "site-disk", disk] }).output();
      mounted.defer(() => calls.unmount(disk));
      await Deno.writeTextFile(`${disk}/row`, "disk");
      assert.match(await ok("up", "--yes"), /^! web .* at \/disk, which is now hidden .* "hypercore cp /m);
      assert.equal(await read("/disk/row", "/site.conf"), "diskthree");
    }
    assert.match(await check(), /at \/disk, whose file system \(site-disk\) was unmounted/);
    for (const args of [["up", "--yes", "--force-recreate"], ["restart"]]) {
      const { code, err } = await cli(...args);
      assert.equal(code, 1, err);
      assert.match(err, /was unmounted\. Mount that file system again\. .* "hypercore stop site\/web"/);
    }
    assert.equal(await read("/disk/row"), "disk");
    await agent.ok("stop", "site/web");
    const { code, err } = await cli("up", "--yes");
    assert.equal(code, 2, err);
    assert.match(err, /^! \S+site-disk was on a file system at \S+site-disk;/m);
    web.volumes.pop();
  });

  await t.step(
    "root's restart follows a link that only root can change, and keeps the container",
    async () => {
      const certificates = `${agent.dir}/certificates`;
      const renew = async (number: number) => {
        await Deno.writeTextFile(`${certificates}/archive/${number}.pem`, `certificate ${number} `);
        await Deno.symlink(`../archive/${number}.pem`, `${certificates}/live/new.pem`);
        await Deno.rename(`${certificates}/live/new.pem`, `${certificates}/live/site.pem`);
      };
      for (const name of ["archive", "live"]) {
        await Deno.mkdir(`${certificates}/${name}`, {
          recursive: true,
        });
      }
      await renew(1);
      web.volumes.push(`${certificates}/live/site.pem:/site.pem:ro`);
      await clone("four");
      await ok("up", "--yes");
      await agent.ok("exec", "site/web", "sh", "-c", "printf kept >/kept");
      await renew(2);
      await Deno.remove(`${certificates}/archive/1.pem`);
      await agent.ok("restart", "site");
      assert.equal(await read("/site.pem", "/kept"), "certificate 2 kept");
      assert.match(await ok("up", "--yes"), /^= web +keep$/m);
      await renew(3);
      assert.equal((await cli("up")).code, 2, "up needs consent to each new target");
      await ok("up", "--yes");
      assert.equal(await read("/site.pem"), "certificate 3 ");
      await renew(4);
      await Deno.chown(`${certificates}/live`, 1000, 1000);
      assert.equal((await cli("restart", "web.1")).code, 2);
      await ok("restart", "web.1", "--yes");
      assert.equal(await read("/site.pem"), "certificate 4 ");
    },
  );
  await ok("down");
}
