import assert from "node:assert/strict";
import { busyboxImage, dockerArchiveTar, ociLayoutTar } from "../../support/images.ts";
import { writeTar } from "../../support/tar.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

const BUILT = "hypercore.internal/site/web";
/** The volume of the project's writable folder. */
const DATA = "site.data";
/** Too large to be sent with the application. */
const LARGE = "x".repeat(1 << 20);

export const steps: Steps = async (test, trust) => {
  const { agents: [n1] } = trust, dir = `${n1.dir}/pipeline`;
  const client = await trust.client("pipeline", "--role", "operate", "--scope", "site,site-job");
  const env = { HYPERCORE_TOKEN: client.token, PATH: `${dir}/bin:${Deno.env.get("PATH")}` };
  const ci = async (...args: string[]) => {
    const { code, out, err } = await n1.cli(
      args,
      args[0] === "up" ? { env } : { env: { HYPERCORE_TOKEN: client.token } },
    );
    return code === 0 ? out : Promise.reject(new Error(err));
  };
  const write = (path: string, data: string | Uint8Array) =>
    Deno.writeFile(`${dir}/${path}`, typeof data === "string" ? new TextEncoder().encode(data) : data, {
      mode: 0o755,
    });
  for (const directory of ["bin", "data", "conf", "large"]) {
    await Deno.mkdir(`${dir}/${directory}`, { recursive: true });
  }
  await write("bin/docker", `#!/bin/sh\n[ "$1" != image ] || exec cat ${dir}/image.tar\n`);
  await write("data/file", "rows");
  await write("large/file", LARGE);
  await write("Dockerfile", "FROM scratch\n");
  const web = {
    build: ".",
    cpus: 0.1,
    stop_signal: "SIGKILL",
    healthcheck: { test: ["CMD", "true"], interval: "1s" },
    deploy: { placement: { constraints: ["node.hostname==n2"] } },
    volumes: ["./data:/data", "./conf:/conf:ro", "./large:/large:ro", "./Dockerfile:/Dockerfile:ro"],
  };
  await write("compose.yaml", JSON.stringify({ name: "site", services: { web } }));

  await test.step("a scope deploys its builds and directories, and their edits", async () => {
    for (const text of ["first", "second"]) {
      await write("image.tar", ociLayoutTar([{ image: busyboxImage({ text }), name: "latest" }]));
      for (const path of ["large/edited", "conf/file"]) await write(path, `${text}\n`);
      await ci("up", "--build", "--no-in-place", "-f", `${dir}/compose.yaml`);
      const files = await ci(
        "exec",
        "site/web",
        "sh",
        "-c",
        "cat /data/file /large/edited /conf/file; wget -qO- 127.0.0.1:8080",
      );
      assert.match(files, new RegExp(`^rows(${text}\\s*){3}`));
    }
  });

  await test.step("only an administrator checks the project out, and goes on without building", async () => {
    const again = `${n1.dir}/pipeline-again`;
    await assert.rejects(ci("checkout", "site", again), /admin/);
    assert.match(await n1.ok("checkout", "site", again), /^missing: the build context \.$/m);
    assert.match(await n1.ok("audit"), /GetProject/);
    assert.equal(await Deno.readTextFile(`${again}/large/file`), LARGE);
    assert.match(
      await n1.ok("up", "-f", `${again}/compose.yaml`, "--no-build", "--no-in-place", "--yes"),
      // The only change is that Docker's socket may list the service once an administrator has deployed it.
      /^~ web +configure +visible through Docker's socket: false → true\n$/,
    );
  });

  await test.step("a scope reaches no volume or image of others", async () => {
    const stdin = writeTar({ log: { device: { major: 1, minor: 11 }, mode: 0o666 } });
    const imported = (name: string) => n1.cli(["volume", "import", name], { stdin, env });
    assert.equal((await n1.cli(["volume", "import", "sites.data"], { stdin })).code, 0);
    assert.deepEqual([...new Set((await ci("volume", "list")).match(/^\S+/gm))], ["NAME", DATA]);
    assert.match((await imported("sites.more")).err, /Cannot use volume/);
    assert.match((await imported("site./../../escape")).err, /letters, digits/);
    assert.equal((await imported("site_files")).code, 0);
    await ci("spawn", "--name", "site-job", "--image", BUILT, "--volume", "site_files:/files");
    await assert.rejects(
      ci("exec", "site-job", "head", "-c1", "/files/log"),
      /Permission denied|not permitted/,
    );
    const foreign = `type=image,source=hypercore.internal/sites/files.${"0".repeat(12)}@sha256:${
      "0".repeat(64)
    }`;
    await assert.rejects(
      ci("spawn", "--name", "site-job", "--image", BUILT, "--mount", `${foreign},target=/x,readonly`),
      /Cannot mount the files of/,
    );
    await ci("stop", "site-job", "--grace", "0");

    const images = () =>
      n1.ok("image", "list", "--json").then((text) => JSON.parse(text) as { name: string }[]);
    const others = async () => (await images()).filter(({ name }) => !name.startsWith(BUILT));
    const before = await others(), image = busyboxImage({ text: "third", compression: "none" });
    await write(
      "image.tar",
      dockerArchiveTar([{ image, names: [BUILT, IMAGE, "hypercore.internal/blog/web"] }]),
    );
    for (const name of [[], ["--name", IMAGE], ["--name", "hypercore.internal/sites/web"]]) {
      await assert.rejects(
        ci("image", "load", `${dir}/image.tar`, ...name),
        /only the builds of its applications/,
      );
    }
    assert.match(
      await ci("image", "load", `${dir}/image.tar`, "--name", BUILT),
      /^\S+site\/web:latest \S+\n$/,
    );
    assert.deepEqual(await others(), before);
  });

  await n1.ok("remove", "site");
  for (const name of ["sites.data", "site_files", DATA]) await n1.ok("volume", "remove", name);
};
