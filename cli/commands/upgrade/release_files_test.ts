import assert from "node:assert/strict";
import { chooseFiles, openRelease } from "./release_files.ts";

const PC = { name: "pc", platform: "linux/x86_64", isPackage: false };
const PI = { name: "pi", platform: "linux/aarch64", isPackage: false };
const names = [
  "SHA256SUMS",
  "hypercore-client-0.7.0.tgz",
  "hypercore-linux-amd64",
  "hypercore-linux-amd64-compiled",
  "hypercore-linux-arm64",
  "hypercore_1.0.0_arm64.deb",
];

Deno.test("each node gets the file for its CPU and its kind of installation", () => {
  assert.deepEqual(chooseFiles({ path: "r", names }, [PC, PI, { ...PI, isPackage: true }]), [
    "r/hypercore-linux-amd64",
    "r/hypercore-linux-arm64",
    "r/hypercore_1.0.0_arm64.deb",
  ]);
});

Deno.test("a directory must have exactly one file for each node", () => {
  assert.throws(
    () => chooseFiles({ path: "r", names }, [PI, { ...PC, isPackage: true }]),
    /pc needs the package hypercore_VERSION_amd64.deb; download it/,
  );
  assert.throws(
    () =>
      chooseFiles({ path: "r", names: [...names, "hypercore_0.9.0_arm64.deb"] }, [{
        ...PI,
        isPackage: true,
      }]),
    /there are hypercore_0.9.0_arm64.deb and hypercore_1.0.0_arm64.deb; keep only one/,
  );
});

Deno.test("a single file serves only nodes of one CPU and one kind", () => {
  assert.deepEqual(chooseFiles({ path: "new" }, [PI, PI]), ["new", "new"]);
  assert.throws(() => chooseFiles({ path: "new" }, [PC, PI]), /give --binary a directory/);
  assert.throws(() => chooseFiles({ path: "new" }, [PI, { ...PI, isPackage: true }]), /needs the package/);
  assert.throws(() => chooseFiles({ path: "r/hypercore-linux-amd64" }, [PI]), /pi needs .*-linux-arm64/);
});

Deno.test("--sha256 is refused for a directory", async () => {
  await assert.rejects(openRelease({ binary: ".", sha256: "0" }), /is a directory; put a SHA256SUMS/);
});
