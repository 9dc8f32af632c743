import assert from "node:assert/strict";
import { HostSpecBuilder } from "./mod.ts";
import { LayerFiles } from "./layer_files.ts";
import type { SpecMount } from "./spec.ts";

Deno.test("a container's own file replaces the default one, such as /etc/hosts", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hypercore-oci-" });
  try {
    const layerFiles = new LayerFiles();
    const specs = new HostSpecBuilder({ dir, containerdNamespace: "test", layerFiles });
    const own = ["/etc/resolv.conf", "/etc/hosts", "/etc/hostname", "/etc"].map((destination): SpecMount => ({
      destination,
      type: "bind",
      source: `/own${destination}`,
      options: ["bind"],
    }));
    const { spec } = await specs.build({
      container: {
        id: "c",
        image: "test",
        milliCpus: 1000,
        memoryBytes: 1 << 24,
        pidsLimit: 10,
        env: [],
        args: ["/bin/true"],
        tty: false,
        stdin: false,
        hostname: "c",
        runtime: { name: "runc", options: {} },
        labels: {},
      },
      image: { name: "test", config: {} },
      netnsPath: "/run/netns/none",
      mounts: [],
      ownMounts: own,
    });
    const mounted = (spec.mounts as SpecMount[]).filter(({ destination }) => destination.startsWith("/etc"));
    assert.deepEqual(
      mounted.map(({ source }) => source),
      ["/own/etc", "/own/etc/hostname", "/own/etc/hosts", "/own/etc/resolv.conf"],
    );
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
