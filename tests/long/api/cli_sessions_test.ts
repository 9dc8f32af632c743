import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { randomBytes } from "../../support/random.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { assertRefused } from "../../e2e/cli/refusal.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { IMAGE, sharedAgent } from "../../e2e/support/shared_agent.ts";

const CTRL_P_Q = "\x10\x11";

Deno.test("logs are shown completely, by their tail, and followed", async () => {
  const agent = await sharedAgent();
  const script =
    "for i in 1 2 3 4 5; do echo line $i; done; while read word; do echo got $word; done; sleep 600";
  const id = await agent.spawn("--image-ref", IMAGE, "--mem", "64", "-i", "--", "/bin/sh", "-c", script);
  await until("all is there", async () => (await agent.ok("logs", id)).includes("line 5"));
  assert.equal(await agent.ok("logs", id, "--tail", "2"), "line 4\nline 5\n");
  assert.equal(await agent.ok("logs", "--id", id, "-n", "0"), "");
  const json = (await agent.ok("logs", id, "--tail", "1", "--json")).trim();
  assert.deepEqual(JSON.parse(json), { id, line: "line 5" });

  const follower = agent.spawnCli(["logs", "-f", "--tail", "1", id]);
  const reader = follower.stdout.pipeThrough(new TextDecoderStream()).getReader();
  let seen = "";
  const readUntil = async (text: string) => {
    while (!seen.includes(text)) {
      const { done, value } = await reader.read();
      if (done) throw new Error(`the log ended: ${seen}${await new Response(follower.stderr).text()}`);
      seen += value;
    }
  };
  await readUntil("line 5\n");
  const attached = agent.spawnCli(["attach", id, "--no-sig-proxy"], { stdin: "piped" });
  const typing = attached.stdin.getWriter();
  await typing.write(new TextEncoder().encode("one\ntwo\n"));
  await readUntil("got two\n");
  assert.equal(seen, "line 5\ngot one\ngot two\n");
  attached.kill("SIGINT");
  assert.equal((await attached.output()).code, 0, "the signal detaches");
  await typing.abort().catch(() => {}); // the process has ended
  assert.equal((await agent.list())[0].restarts, 0);

  for (const [signal, word] of [["SIGTERM", "three"], ["SIGKILL", "four"]] as const) {
    await agent.end(signal);
    await agent.run();
    const again = agent.spawnCli(["attach", id, "--no-sig-proxy"], { stdin: "piped" });
    const typing = again.stdin.getWriter();
    await typing.write(new TextEncoder().encode(`${word}\n`));
    await readUntil(`got ${word}\n`);
    again.kill("SIGINT");
    await again.output();
    await typing.abort().catch(() => {}); // the process has ended
  }
  assert.equal(seen, "line 5\ngot one\ngot two\ngot three\ngot four\n", "also after restarts of the agent");
  const [{ createdAt }] = await agent.list();
  const last = await agent.ok("logs", id, "-t", "--tail", "1");
  assert.match(last, /^2\d{3}-\d\d-\d\dT[\d:.]+Z got four\n$/);
  assert.ok(last.split(" ")[0] > String(createdAt));
  assert.equal(await agent.ok("logs", id, "--since", last.split(" ")[0]), "got four\n");
  assert.equal(await agent.ok("logs", id, "--until", String(createdAt)), "");
  follower.kill("SIGINT");
  await reader.cancel();
  await follower.stderr.cancel();
  assert.equal((await follower.status).code, 130);
});

Deno.test("exec connects output, input, exit code and terminal", async (t) => {
  const agent = await sharedAgent();
  const id = await agent.spawn("--image-ref", IMAGE, "--mem", "128", "--name", "box");

  await t.step("output and exit codes", async () => {
    assert.deepEqual(await agent.cli(["exec", "box", "sh", "-c", "echo out; echo err >&2; exit 7"]), {
      code: 7,
      out: "out\n",
      err: "err\n",
    });
    const codes: [string[], number][] = [
      [["box", "true"], 0],
      [["box", "sh", "-c", "kill -9 $$"], 137],
      [["box", "absent-program"], 127],
      [["box", "/absent/program"], 127],
      [["box", "/etc/passwd"], 126],
      [["box", "/etc"], 126],
      [["nobody", "true"], 125],
      [["../../etc/shadow", "true"], 125],
      [["box"], 125],
    ];
    for (const [args, code] of codes) {
      const outcome = await agent.cli(["exec", ...args]);
      assert.equal(outcome.code, code, args.join(" ") + outcome.err);
      if (code >= 125 && code < 128) assert.match(outcome.err, /^hypercore: [^\n]+\n$/);
    }
  });
  await t.step("files are copied by Docker's rules", async () => {
    const local = `${agent.dir}/copy`;
    await Deno.mkdir(`${local}/conf/sub`, { recursive: true });
    await Deno.writeTextFile(`${local}/conf/a&b,c`, "one\n", { mode: 0o640 });
    await Deno.symlink("../a&b,c", `${local}/conf/sub/link`);
    const files = async (path: string) =>
      (await agent.ok(
        "exec",
        "box",
        "sh",
        "-c",
        `cd ${path} && find . -type f -o -type l | sort | tr '\\n' ' '`,
      )).trim();
    await agent.ok("cp", "copy/conf", "box:/tmp/new&");
    assert.equal(await files("'/tmp/new&'"), "./a&b,c ./sub/link");
    assert.equal(await agent.ok("exec", "box", "stat", "-c", "%u:%g:%a", "/tmp/new&/a&b,c"), "0:0:640\n");
    await agent.ok("cp", "copy/conf", "box:/tmp/new&/");
    await agent.ok("cp", "copy/conf/a&b,c", "box:/tmp/new&/x,y");
    assert.equal(await files("'/tmp/new&'"), "./a&b,c ./conf/a&b,c ./conf/sub/link ./sub/link ./x,y");
    await agent.ok("cp", "copy/conf/.", "box:/tmp");
    assert.equal(await agent.ok("exec", "box", "cat", "/tmp/sub/link"), "one\n");

    for (const target of ["copy/out", "copy/out", "copy/out/sub"]) {
      await agent.ok("cp", "box:/tmp/new&/sub", target);
    }
    await agent.ok("cp", "box:/tmp/new&/conf/.", "copy/out");
    await agent.ok("cp", "box:/tmp/new&/x,y", "copy/out/z");
    await agent.ok("exec", "box", "ln", "-s", "new&/sub", "/tmp/a,&b");
    await agent.ok("cp", "box:/tmp/a,&b", "copy/out/a");
    await agent.ok("cp", "box:/tmp/a,&b/", "copy/out");
    const found = await new Deno.Command("find", { args: [".", "-not", "-type", "d"], cwd: `${local}/out` })
      .output();
    assert.deepEqual(new TextDecoder().decode(found.stdout).trim().split("\n").sort(), [
      "./a",
      "./a&b,c",
      "./a,&b/link",
      "./link",
      "./sub/link",
      "./sub/sub/link",
      "./z",
    ]);
    const refused: [string[], RegExp][] = [
      [["copy/conf/a&b,c", "box:/none/"], /there is no directory "\/none\/"/],
      [["copy/conf", "box:/etc/passwd"], /the target is a file/],
      [["copy/conf/a&b,c", "box:/dev/null"], /it is not a regular file/],
      [["copy/none", "box:/tmp"], /there is no such file/],
      [["box:/none", "copy/out"], /it does not exist/],
      [["box:/tmp", "copy/none/x"], /there is no directory "copy\/none\/"/],
      [["box:/tmp", "copy/out/z"], /is a file/],
      [["nobody:/tmp", "copy"], /Cannot find workload/],
    ];
    for (const [args, message] of refused) {
      const outcome = await agent.cli(["cp", ...args]);
      assertRefused(outcome, { code: 1, message });
    }
    assert.deepEqual([...Deno.readDirSync(local)].map(({ name }) => name).sort(), ["conf", "out"]);
  });
  await t.step("user, working directory and environment", async () => {
    const flags = ["-u", "app", "-w", "/tmp", "-e", "X=a b"];
    assert.equal(
      await agent.ok("exec", ...flags, "box", "sh", "-c", "id -un; pwd; echo $X"),
      "app\n/tmp\na b\n",
    );
  });
  await t.step("a megabyte of input and its end", async () => {
    const stdin = randomBytes(1 << 20);
    const { out, code } = await agent.cli(["exec", "-i", "box", "sha256sum"], { stdin });
    const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", stdin)).toHex();
    assert.deepEqual([code, out], [0, `${digest}  -\n`]);
  });
  await t.step("signals are forwarded", async () => {
    const script = "trap 'echo caught; exit 42' TERM; echo up; while :; do sleep 0.1; done";
    const child = agent.spawnCli(["exec", "box", "sh", "-c", script]);
    let out = "";
    for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
      const wasUp = out.includes("up");
      out += text;
      if (!wasUp && out.includes("up")) child.kill("SIGTERM");
    }
    await child.stderr.cancel();
    assert.equal(out, "up\ncaught\n");
    assert.equal((await child.status).code, 42);
  });
  await t.step("a terminal with resizes, after which the local one is restored", async () => {
    // stty sets columns and rows separately, so the command may see an intermediate size.
    const script = `stty -g >before; tty=$(tty)
(while ! [ -e go ]; do sleep 0.05; done; stty -F "$tty" cols 132 rows 43) &
hypercore exec -it box sh -c 'resized() { set -- $(stty size); [ "$1 $2" = "43 132" ] && echo "$1 $2" && exit 3; }
stty size; trap resized WINCH; echo ready; touch /tmp/ready; while :; do sleep 0.1; done'
echo "code $?"; stty -g >after`;
    const running = agent.terminal(script, [{ after: /24 80\s+ready/, type: "" }]);
    const isReady = async () => (await agent.cli(["exec", "box", "test", "-e", "/tmp/ready"])).code === 0;
    void until("it is ready", isReady)
      .then(() => Deno.writeTextFile(`${agent.dir}/go`, ""));
    const { out } = await running;
    assert.match(out, /43 132\s+code 3/);
    assert.equal(
      await Deno.readTextFile(`${agent.dir}/after`),
      await Deno.readTextFile(`${agent.dir}/before`),
    );
  });
  await t.step(
    "keys including Ctrl-C are forwarded; the detach keys restore the terminal",
    async () => {
      const { out } = await agent.terminal(
        `stty -g >before; hypercore exec -it box sh; echo "code $?"; stty -g >after`,
        [
          // One process prints and sleeps: between two commands the shell would own the terminal and ignore
          // Ctrl-C.
          { after: /# /, type: `sh -c "echo be''gun; sleep 60"\r` },
          { after: /begun/, type: "\x03" },
          { after: /# /, type: `echo typed >/tmp/typed\r${CTRL_P_Q}` },
        ],
      );
      assert.match(out, /code 0\s*$/);
      assert.equal(
        await Deno.readTextFile(`${agent.dir}/after`),
        await Deno.readTextFile(`${agent.dir}/before`),
      );
    },
  );
  await t.step("a terminal needs one on standard input", async () => {
    assertRefused(await agent.cli(["exec", "-it", "box", "sh"]), { code: 125, message: /not a terminal/ });
  });
  assert.equal((await agent.list())[0].id, id);
});

Deno.test("attach forwards input until the detach keys, and the workload keeps running", async () => {
  const agent = await sharedAgent();
  const id = await agent.spawn("--image-ref", IMAGE, "--mem", "64", "-it", "--", "/bin/sh");
  const { out } = await agent.terminal(
    `stty -g >before; hypercore attach ${id}; echo "code $?"; stty -g >after`,
    [
      { after: /^/, type: "echo 1st-$((1+1))\r" },
      { after: /1st-2/, type: `echo last >/tmp/last\r${CTRL_P_Q}` },
    ],
  );
  assert.match(out, /code 0/);
  assert.equal(
    await Deno.readTextFile(`${agent.dir}/after`),
    await Deno.readTextFile(`${agent.dir}/before`),
  );
  await until(
    "what was typed last has arrived",
    async () => (await agent.cli(["exec", id, "cat", "/tmp/last"])).out === "last\n",
  );
  assert.equal((await agent.list())[0].restarts, 0);
  // The attached session ends with the workload and returns its exit code.
  const ending = await agent.terminal(`hypercore attach ${id}; echo "code $?"`, [{
    after: /^/,
    type: "exit 5\r",
  }]);
  assert.match(ending.out, /code 5/);
  await agent.ok("stop", id);
});

Deno.test("run behaves like a local program", async (t) => {
  // Its own, because a schedule starts workloads beyond the end of the test.
  await using agent = await LiveAgent.start();
  await agent.load(busyboxImage(), IMAGE);
  const run = (...words: string[]) => ["run", "--mem", "64", ...words];
  const sh = (script: string) => [IMAGE, "/bin/sh", "-c", script];

  await t.step("output, errors and exit code, also of a short program; --rm leaves nothing", async () => {
    const outcome = await agent.cli(run("--rm", ...sh("echo out; echo err >&2; exit 7")));
    assert.deepEqual(outcome, { code: 7, out: "out\n", err: "err\n" });
    assert.deepEqual(await agent.list(), []);
    assert.equal((await agent.cli(run("--rm", IMAGE, "absent-program"))).code, 127);
    const expired = await agent.cli(run("--rm", "--ttl", "1s", "--stop-timeout", "0", IMAGE, "sleep", "999"));
    assert.deepEqual([expired.code, expired.err], [137, ""]);
    assert.deepEqual(await agent.list(), []);
  });
  await t.step("input, and more output than the log keeps, to a slow reader", async () => {
    const stdin = randomBytes(1 << 20);
    const { out } = await agent.cli(run("--rm", "-i", IMAGE, "sha256sum"), { stdin });
    const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", stdin)).toHex();
    assert.equal(out, `${digest}  -\n`);
    const child = agent.spawnCli(run("--rm", ...sh("head -c 80000000 /dev/zero")));
    let bytes = 0;
    for await (const chunk of child.stdout) bytes += chunk.length;
    await child.stderr.cancel();
    assert.deepEqual([bytes, (await child.status).code], [80_000_000, 0]);
  });
  await t.step("a terminal, and signals", async () => {
    const { out } = await agent.terminal(`hypercore run --rm --mem 64 -it ${IMAGE} /bin/sh; echo "code $?"`, [
      { after: /# /, type: "stty size; exit 5\r" },
    ]);
    assert.match(out, /24 80\s+code 5/);
    const child = agent.spawnCli(
      run(...sh("trap 'echo caught; exit 42' TERM; echo up; while :; do sleep 0.1; done")),
    );
    let text = "";
    for await (const part of child.stdout.pipeThrough(new TextDecoderStream())) {
      const wasUp = text.includes("up");
      text += part;
      if (!wasUp && text.includes("up")) child.kill("SIGTERM");
    }
    await child.stderr.cancel();
    assert.deepEqual([text, (await child.status).code], ["up\ncaught\n", 42]);
    const [{ id, status }] = await agent.list() as { id: string; status: string }[];
    assert.equal(status, "failed");
    assert.equal(await agent.ok("logs", id), "up\ncaught\n");
    await agent.ok("stop", id);
  });
  await t.step("it survives its client and the agent, and cannot be moved", async () => {
    await agent.ok("spawn", "--schedule", "* * * * *", "--name", "tick", "--image", IMAGE, "--", "/bin/date");
    const script = "echo begun; while ! [ -e /tmp/go ]; do sleep 0.1; done; seq 1 30000; echo done";
    const child = agent.spawnCli(run("--name", "job", ...sh(script)));
    const reader = child.stdout.getReader();
    await reader.read();
    assertRefused(await agent.cli(["move", "job"]), {
      code: 1,
      message: /it is a job, which would run twice/,
    });
    child.kill("SIGKILL");
    await reader.cancel();
    await child.stderr.cancel();
    await child.status;
    await agent.end("SIGKILL");
    await agent.run();
    await agent.touch(JSON.parse(await agent.ok("inspect", "job", "--json")).id, "/tmp/go");
    const ended = async (name: RegExp) => {
      return (await agent.list()).some((each) => name.test(String(each.name)) && each.status === "completed");
    };
    await until("it is completed", () => ended(/^job$/));
    await until(
      "all output is logged",
      async () => (await agent.ok("logs", "job")).endsWith("30000\ndone\n"),
    );
    assert.match(await agent.ok("logs", "job"), /^begun\n1\n2\n/);
    await until(
      "the schedule, which the agent has kept, has run",
      () => ended(/^tick-[0-9]{12}$/),
      2 * DEADLINE_MS,
    );
  });
});
