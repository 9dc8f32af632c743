import assert from "node:assert/strict";
import { LARGE_FILE } from "../../../runtime/machine/ballast.ts";
import { loopDevices } from "../../support/disk.ts";
import { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { LiveAgent } from "../support/live_agent.ts";
import { Load } from "../support/load.ts";

const IMAGE = "test/web:1";
/** Memory of the misbehaving workloads, MiB. Their files count as well, because the disk is in memory. */
const MEMORY = "512";
/** Size of the disk with the workloads' files, MiB. */
const DISK_MIB = 400;
/** An address of the outside network at which nothing answers, so that connections stay open. */
const SILENT = "10.9.0.77";

Deno.test("a workload that exhausts a resource meets its limit, and its neighbor goes on serving", async (t) => {
  await using outside = await TestHost.create();
  await using agent = await LiveAgent.prepare({ flags: ["--disk-reserve", "25"] });
  await agent.host.connect(outside, { address: "10.9.0.1", peerAddress: "10.9.0.2" });
  await Deno.mkdir(agent.dataDir);
  await agent.host.run(
    "mount",
    "-t",
    "tmpfs",
    "-o",
    `size=${DISK_MIB}m,nr_inodes=8000`,
    "none",
    agent.dataDir,
  );
  await agent.run();
  await agent.load(busyboxImage(), IMAGE);
  const neighbor = await agent.spawn("--image-ref", IMAGE, "--mem", "64", "--ports", "8080:8080");
  await until("the neighbor serves", async () => (await agent.page(neighbor)).startsWith("Hello"));
  await using load = new Load([agent.host], `${neighbor}.example.com`);

  /** Starts a workload that runs a script once and then idles. */
  const spawn = (script: string, ...flags: string[]) =>
    agent.spawn(
      "--image-ref",
      IMAGE,
      "--mem",
      MEMORY,
      ...flags,
      "--",
      "/bin/sh",
      "-c",
      `${script}; exec sleep 1000`,
    );
  /** Returns the number that the script reports in its log. */
  const result = async (id: string): Promise<number> => {
    let found = NaN;
    await until(`${id} reports`, async () => {
      const log = await Deno.readTextFile(`${agent.dataDir}/logs/${id}.log`);
      found = Number(/^done (\d+)/m.exec(log)?.[1]);
      return !Number.isNaN(found);
    });
    return found;
  };
  /** Runs a script with two limits, each of which it reaches; returns what it got with each. */
  const compare = async (script: string, flag: string, limits: [number, number]) => {
    const ids = await Promise.all(limits.map((limit) => spawn(script, flag, String(limit))));
    const results = await Promise.all(ids.map(result));
    await load.until(2);
    await Promise.all(ids.map((id) => agent.ok("stop", "--grace", "0", id)));
    return results;
  };

  await t.step("processes", async () => {
    const fork = "(for i in $(seq 200); do sleep 1000 & done) 2>/dev/null; set -- /proc/[0-9]*; echo done $#";
    const [few, many] = await compare(fork, "--pids-limit", [30, 300]);
    assert.ok(few <= 30 && many > 200, `${few}, ${many}`);
  });

  await t.step("open files", async () => {
    // BusyBox's `tail` opens all files before it reads one, and reports those that it cannot open.
    const open = "mkdir /d; for i in $(seq 300); do : >/d/$i; done; " +
      "tail /d/* >/dev/null 2>/errors; echo done $(grep -c 'open' /errors)";
    const [few, many] = await compare(open, "--open-files-limit", [100, 1000]);
    assert.ok(few >= 200 && many === 0, `${few}, ${many} files are not opened`);
  });

  await t.step("connections", async () => {
    const connect = `for i in $(seq 100); do nc -w 1 ${SILENT} 80 & done 2>/dev/null; wait; echo done 1`;
    const open = async (limit: string) => {
      const id = await spawn(connect, "--connections-limit", limit);
      const { address } = JSON.parse(await agent.ok("inspect", id, "--json"));
      await result(id);
      const { stdout } = await agent.host.run("conntrack", "-L", "--orig-src", address);
      return stdout.trim().split("\n").length;
    };
    assert.deepEqual(await Promise.all(["20", "1000"].map(open)), [20, 100]);
    await load.until(2);
  });

  await t.step("memory", async () => {
    const id = await spawn("tail /dev/zero; echo done $?", "--mem", "32");
    assert.equal(await result(id), 137);
    await load.until(2);
  });

  const neighborWrites = () =>
    agent.ok("exec", neighbor, "sh", "-c", "dd if=/dev/zero of=/new bs=1M count=20 && rm /new");

  await t.step("with --disk, a workload gets no more bytes or inodes, and its neighbor writes", async () => {
    const inodes = "mkdir /d; n=0; while true >/d/$n; do n=$((n + 1)); done";
    const bytes = "cat /dev/zero >/file; cat /dev/zero >>/etc/hosts";
    const again = "while sleep 0.1; do cat /dev/zero >>/file; done";
    const script = `{ ${inodes}; ${bytes}; } 2>&-; echo done $n; ${again} 2>&-`;
    const id = await spawn(script, "--disk", "32m");
    const files = await result(id);
    assert.ok(files > 4_000 && files < 4_096, `${files} files`);
    await neighborWrites();
    await load.until(2);
    const sizes = (await agent.ok("exec", id, "stat", "-c", "%s", "/etc/hosts")).trim();
    assert.ok(Number(sizes) < 32 << 20 && Number(sizes) > 24 << 20, sizes);
    await until(
      "it has a warning",
      async () => /beyond which writes fail/.test(await agent.ok("inspect", id)),
    );
    await agent.ok("restart", "--grace", "0", id);
    await agent.ok("exec", id, "rm", "/d/0");
    const { code, err } = await agent.cli(["spawn", IMAGE, "--disk", `${DISK_MIB}m`]);
    assert.notEqual(code, 0);
    assert.match(err, /Cannot create a disk of 400\.0 MiB: the node has .* free besides its reserve/);
    await agent.ok("stop", "--grace", "0", id);
    await until("its loop device is free", () => loopDevices(agent.dataDir).length === 0);
  });

  await t.step("with --disk, a workload whose volume exceeds it is stopped", async () => {
    const write = "dd if=/dev/zero of=/data/file bs=1M count=20; echo done $?";
    const [id, larger] = await Promise.all(
      ["16m", "24m"].map((limit) => spawn(write, "--disk", limit, "--volume", `v${limit}:/data`)),
    );
    assert.match(await ended(id), /its volumes take \d+\.\d MiB, more than its limit of 16\.0 MiB/);
    assert.equal(await result(larger), 0);
    await agent.ok("exec", larger, "true");
    await agent.ok("stop", "--grace", "0", id, larger);
    for (const name of ["v16m", "v24m"]) await agent.ok("volume", "remove", name);
  });

  for (
    const [what, script] of Object.entries({
      "deleted files": "exec 3>/file; rm /file; cat /dev/zero >&3",
      "its /etc/hosts": "cat /dev/zero >>/etc/hosts",
    })
  ) {
    await t.step(`without --disk, a workload that fills the disk with ${what} is stopped`, async () => {
      await until(
        "space is held",
        () => Deno.stat(`${agent.dataDir}/${LARGE_FILE}`).then(({ size }) => size > 0, () => false),
      );
      const id = await spawn(`trap "" TERM; ${script}`, "--stop-timeout", "300");
      assert.match(await ended(id), /it was filling the disk of its node: its files take/);
      await neighborWrites();
      await agent.ok("stop", id);
    });
  }

  await t.step("without --disk, a workload that uses up the inodes is stopped", async () => {
    const id = await spawn("mkdir /d; for i in $(seq 6000); do true >/d/$i; done 2>&-");
    assert.match(await ended(id), /it was using up the inodes of its node's disk/);
    await neighborWrites();
  });

  async function ended(id: string): Promise<string> {
    let reason = "";
    await until("it is stopped", async () => {
      const { status, reason: last } = JSON.parse(await agent.ok("inspect", id, "--json"));
      reason = last;
      return status === "failed";
    });
    await load.until(2);
    return reason;
  }

  const { failures, answered } = await load.end();
  assert.deepEqual(failures, []);
  assert.ok(answered > 0);
});
