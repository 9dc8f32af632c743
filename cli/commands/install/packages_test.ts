import assert from "node:assert/strict";
import { basename } from "node:path";
import { AGENT_PACKAGES } from "../../../runtime/machine/host_packages.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { Io } from "../../io.ts";
import { missingPackages } from "./machine.ts";
import { installPackages, type PackageOptions } from "./packages.ts";

/** Returns the calls of apt-get on a machine that lacks some programs, and the error, if any. `typed` is the answer at a terminal. */
async function outcome(
  lacks: string,
  { typed, ...options }: Partial<PackageOptions> & { typed?: string } = {},
) {
  const calls: string[] = [];
  const print = () => Promise.resolve();
  const stdin = () => new Blob([`${typed}\n`]).stream();
  await installPackages({
    io: fake<Io>({ out: print, err: print, stdin, stdinIsTerminal: typed !== undefined }),
    exists: (path) => !lacks.split(" ").includes(basename(path)),
    needsWireGuard: false,
    run({ program, args }) {
      if (program === "apt-get") calls.push(args.filter((arg) => !arg.startsWith("--")).join(" "));
      return Promise.resolve({ code: 0, stdout: "", stderr: "" });
    },
    ...options,
  }).catch((error) => calls.push(error.message));
  return calls.join("; ");
}

Deno.test("install gets missing packages only after a yes", async () => {
  for (const consent of [{ typed: "y" }, { yes: true }]) {
    assert.equal(await outcome("nft restic", consent), "update; install nftables; install restic");
    assert.equal(await outcome("", consent), "");
  }
  for (const refusal of [{ typed: "n" }, { typed: "" }, {}]) {
    assert.equal(
      await outcome("nft restic", refusal),
      "Cannot install: this machine lacks nftables; --yes installs them",
    );
  }
  assert.equal(await outcome("nft", { dryRun: true, yes: true }), "");
});

Deno.test("install goes on without recommended packages, but a joining node needs WireGuard", async () => {
  assert.equal(await outcome("wg restic"), "");
  assert.match(await outcome("wg restic", { needsWireGuard: true }), /lacks wireguard-tools;/);
  assert.equal(await outcome("wg", { needsWireGuard: true, yes: true }), "update; install wireguard-tools");
});

Deno.test("install warns of a recommended package that apt cannot install, and gets the others", async () => {
  const installed: string[] = [];
  let warnings = "";
  const io = fake<Io>({
    out: () => Promise.resolve(),
    err: (text) => Promise.resolve(void (warnings += text)),
  });
  const run: PackageOptions["run"] = ({ args }) => {
    const code = args[0] === "install" && args.includes("restic") ? 100 : 0;
    if (code === 0 && args[0] === "install") installed.push(...args.slice(1).filter((arg) => arg[0] !== "-"));
    return Promise.resolve({ code, stdout: "", stderr: "E: Unable to locate package restic\n" });
  };
  assert.equal(await outcome("nft restic catatonit", { yes: true, run, io }), "");
  assert.deepEqual(installed, ["nftables", "catatonit"]);
  assert.match(warnings, /^warning: continuing without restic, which is only for backups: .* locate package/);
});

Deno.test("the package of the storage daemon depends on the release", async () => {
  const on = (debianVersion: string) => outcome("qemu-storage-daemon", { debianVersion, yes: true });
  assert.equal(await on("13.1\n"), "update; install qemu-utils");
  for (const version of ["12.9\n", "trixie/sid\n"]) {
    assert.match(await on(version), /qemu-system-common; install qemu-utils$/);
  }
});

Deno.test("install says why it cannot get packages", async () => {
  assert.match(await outcome("apt-get runc", { yes: true }), /^Cannot install: .* runc; there is no apt-get/);
  const run = () => Promise.resolve({ code: 100, stdout: "", stderr: "E: no space\n" });
  assert.match(
    await outcome("runc", { yes: true, run }),
    /^Cannot install the packages: .* failed: no space$/,
  );
});

Deno.test("each package that install gets is also kept from removal, unless it is essential", async () => {
  const all = missingPackages(() => false, { needsWireGuard: true });
  const lacks = "update-ca-certificates ssh restic catatonit qemu-storage-daemon";
  const recommended = (await outcome(lacks, { yes: true })).split("; install ").slice(1);
  const unkept = [...all, ...recommended].filter((name) => !AGENT_PACKAGES.includes(name));
  assert.deepEqual(unkept, ["e2fsprogs", "mount", "perl-base"]);
});
