import assert from "node:assert/strict";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { codeBlocks } from "../../support/documents.ts";
import { BOOT_TIMEOUT_MS, vmFlags } from "../../support/guest_kernel.ts";
import { busyboxImage } from "../../support/images.ts";
import { SandboxClient } from "../../support/sandbox_client.ts";
import { until } from "../../support/until.ts";
import { POOL } from "./setup.ts";

const LINES = codeBlocks("docs/guides/sandboxes.md").filter(({ language }) => language === "console")
  .flatMap(({ text }) => text.trimEnd().split("\n"));
const [CREATE_TOKEN, ...COMMANDS] = LINES.flatMap((line) => line.startsWith("$ ") ? line.slice(2) : []);
const OUTPUT = LINES.filter((line) => !line.startsWith("$ ")).join("");

for (const runtime of ["runc", "vm"]) {
  Deno.test(`the guide's commands print what it shows, with ${runtime} on another node`, async () => {
    const flags = runtime === "vm" ? await vmFlags() : [];
    await using cluster = await LiveCluster.start(2, { flagsOf: (i) => i === 1 ? flags : [] });
    const [n1, n2] = cluster.agents;
    await n2.load(busyboxImage(), "busybox:1");
    await n1.ok("node", "cordon", "n1");
    const sizes = ["--pool", "4", "--mem", "128", "--disk", "64m"];
    await n2.ok("spawn", "busybox:1", "--name", POOL, "--runtime", runtime, ...sizes);
    const [, words] = /hypercore (.*)\)/.exec(CREATE_TOKEN) ?? [];
    const token = (await n1.ok(...words.replaceAll("'", "").split(" "))).trim();
    const isFull = async () =>
      (await n2.metrics()).includes(`hypercore_pool_ready_members{pool="${POOL}"} 4`);
    await until("the pool is full", isFull, BOOT_TIMEOUT_MS);
    const { code, stdout, stderr } = await n1.host.runCommand({
      program: "bash",
      args: ["-ec", [`cd ${n1.dir}`, ...COMMANDS].join("\n")],
      env: { HYPERCORE_TOKEN: token },
      timeoutMs: BOOT_TIMEOUT_MS,
    });
    assert.deepEqual([code, stdout.replaceAll("\n", ""), stderr], [0, OUTPUT, ""]);
    assert.equal((await SandboxClient.on(n2, token).list()).length, 3);
    await n1.ok("stop", POOL);
  });
}
