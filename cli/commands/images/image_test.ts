import assert from "node:assert/strict";
import { type FakeApi, serveFakeApi } from "../../testing/fake_api.ts";
import { type CliWorld, runCli } from "../../testing/run_cli.ts";

Deno.test("image commands pull, load, list and remove", async () => {
  let loaded = 0;
  const names: string[] = [];
  const image = {
    name: "docker.io/library/web:1",
    digest: "sha256:00",
    sizeBytes: 3n,
    platform: "linux/amd64",
  };
  const images: FakeApi["images"] = {
    async *pull() {
      yield { event: { case: "image", value: image } };
    },
    async load(requests) {
      for await (const { data, name } of requests) {
        loaded += data.length;
        if (name !== "") names.push(name);
      }
      return { images: [image] };
    },
    listImages: () => ({ images: [image] }),
    removeImage: () => ({}),
  };
  await using api = await serveFakeApi({ images });
  const image_ = (args: string[], world?: CliWorld) =>
    runCli(["image", ...args, "--api", api.address], world);
  assert.equal((await image_(["pull", "web:1"])).out, "docker.io/library/web:1 sha256:00\n");
  assert.equal((await image_(["load"], { stdin: new Blob(["x".repeat(600_000)]).stream() })).code, 0);
  assert.equal(loaded, 600_000);
  assert.equal(JSON.parse((await image_(["list", "--json"])).out)[0].sizeBytes, 3);
  assert.equal((await image_(["rm", "web:1"])).out, "web:1\n");
  const archive = await Deno.makeTempFile();
  try {
    await Deno.writeFile(archive, new Uint8Array(600_000));
    const { out, err } = await image_(["load", "--name", "web", archive], { terminal: true });
    assert.equal(out, "docker.io/library/web:1 sha256:00\n");
    assert.match(err, /reading [\d.]+ KiB \/ 585.9 KiB\n[^]*unpacking\n/);
  } finally {
    await Deno.remove(archive);
  }
  assert.deepEqual(names, ["web"]);
  assert.match((await image_(["load", "/nonexistent"])).err, /^hypercore: Cannot load "\/nonexistent": /);
});
