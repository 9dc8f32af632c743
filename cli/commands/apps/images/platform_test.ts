import assert from "node:assert/strict";
import { against } from "../../../testing/against.ts";
import type { FakeApi } from "../../../testing/fake_api.ts";

Deno.test("the builder gets the platform of the build, or else of the service, or else of the nodes", async () => {
  using stack = new DisposableStack();
  const dir = stack.adopt(Deno.makeTempDirSync(), (dir) => Deno.removeSync(dir, { recursive: true }));
  stack.adopt(Deno.env.get("PATH")!, (path) => Deno.env.set("PATH", path));
  Deno.env.set("PATH", dir);
  const docker = '#!/bin/sh\n[ "$1" = version ] || { echo "$*"; exit 1; }\n';
  Deno.writeTextFileSync(`${dir}/docker`, docker, { mode: 0o755 });
  const flagsFor = async (keys: string, images: FakeApi["images"]) => {
    Deno.writeTextFileSync(`${dir}/compose.yaml`, `name: shop\nservices: {web: {${keys}}}`);
    const { err } = await against({ images, cluster: { list: () => ({}) }, volumes: { list: () => ({}) } }, [
      "build",
    ], { cwd: dir, env: { PATH: dir } });
    return /^build (.*?) ?--tag/m.exec(err)?.[1] ?? err;
  };
  const images = { choosePlatform: () => ({ platform: "linux/arm64" }) };
  assert.equal(await flagsFor("build: {platforms: [linux/amd64/v3]}", images), "--platform linux/amd64/v3");
  assert.equal(await flagsFor("build: ., platform: linux/x86_64", images), "--platform linux/amd64");
  assert.equal(await flagsFor("build: .", images), "--platform linux/arm64");
  assert.equal(await flagsFor("build: .", {}), "");
});
