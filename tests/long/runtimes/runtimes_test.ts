import assert from "node:assert/strict";
import { until } from "../../support/until.ts";
import { IMAGE, sharedAgent } from "../../e2e/support/shared_agent.ts";

Deno.test("a gVisor workload serves its page, supports exec and leaves nothing", async () => {
  const agent = await sharedAgent();
  const before = await agent.inventory();
  const id = await agent.spawn(
    "--image-ref",
    IMAGE,
    "--runtime",
    "runsc",
    "--network",
    "lab",
    "--init",
    "--mem",
    "256",
    "--ports",
    "8080:8080",
  );
  await until("the page comes", async () => (await agent.page(id)).startsWith("Hello"));
  assert.equal((await agent.list())[0].runtime, "runsc");
  // The response comes from gVisor's kernel, not the host's.
  const version = await agent.ok("exec", id, "cat", "/proc/version");
  assert.doesNotMatch(version, new RegExp(Deno.osRelease().replaceAll(".", "\\.")));
  assert.equal((await agent.cli(["exec", id, "sh", "-c", "exit 7"])).code, 7);
  assert.match(await agent.ok("exec", id, "nslookup", "-type=a", `${id}.`, "127.0.0.11"), /^Name:/m);
  const piped = await agent.cli(["exec", "-i", id, "cat"], { stdin: "through the sandbox" });
  assert.deepEqual(piped, { code: 0, out: "through the sandbox", err: "" });
  await until("its line is in the log", async () => (await agent.ok("logs", id)).includes("serving on port"));
  await agent.ok("stop", id);
  assert.deepEqual(await agent.inventory(), before);
});

Deno.test("a crun workload serves its page, restarts, supports exec and leaves nothing", async () => {
  const agent = await sharedAgent();
  const before = await agent.inventory();
  const id = await agent.spawn(
    "--image-ref",
    IMAGE,
    "--runtime",
    "crun",
    "--mem",
    "64",
    "--ports",
    "8080:8080",
  );
  const serves = () => until("the page comes", async () => (await agent.page(id)).startsWith("Hello"));
  await serves();
  const [{ runtime }] = await agent.list();
  assert.equal(runtime, "crun");
  const { code, out } = await agent.cli(["exec", "-i", id, "sh", "-c", "cat; exit 7"], { stdin: "text" });
  assert.deepEqual([code, out], [7, "text"]);
  await agent.ok("restart", id);
  await serves();
  await agent.ok("stop", id);
  assert.deepEqual(await agent.inventory(), before);
});

Deno.test("a missing runtime is reported in one line", async () => {
  const agent = await sharedAgent();
  const before = await agent.inventory();
  const table: [string[], RegExp][] = [
    [["--runtime", "kata"], /runtime "kata": .*neither a known runtime/],
    [["--runtime", "firecracker"], /runtime "firecracker": .*--provider/],
    [["--runtime", "cloud-hypervisor"], /runtime "cloud-hypervisor": .*--provider/],
    [["--runtime", "nonsense"], /runtime "nonsense": .*neither a known runtime/],
    [
      ["--runtime", "io.containerd.absent.v9"],
      /runtime "io\.containerd\.absent\.v9": .*containerd-shim-absent-v9/,
    ],
    [["--runtime", "../../bin/sh"], /runtime/],
    [["--provider", "firecracker", "--volume", "data:/data"], /runtime "vm": Firecracker has no virtiofs/],
    [["--runtime", "vm", "--runtime-option", "kernel=/boot/absent"], /runtime "vm": /],
    [["--runtime", "runsc", "--runtime-option", "platform=nonsense"], /no platform "nonsense"/],
    [["--runtime", "runc", "--runtime-option", "BinaryName=\/bin\/sh"], /unknown option "BinaryName"/],
  ];
  for (const [flags, message] of table) {
    const { code, out, err } = await agent.cli(["spawn", "--image-ref", IMAGE, "--mem", "64", ...flags]);
    assert.equal(code, 1, flags.join(" ") + err);
    assert.equal(out, "");
    assert.match(err, message);
    assert.equal(err.trim().split("\n").length, 1, err);
  }
  assert.deepEqual(await agent.inventory(), before);
});
