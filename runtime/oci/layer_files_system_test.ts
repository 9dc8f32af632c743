import assert from "node:assert/strict";
import { HostSpecBuilder } from "./mod.ts";
import { readUserFiles } from "./rootfs.ts";
import { LayerFiles } from "./layer_files.ts";

Deno.test("only the first read of an image's users loads functions of the C library", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hypercore-oci-" });
  const { dlopen } = Deno;
  let loads = 0;
  Deno.dlopen = ((...args: Parameters<typeof dlopen>) => {
    loads++;
    return dlopen(...args);
  }) as typeof dlopen;
  try {
    await Deno.mkdir(`${dir}/etc`);
    await Deno.writeTextFile(`${dir}/etc/passwd`, "app:x:1000:1000::/:/bin/sh\n");
    const layerFiles = new LayerFiles();
    const mounts = [{ type: "bind", source: dir, options: [] }];
    const specs = new HostSpecBuilder({ dir: `${dir}/specs`, containerdNamespace: "test", layerFiles });
    for (let i = 0; i < 3; i++) {
      assert.match((await readUserFiles(mounts, { isNeeded: true, layerFiles })).passwd, /^app:/);
      const container = {
        ...{
          id: `c${i}`,
          image: "test",
          milliCpus: 1000,
          memoryBytes: 1 << 24,
          pidsLimit: 10,
          hostname: "c",
        },
        ...{ env: [], args: ["/bin/true"], tty: false, stdin: false, labels: {} },
        runtime: { name: "runc", options: {} },
      };
      const image = { name: "test", config: { User: "app" } };
      await specs.build({ container, image, mounts, netnsPath: "/run/netns/none" });
      if (i === 0) loads = 0;
    }
    assert.equal(loads, 0);
  } finally {
    Deno.dlopen = dlopen;
    await Deno.remove(dir, { recursive: true });
  }
});
