import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";
import { laterQemuDir } from "../../support/guest_kernel.ts";
import { until } from "../../support/until.ts";
import { vmBench } from "../../../runtime/vm/testing.ts";

const MARK = "only-in-the-memory-of-the-guest";

/** Counts in its memory, and appends the number to a file that stays open, at each SIGUSR1. Saves it at its stop. */
const COUNTER = `mark=${MARK}; exec 3>/data/open; count=0
  trap 'count=$((count + 1)); echo $count >&3; echo counted $count' USR1
  trap 'echo $count >/data/saved; exit 0' TERM
  httpd -p 80 -h /etc; echo ready; sleep 9999 & while :; do wait; done`;

Deno.test("a virtual machine is suspended to a file, and resumes", async (t) => {
  await using bench = await vmBench({ programs: await laterQemuDir() });
  const { engine, folder, site } = bench;
  const id = bench.id();
  const file = `${site.dir}/data/vm-memory/${id}/memory.age`;
  const secret = (text: string) => [
    {
      target: "/run/key",
      data: new TextEncoder().encode(text),
      uid: 0,
      gid: 0,
      mode: 0o400,
      isDirectory: false,
    },
  ];
  const files = secret("hush");
  const { address } = await engine.create(bench.spec(id, {
    args: ["sh", "-c", COUNTER],
    memoryBytes: 32 << 20,
    mounts: [{ type: "bind", source: folder, target: "/data", isReadOnly: false }],
    security: { capabilities: ["CAP_SYS_TIME", "CAP_DAC_OVERRIDE"] },
    files,
  }));
  const run = async (script: string) => {
    await using session = await engine.exec(id, { args: ["sh", "-c", script] });
    return (await Array.fromAsync(session.output, ({ data }) => new TextDecoder().decode(data))).join("");
  };
  const logs = (text: string) =>
    until(`it logs "${text}"`, async () => {
      const parts = await Array.fromAsync(engine.logs(id), ({ data }) => new TextDecoder().decode(data));
      return parts.join("").endsWith(`${text}\n`);
    });
  const suspend = async () => assert.equal(await engine.suspend(id), undefined);
  await logs("ready");
  await run("kill -USR1 1; date -s @1000000000");
  await logs("counted 1");

  await t.step("only an encrypted file remains of the machine", async () => {
    await suspend();
    await suspend();
    assert.equal((await engine.get(id)).status, "suspended");
    for (const name of ["qemu", "virtiofsd"]) assert.throws(() => bench.pidOf(id, name));
    assert.throws(() =>
      execFileSync("grep", [
        "-rqs",
        "-D",
        "skip",
        "AGE-SECRET-KEY",
        `${site.dir}/data/vm-memory`,
        `${site.dir}/state/vms`,
      ])
    );
    assert.throws(() => execFileSync("grep", ["-q", MARK, file]), { status: 1 });
    await assert.rejects(run("true"), /it is not running/);
  });

  await t.step("it resumes once, with memory, open files, log, network and the node's time", async () => {
    const beforeSeconds = Math.floor(Date.now() / 1000);
    assert.equal(await engine.wake(id, { files }), undefined);
    const [key, seconds] = (await run("kill -USR1 1; cat /run/key; date '+ %s'")).split(" ");
    assert.equal(key, "hush");
    assert.ok(Number(seconds) >= beforeSeconds);
    await logs("counted 2");
    assert.equal(await Deno.readTextFile(`${folder}/open`), "1\n2\n");
    assert.equal((await site.host.run("curl", "-fsm60", `http://${address}/hostname`)).stdout, `${id}\n`);
    await until("the file is gone", () => !existsSync(file));
  });

  await t.step("it keeps running if a deleted file is open, or if the disk is full", async () => {
    await Deno.rename(`${folder}/open`, `${folder}/other`);
    await Deno.symlink("/dev/full", file);
    assert.match((await engine.suspend(id))!, /cannot be written to the node's disk/);
    await run(
      "kill -USR1 1; echo >/held; (exec 4</held; rm /held; exec sleep 999) >/dev/null 2>&1 & echo $! >/data/pid; while [ -e /held ]; do :; done",
    );
    await logs("counted 3");
    assert.equal(await engine.suspend(id), "a deleted file is open");
    await run("kill $(cat /data/pid)");
    assert.equal(await Deno.readTextFile(`${folder}/other`), "1\n2\n3\n");
  });

  await t.step("a stop resumes it, so that its process can save its data", async () => {
    await suspend();
    assert.equal(await engine.wake(id, { files: secret("other") }), "a secret has changed");
    await engine.end(id, { graceMs: 600_000 });
    assert.equal(await Deno.readTextFile(`${folder}/saved`), "3\n");
  });

  await t.step("it does not resume after a write to its volume, and its removal leaves no file", async () => {
    await engine.restart(id, { files });
    await logs("ready");
    await suspend();
    await Deno.writeTextFile(`${folder}/saved`, "4\n");
    assert.equal(await engine.wake(id, { files }), "a volume or another mounted file has changed");
    await engine.remove(id);
    assert.deepEqual(readdirSync(`${site.dir}/data/vm-memory`), []);
  });
});
