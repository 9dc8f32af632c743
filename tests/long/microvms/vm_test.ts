import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";
import { basename } from "node:path";
import { guestKernel } from "../../support/guest_kernel.ts";
import { until } from "../../support/until.ts";
import type { ContainerEngine, ExecOptions, ProcessSession } from "../../../runtime/engine.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import { checkSingleFiles } from "../../../runtime/testing/single_file_contract.ts";
import { MAX_VM_EXECS } from "../../../runtime/vm/mod.ts";
import { vmBench } from "../../../runtime/vm/testing.ts";

const MIB = 1 << 20;
const encode = (text: string) => new TextEncoder().encode(text);

/** Collects the output of a session while it runs. */
function follow(session: ProcessSession) {
  const seen = { stdout: "", stderr: "" };
  const read = async () => {
    for await (const { stream, data } of session.output) seen[stream] += new TextDecoder().decode(data);
    return { ...seen, code: await session.exitCode };
  };
  return {
    ended: read(),
    shows: (pattern: RegExp) => until(() => seen.stdout, () => pattern.test(seen.stdout)),
  };
}

async function logOf(engine: ContainerEngine, id: string): Promise<string> {
  return (await Array.fromAsync(engine.logs(id), ({ data }) => new TextDecoder().decode(data))).join("");
}

const exitOf = async (engine: ContainerEngine, id: string) =>
  (await until("it has ended", async () => [await engine.get(id)].find(({ status }) => status === "stopped")))
    .exitCode;

/**
 * Copies the node's Perl to a folder, because BusyBox maps no files. Returns a command for a container that has the folder at /rw: it
 * writes "Linux" to a shared mapping of the file `mapped`, and waits.
 */
async function mappingProgram(dir: string): Promise<string[]> {
  const files = [
    "/usr/bin/perl",
    ...execFileSync("ldd", ["/usr/bin/perl"], { encoding: "utf8" }).match(/\/\S+/g)!,
  ];
  for (const file of files) await Deno.copyFile(file, `${dir}/${basename(file)}`);
  const loader = basename(files.find((file) => file.includes("/ld-"))!);
  const [mmap, uname] = Deno.build.arch === "x86_64" ? [9, 63] : [222, 160];
  const script =
    `open F, "+>/rw/mapped"; truncate F, 5; $at = syscall ${mmap}, 0, 4096, 3, 1, fileno F, 0; close F;
    syscall ${uname}, $at; syswrite STDOUT, "written\\n"; sleep`;
  return [`/rw/${loader}`, "--library-path", "/rw", "/rw/perl", "-e", script];
}

Deno.test("a container in a virtual machine works like one on the node", async (t) => {
  await using bench = await vmBench();
  const { engine, folder, site } = bench;
  const id = bench.id();
  for (const name of ["rw", "ro"]) await Deno.mkdir(`${folder}/${name}`);
  const files = [{
    target: "/run/key",
    data: encode("hush"),
    uid: 33,
    gid: 34,
    mode: 0o400,
    isDirectory: false,
  }];
  await Deno.writeTextFile(`${folder}/single`, "1");
  const { vm, address } = await engine.create(bench.spec(id, {
    args: [
      "sh",
      "-c",
      `trap 'echo bye; exit 42' QUIT; httpd -p 80 -h /etc; echo "$WORDS" >/dev/stderr; sleep 9999 & wait`,
    ],
    env: ["WORDS=grüße 'from' $guest"],
    memoryBytes: 128 * MIB,
    process: { stopSignal: "SIGQUIT" },
    groups: ["105"],
    dnsSearch: ["a.test"],
    security: {
      capabilities: ["SYS_ADMIN", "SYS_TIME", "MKNOD", "DAC_OVERRIDE", "CHOWN"].map((name) => `CAP_${name}`),
    },
    mounts: ["rw", "ro", "single"].map((name) => (
      { type: "bind", source: `${folder}/${name}`, target: `/${name}`, isReadOnly: name === "ro" }
    )),
    files,
  }));
  const open = (script: string, options: Partial<ExecOptions> = {}) =>
    engine.exec(id, { args: ["sh", "-c", script], ...options });
  const run = async (script: string, options?: Partial<ExecOptions>) => {
    await using session = await open(script, options);
    return await follow(session).ended;
  };
  const serves = () =>
    until("it serves", async () => {
      const page = await site.host.run("curl", "-fsm5", `http://${address}/hostname`).catch(() => undefined);
      return page?.stdout === `${id}\n`;
    });

  await t.step("it writes to a single file of the node", async () => {
    await run("printf 2 >>/single");
    assert.equal(await Deno.readTextFile(`${folder}/single`), "12");
  });

  await t.step("it has its own kernel, its address and its log", async () => {
    assert.ok((await guestKernel()).endsWith(vm!.kernel));
    assert.equal((await run("uname -r")).stdout, `${vm!.kernel}\n`);
    await serves();
    assert.equal(await until("it logs", () => logOf(engine, id)), "grüße 'from' $guest\n");
  });

  await t.step("exec has streams, a user, a directory, secrets and an exit code", async () => {
    const options = { stdin: true, user: "web", workingDirectory: "/tmp" };
    await using session = await open("cat - /run/key; echo $(id -u) $PWD >&2; exit 255", options);
    await session.write(encode("in "));
    await session.closeStdin();
    assert.deepEqual(await follow(session).ended, { stdout: "in hush", stderr: "33 /tmp\n", code: 255 });
    assert.deepEqual(await run("sleep 9998 & echo left"), { stdout: "left\n", stderr: "", code: 0 });
  });

  await t.step("a detached process has the added groups and search domains", async () => {
    const script = "echo out && id -G | grep -w 105 && grep a.test /etc/resolv.conf";
    assert.equal(await (await open(script, { isDetached: true, user: "web" })).exitCode, 0);
  });

  await t.step("exec says why a command cannot start", async () => {
    await assert.rejects(engine.exec(id, { args: ["nothing"] }), { exitCode: 127 });
    await assert.rejects(engine.exec(id, { args: ["/etc/passwd"] }), { exitCode: 126 });
    await assert.rejects(open("true", { workingDirectory: "/none" }), /cannot enter the working directory/);
  });

  await t.step("a terminal has a size, passes all keys, and interrupts", async () => {
    const script = "stty size; read line; echo got $line; while sleep 0.3; do stty size; done";
    await using session = await open(script, { tty: true, stdin: true, window: { rows: 11, columns: 77 } });
    const { shows, ended } = follow(session);
    await shows(/^11 77\r\n/);
    await session.write(encode("~.\r"));
    await shows(/got ~\./);
    await session.resize({ rows: 22, columns: 88 });
    await shows(/22 88/);
    await session.write(encode("\x03"));
    assert.equal((await ended).code, 130);
  });

  await t.step("an exec process gets signals, and ends with its session", async () => {
    await using session = await open("trap 'echo got it' USR2; sleep 7777 & echo up; wait; wait", {
      endsGroup: true,
    });
    const { shows } = follow(session);
    await shows(/up/);
    await session.kill(12);
    await shows(/got it/);
    await session[Symbol.asyncDispose]();
    await until("its group has ended", async () => !(await run("ps")).stdout.includes("7777"));
  });

  await t.step("the number of exec processes is limited, and that many start and end at once", async () => {
    await using stack = new AsyncDisposableStack();
    const sessions = await allDone(
      Array.from({ length: MAX_VM_EXECS }, async () => stack.use(await open("cat", { stdin: true }))),
    );
    await assert.rejects(open("true"), { code: "exhausted" });
    await using check = await open("true", { healthCheck: "command" });
    assert.equal(await check.exitCode, 0, "a health check has its own place");
    const results = await allDone(sessions.map(async (session, n) => {
      await session.write(encode(`${n}`));
      await session.closeStdin();
      return await follow(session).ended;
    }));
    assert.deepEqual(results, sessions.map((_, n) => ({ stdout: `${n}`, stderr: "", code: 0 })));
  });

  await t.step("files are copied, also those that only the guest has", async () => {
    await run("mkdir /dev/shm/d; seq 50000 >/dev/shm/d/f; ln -s /rw /link");
    assert.equal(await engine.files.typeOf(id, "/link"), "directory");
    assert.equal(await engine.files.typeOf(id, "/none"), undefined);
    await engine.files.write(id, "/link", { archive: engine.files.read(id, "/dev/shm/d") });
    assert.equal((await Deno.readTextFile(`${folder}/rw/d/f`)).split("\n").length, 50_001);
    await assert.rejects(Array.fromAsync(engine.files.read(id, "/none")), { code: "not-found" });
    await assert.rejects(
      engine.files.write(id, "/ro", { archive: engine.files.read(id, "/rw/d") }),
      /Read-only/,
    );
  });

  await t.step("single files are read and replaced", async () => {
    const shell = async (script: string) => (await run(script)).stdout;
    await checkSingleFiles({ files: engine.files, id, shell, owner: "0:0", readOnly: "/ro" });
  });

  await t.step("a user can create files by a supplementary group, and not without it", async () => {
    await Deno.mkdir(`${folder}/rw/d/staff`);
    await Deno.chown(`${folder}/rw/d/staff`, 0, 50);
    await run("chmod 770 /rw/d/staff; echo staff:x:50:web >>/etc/group");
    assert.equal((await run("touch /rw/d/staff/a", { user: "web" })).code, 0);
    assert.match((await run("touch /rw/d/staff/b", { user: "77" })).stderr, /Permission denied/);
    assert.equal((await Deno.stat(`${folder}/rw/d/staff/a`)).uid, 33);
  });

  await t.step("the node does not keep every file open that the guest has seen", async () => {
    for (let name = 0; name < 10_000; name++) Deno.writeTextFileSync(`${folder}/rw/d/${name}`, "");
    assert.equal((await run("du -s /rw/d")).code, 0);
    const descriptors = `/proc/${bench.pidOf(id, "virtiofsd")}/fd`;
    await until("they are closed", () => readdirSync(descriptors).length < 9_000);
  });

  await t.step("usage is the container's own, and the node gets freed memory back", async () => {
    const own = async () => (await engine.usage([await engine.get(id)])).get(id)!.memoryBytes;
    await run("dd if=/dev/zero of=/dev/shm/big bs=1M count=60");
    assert.ok(
      await until("it is counted", async () => [await own()].find((bytes) => bytes > 60 * MIB)) < 70 * MIB,
    );
    const { memoryBytes: full } = await engine.metrics(id);
    await run("rm /dev/shm/big");
    await until("it is returned", async () => (await engine.metrics(id)).memoryBytes < full - 40 * MIB);
  });

  await t.step("a process that exceeds the memory limit is killed and reported", async () => {
    const events = engine.watch(AbortSignal.timeout(180_000))[Symbol.asyncIterator]();
    try {
      await events.next();
      assert.equal((await run("dd if=/dev/zero of=/dev/null bs=150M count=1")).code, 137);
      assert.deepEqual((await events.next()).value, { type: "oom", id, cause: "limit" });
    } finally {
      await events.return!();
    }
  });

  await t.step("the guest's clock follows the node's", async () => {
    const { stdout } = await run(
      "date -s @1000000000 +%Y; while [ $(date +%Y) = 2001 ]; do sleep 0.5; done; date +%Y",
    );
    assert.match(stdout, /^2001\n2\d\d\d\n$/);
  });

  await t.step("the guest's root gains nothing in the node's folders", async () => {
    const { stdout } = await run(
      "mount -o remount,bind,rw /ro && echo remounted; touch /ro/f /rw/f; chmod 4755 /rw/f; mknod /rw/null c 1 3",
    );
    assert.equal(stdout, "remounted\n");
    assert.deepEqual([readdirSync(`${folder}/ro`), readdirSync(`${folder}/rw`).sort()], [[], ["d", "f"]]);
    assert.equal((await Deno.stat(`${folder}/rw/f`)).mode! & 0o7000, 0);
  });

  await t.step("the VMM has no privileges, and the container no control link", async () => {
    const status = await Deno.readTextFile(`/proc/${bench.pidOf(id, "qemu")}/status`);
    for (const line of [/^Uid:\t\d{6,}/m, /^CapPrm:\t0+$/m, /^NoNewPrivs:\t1$/m, /^Seccomp:\t2$/m]) {
      assert.match(status, line);
    }
    assert.equal((await run("ls /sys/class/net")).stdout, "eth0\nlo\n");
  });

  await t.step("it ends if virtiofsd does, and keeps its files for the restart", async () => {
    Deno.kill(bench.pidOf(id, "virtiofsd"), "SIGKILL");
    assert.equal(await exitOf(engine, id), 137);
    await until(
      "it says so",
      async () => (await logOf(engine, id)).includes("vm: the virtual machine has ended"),
    );
    await engine.restart(id, { files });
    await serves();
    assert.equal((await run("readlink /link")).stdout, "/rw\n");
  });

  await t.step("it gets its stop signal, and leaves no files", async () => {
    await using session = await engine.attach(id, {});
    const { ended } = follow(session);
    await engine.end(id, { graceMs: 180_000 });
    assert.deepEqual(await ended, { stdout: "bye\n", stderr: "", code: 42 });
    await engine.remove(id);
    assert.deepEqual(readdirSync(`${site.dir}/state/vms`), []);
  });

  await t.step("what a killed process has written to a mapped file is kept", async () => {
    const args = await mappingProgram(`${folder}/rw`);
    const mounts = [{ type: "bind", source: `${folder}/rw`, target: "/rw", isReadOnly: false } as const];
    const killed = bench.id();
    const written = (runs: number) =>
      until("it has written", async () => await logOf(engine, killed) === "written\n".repeat(runs));
    await engine.create(bench.spec(killed, { args, mounts, process: { stopSignal: "SIGKILL" } }));
    await written(1);
    await engine.end(killed, { graceMs: 1_000 });
    assert.equal(await Deno.readTextFile(`${folder}/rw/mapped`), "Linux");
    await engine.restart(killed);
    await written(2);
    await using session = await engine.attach(killed, {});
    await session.kill(9);
    assert.equal((await follow(session).ended).code, 137);
    assert.equal(await Deno.readTextFile(`${folder}/rw/mapped`), "Linux");
    await engine.remove(killed);
  });

  await t.step("a missing command is named", async () => {
    await assert.rejects(engine.create(bench.spec(id, { args: ["nothing"] })), {
      message: `Cannot exec "nothing" in "${id}": executable file not found`,
    });
  });

  await t.step("a virtual machine that cannot start says why, and leaves nothing", async () => {
    const dir = `${site.dir}/data/vm`;
    await Deno.mkdir(dir);
    await Deno.writeTextFile(`${dir}/text`, "no kernel");
    await Deno.copyFile(await guestKernel(), `${dir}/without-modules`);
    const cases: [string, RegExp][] = [
      [`${dir}/none`, /does not exist; copy it/],
      [`${dir}/text`, /is not a Linux kernel; name a vmlinuz/],
      ["/etc/hostname", /is not below \/boot or /],
      // The kernels of Debian 12 and 13 fail with different errors.
      [
        `${dir}/without-modules`,
        /machine has ended\. The last lines of its console:[^]*mounting share on \/share failed: (No such device|Invalid argument)/,
      ],
    ];
    for (const [kernel, reason] of cases) {
      await assert.rejects(
        engine.create(bench.spec(id, { runtime: { name: "vm", options: { kernel } } })),
        reason,
      );
    }
    await assert.rejects(engine.create(bench.spec(id, { memoryBytes: 8 * MIB })), /at least 16 \(--mem\)/);
    assert.deepEqual(await engine.list(), []);
    for (const kind of ["vms", "layers"]) assert.ok(!existsSync(`${site.dir}/state/${kind}/${id}`));
    assert.deepEqual(Object.values(await engine.collectGarbage()).filter((count) => count > 0), []);
  });
});

Deno.test("a guest that does not boot in time is ended", async () => {
  await using bench = await vmBench({ bootTimeoutMs: 1_000 });
  // No kernel boots with a twentieth of a CPU second.
  const creating = bench.engine.create(bench.spec(bench.id(), { milliCpus: 50 }));
  await assert.rejects(creating, /did not boot within 1 s; .*--vm-boot-timeout/);
  assert.deepEqual(await bench.engine.list(), []);
});

Deno.test("a guest without a network has only loopback, and its exec, files and log", async () => {
  await using bench = await vmBench();
  const { engine } = bench, id = bench.id();
  const args = ["sh", "-c", "httpd -p 80 -h /etc; echo up; exec sleep 9999"];
  const { address } = await engine.create(bench.spec(id, { args, networkMode: { type: "none" } }));
  // The test host finds the namespaces that it deletes by their links, and this one has none.
  await using _ = { [Symbol.asyncDispose]: () => engine.remove(id, { graceMs: 0 }) };
  assert.ok(!address);
  assert.equal(await until("it logs", () => logOf(engine, id)), "up\n");
  await engine.files.write(id, "/tmp", { archive: engine.files.read(id, "/etc/hostname") });
  const script = "ls /sys/class/net; wget -qO- http://127.0.0.1/hostname; cat /tmp/hostname";
  await using session = await engine.exec(id, { args: ["sh", "-c", script] });
  assert.equal((await follow(session).ended).stdout, `lo\n${id}\n${id}\n`);
  // Whatever its kernel sends, no link leaves the namespace of its VMM.
  const links = await Deno.readTextFile(`/proc/${(await engine.get(id)).pid}/net/dev`);
  assert.deepEqual(links.match(/\b(eth|tap)\d(?=:)/g)?.sort(), ["tap0", "tap1"]);
});
