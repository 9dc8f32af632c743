import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { PrivateContainerd } from "./private_containerd.ts";

Deno.test("a containerd of an earlier agent is still watched after a failed look at it", async () => {
  const dataDir = await Deno.makeTempDir({ prefix: "hypercore-containerd-" });
  const { readTextFileSync } = Deno;
  const keepAlive = setInterval(() => {}, 1_000); // the watch does not keep the process alive
  await using child = new Deno.Command("sh", {
    args: ["-c", "read line", "sh", "--config", `${dataDir}/containerd/config.toml`],
    stdin: "piped",
  }).spawn();
  try {
    await Deno.mkdir(`${dataDir}/containerd`);
    await Deno.writeTextFile(`${dataDir}/containerd/containerd.pid`, String(child.pid));
    const options = {
      dataDir,
      stateDir: dataDir,
      socket: `${dataDir}/socket`,
      binary: "containerd",
      path: "",
    };
    const found = await new PrivateContainerd(options).running();
    assert.equal(found?.pid, child.pid);
    await new Promise<void>((resolve) => {
      Deno.readTextFileSync = () => {
        resolve();
        throw new Error("Too many open files (os error 24)");
      };
    });
    Deno.readTextFileSync = readTextFileSync;
    await setImmediate(); // until the failure is handled
    assert.equal(found.hasEnded, false);
    await child.stdin.close();
    await found.ended;
  } finally {
    Deno.readTextFileSync = readTextFileSync;
    clearInterval(keepAlive);
    await Deno.remove(dataDir, { recursive: true });
  }
});
