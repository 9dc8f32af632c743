import assert from "node:assert/strict";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { writtenVolumes } from "./written_volumes.ts";

Deno.test("a workload writes to its volumes, and to the managed directories that it binds", async () => {
  const directories = ["shop", "wiki", "blog", "sites/a"].map((name) => ({
    path: `/srv/${name}`,
    volume: name,
  }));
  const mounts: ContainerMount[] = [
    { type: "volume", name: "pg", target: "/pg", isReadOnly: false },
    { type: "volume", name: "docs", target: "/docs", isReadOnly: true },
    { type: "bind", source: "/srv/shop/uploads", target: "/uploads", isReadOnly: false },
    { type: "bind", source: "/srv/wiki", target: "/wiki", isReadOnly: true },
    { type: "bind", source: "/srv/sites", target: "/sites", isReadOnly: false },
  ];
  assert.deepEqual(await writtenVolumes(mounts, directories), ["pg", "shop", "sites/a"]);
});
