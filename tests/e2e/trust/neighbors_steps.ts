import assert from "node:assert/strict";
import { busyboxImage, ociLayoutTar } from "../../support/images.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

const BUILT = "hypercore.internal/bakery/bank";
/** Its build has the name of the image that all other workloads run. */
const COMPOSE = `
services:
  bank:
    build: .
    image: ${IMAGE}
    ports: ["8080"]
    healthcheck: {test: "true", interval: 1s}
    stop_grace_period: 0s
    x-hypercore: {domains: [bakery.example, "*.shops.example"]}
`;

export const steps: Steps = async (test, { agents: [n1, n2, n3], cluster }) => {
  const dir = `${n1.dir}/bakery`;
  const built = busyboxImage({ text: "marker" });
  const refusal = async (...args: string[]) => {
    const { code, err } = await n2.cli(args);
    assert.equal(code, 1, args.join(" "));
    return err;
  };

  await test.step("a build does not replace the image whose name it has", async () => {
    await Deno.mkdir(dir);
    await Deno.writeTextFile(`${dir}/compose.yaml`, COMPOSE);
    await Deno.writeFile(`${dir}/image.tar`, ociLayoutTar([{ name: IMAGE, image: built }]));
    // Stands in for the builder, which needs a daemon.
    const builder = `#!/bin/sh\n[ "$1" != image ] || exec /bin/cat ${dir}/image.tar\n`;
    await Deno.writeTextFile(`${dir}/docker`, builder, { mode: 0o755 });
    const env = { PATH: `${dir}:${Deno.env.get("PATH")}` };
    const { code, err } = await n1.cli(["deploy", "-f", `${dir}/compose.yaml`], { env });
    assert.equal(code, 0, err);
    await cluster.until("n2 serves it", async () => await n2.page("bakery--bank", 80) === "marker");
    assert.match(await n1.ok("run", "--rm", "--node", "n1", IMAGE, "cat", "/www/index.html"), /^Hello/);
  });

  await test.step("a build runs neither in another application, nor by its digest under another name", async () => {
    const run = (
      repository: string,
    ) => ["run", "--rm", "--node", "n3", `${repository}@${built.manifest.digest}`, "cat", "/www/index.html"];
    assert.equal(await n3.ok(...run(BUILT)), "marker");
    assert.match((await n3.cli(run("hypercore.internal/rival/web"))).err, /no reachable node has this build/);
    await Deno.writeTextFile(`${dir}/rival.yaml`, `services: {web: {image: ${BUILT}}}`);
    const deploy = ["deploy", "--dry-run", "-f", `${dir}/rival.yaml`, "-p"];
    await n2.ok(...deploy, "bakery");
    assert.match(await refusal(...deploy, "rival"), /belongs to application "bakery"/);
  });

  await test.step("an application keeps its names, domains and ports, and occupies no others", async () => {
    const spawn = ["spawn", "--dry-run", "--image", IMAGE];
    await n2.ok(...spawn, "--name", "bank-bakery", "--domain", "rival.example", "--ports", "443:8080");
    await n2.ok(...spawn, "--publish", "444:8080");
    for (const domain of ["www.bakery.example", "a.shops.example", "*.bakery.example", "*.example"]) {
      assert.match(await refusal(...spawn, "--domain", domain), /belongs to application "bakery"/);
    }
    assert.match(await refusal(...spawn, "--domain", "*.example.com"), /belongs to the cluster/);
    assert.match(
      await refusal(...spawn, "--name", "bakery--bank"),
      /reserved for the host names of services/,
    );
    assert.match(await refusal(...spawn, "--publish", "443:8080"), /belongs to application "bakery"/);
  });

  await test.step("no workload publishes a port of the agent, also not on loopback", async () => {
    for (const ports of ["7947:8080", "7000-7900:7000-7900", "[::1]:8001:8080"]) {
      const spawn = ["spawn", "--image", IMAGE, "--node", "n2", "--publish", ports];
      assert.match(await refusal(...spawn), /the agent itself reserves/);
    }
  });

  await n1.ok("remove", "bakery");
};
