import assert from "node:assert/strict";
import { RuntimeError } from "../lib/errors.ts";
import { CniDriver, vethLink } from "./cni.ts";
import {
  type CommandRequest,
  MAX_COMMAND_OUTPUT_BYTES,
  OutputTooLong,
  type RunCommand,
  runCommand,
} from "../lib/command.ts";
import { Nft } from "./nft.ts";
import { parseListing, ruleset } from "./ruleset.ts";
import { parseSubnet } from "./subnet.ts";

Deno.test("invalid subnets are rejected with the reason", () => {
  assert.deepEqual(parseSubnet("10.0.0.0/8"), { cidr: "10.0.0.0/8", gateway: "10.0.0.1" });
  const cases: [string, RegExp][] = [
    ["", /not an IPv4 network/],
    ["fd00::/64", /not an IPv4 network/],
    ["10.0.0.0", /not an IPv4 network/],
    ["10.0.0.256/24", /over 255/],
    ["10.0.0.0/7", /prefix/],
    ["10.0.0.0/29", /prefix/],
    ["192.168.127.5/24", /did you mean 192\.168\.127\.0\/24/],
    ["127.0.0.0/8", /reserved address range/],
    ["224.0.0.0/8", /reserved address range/],
    ["169.254.0.0/16", /reserved address range/],
  ];
  for (const [text, reason] of cases) assert.throws(() => parseSubnet(text), reason, text);
});

Deno.test("incomplete CNI results yield no link", () => {
  const good = {
    cniVersion: "1.0.0",
    interfaces: [{ name: "veth1" }, { name: "eth0", sandbox: "/n" }],
    ips: [{ address: "10.1.0.2/24", gateway: "10.1.0.1" }],
  };
  assert.deepEqual(vethLink(good), { address: "10.1.0.2", gateway: "10.1.0.1", hostInterface: "veth1" });
  assert.equal(vethLink({ ...good, ips: [] }), undefined);
  assert.equal(vethLink({ ...good, interfaces: [{ name: "eth0", sandbox: "/n" }] }), undefined);
  assert.equal(vethLink({ ...good, interfaces: [{ name: 'x" drop' }] }), undefined);
});

Deno.test("a ruleset can be parsed from its listing", () => {
  const container = { address: "10.1.0.2", gateway: "10.1.0.1", hostInterface: "veth1" };
  const text = ruleset({ subnet: parseSubnet("10.1.0.0/24"), containers: [container] });
  assert.match(text, /^table inet hypercore_10_1_0_0_24$/m);
  const { rules, sources } = parseListing(text);
  assert.deepEqual([...sources], ["veth1 10.1.0.2", "veth1 fd3c:9a41:7be6::a01:2"]);
  assert.doesNotMatch(rules, /veth1/);
});

Deno.test("the CNI plugins of Ubuntu 22.04 are accepted, and called in a version that they know", async () => {
  const supportedVersions = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0"];
  const cni = new CniDriver({
    cniPath: ["/bin"],
    run({ stdin }) {
      const code = supportedVersions.includes(JSON.parse(String(stdin)).cniVersion) ? 0 : 1;
      return Promise.resolve({ code, stdout: JSON.stringify({ supportedVersions }), stderr: "" });
    },
  });
  await cni.checkVersion("sh");
  const plugin = { type: "sh" };
  await cni.call({ verb: "ADD", network: "n", plugin, containerId: "c", netnsPath: "/n", ifName: "eth0" });
  supportedVersions.pop();
  await assert.rejects(cni.checkVersion("sh"), /does not support version 0\.4\.0 of CNI; upgrade/);
});

Deno.test("a canceled plugin call gets time to end; later calls are not started", async () => {
  const abort = new AbortController();
  let calls = 0;
  const cni = new CniDriver({
    cniPath: ["/bin"],
    run: (request) => {
      calls++;
      abort.abort();
      assert.equal(request.signal?.aborted, false, "its children would be on their own");
      return Promise.resolve({ code: 0, stdout: "{}", stderr: "" });
    },
  });
  const call = { network: "n", plugin: { type: "true" }, containerId: "c", netnsPath: "/n", ifName: "eth0" };
  const { signal } = abort;
  assert.deepEqual(await cni.call({ ...call, verb: "ADD", signal }), {});
  await assert.rejects(
    cni.call({ ...call, verb: "ADD", signal }),
    (error: unknown) => error instanceof RuntimeError && error.code === "canceled",
  );
  assert.equal(calls, 1);

  const other = new AbortController();
  const hanging = new CniDriver({
    cniPath: ["/bin"],
    canceledMs: 20,
    run: ({ signal }) => {
      other.abort(new Error("enough"));
      return new Promise((_, reject) => signal!.addEventListener("abort", () => reject(signal!.reason)));
    },
  });
  await assert.rejects(hanging.call({ ...call, verb: "ADD", signal: other.signal }), /enough/);
});

Deno.test("plugin errors are parsed from stdout and stderr", async () => {
  const cases: [string, string, string, RegExp][] = [
    ['{"code":999,"msg":"boom","details":"more"}', "", "failed", /CNI plugin true: boom: more/],
    ['{"code":999,"msg":"no IP addresses available in range set"}', "", "exhausted", /no IP addresses/],
    ["", "panic", "failed", /panic/],
    ["", "", "failed", /exit code 1/],
  ];
  for (const [stdout, stderr, code, message] of cases) {
    const cni = new CniDriver({ cniPath: ["/bin"], run: () => Promise.resolve({ code: 1, stdout, stderr }) });
    const call = {
      network: "n",
      plugin: { type: "true" },
      containerId: "c",
      netnsPath: "/n",
      ifName: "eth0",
    };
    await assert.rejects(cni.call({ ...call, verb: "ADD" }), (error: unknown) => {
      assert.ok(error instanceof RuntimeError);
      assert.equal(error.code, code);
      assert.match(error.message, message);
      return true;
    });
  }
});

Deno.test("commands are limited in time and output, and can be canceled", async () => {
  const rejects = (work: Promise<unknown>, code: string) =>
    assert.rejects(work, (error: unknown) => error instanceof RuntimeError && error.code === code);
  await rejects(runCommand({ program: "sleep", args: ["60"], timeoutMs: 20 }), "timeout");
  const abort = new AbortController();
  const work = runCommand({ program: "sleep", args: ["60"], timeoutMs: 60_000, signal: abort.signal });
  abort.abort();
  await rejects(work, "canceled");
  await rejects(runCommand({ program: "/nonexistent", args: [], timeoutMs: 1000 }), "precondition");
  await assert.rejects(runCommand({ program: "yes", args: [], timeoutMs: 60_000 }), OutputTooLong);
  const script = (text: string) => ({ program: "sh", args: ["-c", text], timeoutMs: 60_000 });
  // The shell exits with 0, and may have done so before its output is read.
  for (const text of ["echo 0123456789", "echo 0123456789 >&2"]) {
    await assert.rejects(runCommand({ ...script(text), maxOutputBytes: 10 }), OutputTooLong);
  }
  const noisy = script(`yes | head -c ${MAX_COMMAND_OUTPUT_BYTES} >&2; echo last >&2`);
  const { code, stderr } = await runCommand({ ...noisy, keepsLastErrors: true });
  assert.ok(code === 0 && stderr.endsWith("last\n") && stderr.length <= MAX_COMMAND_OUTPUT_BYTES);
});

Deno.test("a crash of nft names the table of another program that caused it", async () => {
  const crash = ["-c", "kill -SEGV $$"];
  const run = (request: CommandRequest) => {
    const command = request.args.join(" ");
    const crashes = request.stdin !== undefined || command.endsWith("table ip foreign");
    const script = command === "list tables" ? "printf 'table inet own\\ntable ip foreign\\n'" : "true";
    return runCommand({ ...request, program: "/bin/sh", args: crashes ? crash : ["-c", script] });
  };
  const nft = new Nft({ table: "own", run });
  await assert.rejects(
    nft.change("add table inet own"),
    /Cannot change nft table "own": nft crashed \(SIGSEGV\) on table "ip foreign", which another version of nft wrote: update/,
  );
  assert.equal(await nft.list(), "");
});

Deno.test("nft gets more time until its first change has succeeded", async () => {
  const timeoutsMs: (number | undefined)[] = [];
  const run: RunCommand = ({ stdin, timeoutMs }) => {
    timeoutsMs.push(timeoutMs);
    return Promise.resolve({ code: stdin === "wrong" ? 1 : 0, stdout: "", stderr: "" });
  };
  const nft = new Nft({ table: "own", run });
  await assert.rejects(nft.change("wrong"));
  for (const script of ["first", "second"]) await nft.change(script);
  assert.deepEqual(timeoutsMs, [120_000, 120_000, 30_000]);
});
