/**
 * The README's story of moving a site in, by its commands.
 *
 * @module
 */
import assert from "node:assert/strict";
import { COMPOSE, siteImages } from "./guestbook.ts";
import { ADDRESS, SiteMachines, UPLOADS } from "./machines.ts";
import { Visitor } from "./visitor.ts";

/** Appends numbers to the file `$0` without syncing, and prints each that it has written. */
const COUNT_FOREVER = 'n=0; while n=$((n + 1)); echo $n >>"$0"; do echo $n; sleep 0.1; done';
/** A file in a folder and one in a volume of Docker, by their services. */
const COUNTERS = { web: "/uploads/.counter", db: "/var/lib/postgresql/data/.counter" };

Deno.test("a site moves from Docker to three nodes, and survives each of them", async (t) => {
  await using site = await SiteMachines.start();
  const visitor = new Visitor(site.client, ADDRESS);
  const isIntact = async () => {
    await visitor.isServed();
    await visitor.findsAll();
  };

  await site.step(t, "Docker runs the site", async () => {
    for (const [name, image] of Object.entries(await siteImages())) await site.docker.load(image, name);
    await site.runInDocker(COMPOSE);
  });
  await site.step(t, "three commands make a cluster, at whose address Docker serves", async () => {
    await site.formCluster();
    await visitor.isServed();
    visitor.takeReport();
  });
  await site.step(t, "the fourth one moves the site in, with all its data", async () => {
    const counting = Object.entries(COUNTERS).map(async ([service, path]) => ({
      service,
      path,
      written: await site.run(`docker exec site-${service}-1 sh -c '${COUNT_FOREVER}' ${path}`),
    }));
    const [counters] = await Promise.all([Promise.all(counting), site.moveIn()]);
    for (const { service, path, written } of counters) {
      assert.match(written.out, /^1\n/, written.err);
      const { out, err } = await site.run(`hypercore exec ${service} cat ${path}`);
      assert(out.startsWith(written.out), `unsynced writes are missing in ${path} ${err}`);
    }
    await isIntact();
    console.log(visitor.takeReport());
  });
  await site.step(t, "the project is covered, and the uploads are where they were", async () => {
    const { out, err } = await site.run(
      `mountpoint -q . && hypercore exec web touch /uploads/.new && rm ${UPLOADS}/.new && hypercore exec web test ! -e /uploads/.new && echo live`,
    );
    assert.equal(out, "live\n", err);
  });
  for (const index of site.nodes.keys()) {
    await site.step(t, `n${index + 1} loses its power and returns`, async () => {
      await site.withoutPower(index, isIntact);
      await isIntact();
      console.log(visitor.takeReport());
    });
  }
});
