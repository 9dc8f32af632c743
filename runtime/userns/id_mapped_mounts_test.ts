import assert from "node:assert/strict";
import { planDirectoryMounts, planLayerMounts } from "./id_mapped_mounts.ts";

Deno.test("image layers are mounted read-only, and the writable layer by itself", () => {
  const overlay = {
    type: "overlay",
    source: "overlay",
    options: ["index=off", "workdir=/s/12/work", "upperdir=/s/12/fs", "lowerdir=/s/3/fs:/s/1/fs"],
  };
  assert.deepEqual(planLayerMounts(overlay, "/m"), {
    layers: [
      { source: "/s", target: "/m/image", isReadOnly: true },
      { source: "/s/12", target: "/m/writable", isReadOnly: false },
    ],
    mount: {
      ...overlay,
      options: [
        "index=off",
        "workdir=/m/writable/work",
        "upperdir=/m/writable/fs",
        "lowerdir=/m/image/3/fs:/m/image/1/fs",
      ],
    },
  });
});

Deno.test("a single layer is mounted by itself", () => {
  const oneLower = { type: "overlay", source: "overlay", options: ["lowerdir=/s/1/fs", "upperdir=/s/2/fs"] };
  assert.deepEqual(planLayerMounts(oneLower, "/m").mount.options, [
    "lowerdir=/m/image",
    "upperdir=/m/writable",
  ]);
  const copy = { type: "bind", source: "/s/1", options: ["rbind", "rw"] };
  assert.deepEqual(planLayerMounts(copy, "/m"), {
    layers: [{ source: "/s/1", target: "/m/writable", isReadOnly: false }],
    mount: { ...copy, source: "/m/writable" },
  });
});

Deno.test("directories that a container mounts are replaced, single files are not", () => {
  const file = { destination: "/etc/hosts", source: "/c/hosts", options: ["bind"] };
  const volume = { destination: "/data", source: "/v/1", options: ["rbind", "ro"] };
  assert.deepEqual(planDirectoryMounts([file, volume], "/m"), {
    directories: [{
      source: "/v/1",
      target: "/m/mount-0",
      isReadOnly: true,
      isRecursive: true,
      propagation: "rprivate",
    }],
    mounts: [file, { ...volume, source: "/m/mount-0" }],
  });
});
