import assert from "node:assert/strict";
import { BALLAST_DIR } from "../../../runtime/machine/ballast.ts";
import { DiskNode } from "../../support/disk_node.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";

const COMPOSE = "services: { db: { image: box:1, command: [sleep, '9999'], stop_grace_period: 0s } }";
const SMALL = ["box:1", "--cpu", "0.1", "--mem", "32", "--stop-timeout", "0"];
/** Takes every block that becomes free. */
const HOG = [
  "sh",
  "-c",
  "until [ -e /data/go ]; do sleep 0.1; done; while :; do cat /dev/zero >>/data/all; done 2>&-",
];

Deno.test("a node with a full disk starts, serves, frees space and recovers", async (t) => {
  await using node = await DiskNode.create({ sizeBytes: 160 << 20 });
  const { disk } = node;
  let agent = await node.powerOn();
  const ballastFiles = () => [...Deno.readDirSync(`${agent.dataDir}/${BALLAST_DIR}`)].length;
  await agent.load(busyboxImage({ text: "hello" }), "box:1");
  await agent.load(busyboxImage({ text: "other" }), "other:1");
  const web = await agent.spawn(...SMALL, "--ports", "8080:8080");
  const own = await agent.spawn(...SMALL, "--disk", "16m", "--disk-rate", "1g", "--", "sleep", "9999");
  await agent.spawn(...SMALL, "--name", "hog", "--volume", "hog:/data", "--", ...HOG);
  await Deno.writeTextFile(`${agent.dir}/compose.yaml`, COMPOSE);
  const deploy = ["deploy", "--file", `${agent.dir}/compose.yaml`, "--project-name", "shop"];
  await agent.ok(...deploy);
  const serves = () => until("the page is served", async () => (await agent.page(web)).includes("hello"));
  const fill = async () => {
    await disk.fillInodes();
    await disk.fill();
  };

  await t.step("the agent and containerd start again, and log no wrong reason", async () => {
    await agent.end("SIGTERM");
    await disk.fill();
    await agent.run();
    await serves();
    const log = await Deno.readTextFile(agent.logFile);
    assert.match(log, /the disk is full/);
    assert.doesNotMatch(log, /limits are not enforced|ERROR/i);
  });

  await t.step("new data is refused with the reason and the way out", async () => {
    for (const args of [["spawn", ...SMALL], ["secret", "set", "key"], deploy]) {
      const { code, err } = await agent.cli(args, args[0] === "secret" ? { stdin: "text" } : {});
      assert.notEqual(code, 0);
      assert.match(err, /the node's disk is full; free space with `remove`/);
    }
  });

  await t.step("each command that frees space works without a free block or inode", async () => {
    for (const args of [["image", "rm", "other:1"], ["remove", "shop"]]) {
      await fill();
      await agent.ok(...args);
    }
    await Deno.writeTextFile(`${agent.dataDir}/volumes/hog/data/go`, "");
    await fill();
    await agent.ok("stop", "hog");
    await fill();
    await agent.ok("volume", "remove", "hog");
    assert.deepEqual((await agent.list()).map(({ id }) => id).sort(), [web, own].sort());
  });

  await t.step("workloads start after a boot, and one with --disk has what it has synced", async () => {
    await fill();
    await agent.ok("exec", own, "dd", "if=/dev/zero", "of=/file", "bs=1M", "count=8", "conv=fsync");
    await node.powerCut();
    await fill();
    agent = await node.powerOn();
    await serves();
    await until("it runs", async () => (await agent.cli(["exec", own, "true"])).code === 0);
    const script = "wc -c </file; dd if=/dev/zero of=/more bs=1M count=9 2>&1 | grep -c 'No space'";
    assert.equal((await agent.ok("exec", own, "sh", "-c", script)).trim(), `${8 << 20}\n1`);
  });

  await t.step("the node accepts workloads once space is free", async () => {
    const before = ballastFiles();
    await disk.free();
    await until("the ballast is restored", () => ballastFiles() > before);
    await agent.spawn(...SMALL, "--", "sleep", "9999");
  });
});
