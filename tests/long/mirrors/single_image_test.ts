import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import { BASE_IMAGE, loadBaseImage } from "../../faults/confirmed_writes.ts";
import { DiskNode } from "../../support/disk_node.ts";
import { until } from "../../support/until.ts";

const FILL =
  "busybox dd if=/dev/urandom of=large bs=1M count=96 && busybox md5sum large >sums && sync large sums";

Deno.test("a volume of a single machine gets snapshots, whatever fails meanwhile", async ({ step }) => {
  await using node = await DiskNode.create({ flags: ["--profile", "lan"] });
  await loadBaseImage(await node.powerOn());
  const server = "echo >>/data/starts; trap exit TERM; while :; do date >/data/beat; sleep 0.2; done";
  const id = await node.agent.spawn(
    "--restart",
    "always",
    "--volume",
    "pg:/data",
    BASE_IMAGE,
    "--",
    "sh",
    "-c",
    server,
  );
  const inside = (script: string) => node.agent.cli(["exec", id, "--", "sh", "-c", `cd /data && ${script}`]);
  const untilIntact = () =>
    until("it runs on its data", async () => (await inside("busybox md5sum -c sums")).code === 0);
  const dir = `${node.agent.dataDir}/volumes`, starts = () => Deno.statSync(`${dir}/pg/data/starts`).size;
  const images = () => existsSync(`${dir}/.mirrors`) ? readdirSync(`${dir}/.mirrors`) : [];
  const convertDuring = async (fault: () => Promise<unknown>) => {
    const outcome = node.agent.cli(["volume", "set", "pg", "--snapshots"]);
    const isFilling = (name: string) =>
      name.endsWith(".img") && Deno.statSync(`${dir}/.mirrors/${name}`).blocks! * 512 > 8 << 20;
    await until("the image is being filled", () => images().some(isFilling), undefined, { isUrgent: true });
    await fault();
    return await outcome;
  };
  assert.equal((await inside(FILL)).code, 0);

  await step("a disk that fills ends the conversion, and stops nothing", async () => {
    const outcome = await convertDuring(() => node.disk.fill()).finally(() => node.disk.free());
    assert.match(JSON.stringify(outcome), /the disk of its node has filled up/);
    assert.deepEqual([starts(), images()], [1, []]);
  });

  await step("the next agent completes the conversion of a killed one", async () => {
    await convertDuring(() => node.agent.end("SIGKILL"));
    await node.agent.run();
    await until("it is converted", () => existsSync(`${dir}/pg/single`));
    await untilIntact();
    assert.deepEqual([starts(), images().length], [2, 1]);
  });

  await step("it is mounted after a power cut, and takes a size", async () => {
    await node.powerCut();
    await node.powerOn();
    await untilIntact();
    await node.agent.ok("volume", "set", "pg", "--size", "2g");
    assert.match(await node.agent.ok("volume", "list"), /pg \(a disk image of 2.*\): has snapshots/);
    await untilIntact();
  });

  await step("it becomes a folder again", async () => {
    await node.agent.ok("volume", "set", "pg", "--no-snapshots");
    await untilIntact();
    assert.deepEqual(images(), []);
  });
});
