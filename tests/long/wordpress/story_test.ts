/**
 * `make test-long NAME=wordpress/story`: the README's story with Debian's WordPress, which syncs no upload, and MariaDB. Docker has the containerd image
 * store, as in new installations, and no registry can be reached.
 *
 * @module
 */
import assert from "node:assert/strict";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { ADDRESS, SiteMachines } from "../../e2e/site/machines.ts";
import { Author, UPLOAD_AT_RISK_MS } from "./author.ts";
import { COMPOSE, installWordPress, wordPressImages } from "./project.ts";

Deno.test("WordPress moves in, and keeps posts and uploads through each power cut", async (t) => {
  await using site = await SiteMachines.start({ settings: { features: { "containerd-snapshotter": true } } });
  await using author = new Author(site.client, { address: ADDRESS, dir: site.dir });
  const digests: string[] = [];
  const isIntact = async () => {
    await author.isServed();
    await author.findsAll();
  };

  await site.step(t, "Docker runs WordPress", async () => {
    for (const [name, index] of Object.entries(await wordPressImages())) {
      await site.docker.load(index, name);
      digests.push(index.manifest.digest);
    }
    await site.runInDocker(COMPOSE);
    author.start(await installWordPress(site.docker));
  });
  await site.step(t, "three commands make a cluster, at whose address Docker serves", async () => {
    await site.formCluster();
    await isIntact();
    author.takeReport();
  });
  await site.step(t, "the fourth one moves it in, and ends once it can fail over", async () => {
    await site.moveIn();
    const stored = await Promise.all(site.agents.map((agent) => agent.ok("image", "list", "--json")));
    for (const digest of digests) {
      assert.ok(
        stored.filter((list) => list.includes(digest)).length >= 2,
        `two nodes have the index ${digest}`,
      );
    }
    await isIntact();
    console.log(author.takeReport());
  });
  for (const index of site.nodes.keys()) {
    await site.step(t, `n${index + 1} loses its power and returns`, async () => {
      // Mounts and repairs flush a volume, so some uploads must be newer than those, and yet old enough to count.
      await author.isServed({ forMs: 2.5 * UPLOAD_AT_RISK_MS });
      console.log(
        (await volumesOn(site.agents[0])).map(({ name, node }) => `${name} is on ${node}`).join(", "),
      );
      await site.withoutPower(index, async (cutAtMs) => {
        author.notePowerCut(cutAtMs);
        await isIntact();
      });
      await isIntact();
      console.log(author.takeReport());
    });
  }
});
