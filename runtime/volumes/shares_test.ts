import assert from "node:assert/strict";
import { deviceOf, formatShareAddress, parseShareAddress } from "./share_address.ts";
import { kernelOptions } from "./shares.ts";

Deno.test("mount options cannot redirect a share, or enable setuid files and devices", () => {
  const options = "addr=a,ip=b,mountaddr=c,unc=//d/e,suid,dev,noatime,password=tea,,kettle,vers=3";
  assert.deepEqual(kernelOptions(options, "10.0.0.5"), {
    flags: 2 | 4 | 1024,
    data: "addr=10.0.0.5,password=tea,,kettle,vers=3",
  });
});

Deno.test("a share's address converts to the device of its file system", () => {
  for (
    const [share, device] of [
      [{ type: "nfs4", host: "fd00::5", path: "/a b" }, "[fd00::5]:/a b"],
      [{ type: "cifs", host: "nas", path: "/100%, Filme" }, "//nas/100%, Filme"],
    ] as const
  ) assert.equal(deviceOf(parseShareAddress(formatShareAddress(share))), device);
  for (const text of ["ext4://nas/a", "nfs:///a", "nfs://nas,addr=b/a"]) {
    assert.throws(() => parseShareAddress(text));
  }
});
