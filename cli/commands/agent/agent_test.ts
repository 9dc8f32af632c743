import assert from "node:assert/strict";
import { Command } from "@commander-js/extra-typings";
import { runCli } from "../../testing/run_cli.ts";
import { agentLog } from "./agent.ts";
import { agentConfig } from "./config.ts";
import { addAgentOptions } from "./options.ts";

Deno.test("the agent's log has one line per message, with escaped line ends", () => {
  const lines: string[] = [];
  const write = (line: Uint8Array) => void lines.push(new TextDecoder().decode(line));
  agentLog({ level: "info", format: "text", write }).warn("pulled", {
    a: "x\ny",
    error: new Error("e"),
    n: 1n,
  });
  agentLog({ level: "info", format: "json", write }).info("m", { a: 1 });
  agentLog({ level: "error", format: "text", write }).info("dropped");
  assert.deepEqual(lines.map((line) => line.replace(/\d{4}-\d\d-\d\dT[\d:.]{12}Z/, "TIME")), [
    'TIME warn  pulled a="x\\ny" error=e n=1\n',
    '{"time":"TIME","level":"info","message":"m","a":1}\n',
  ]);
});

Deno.test("the agent takes settings for VMs from flags and variables, within limits", async () => {
  const settingsOf = (...flags: string[]) => {
    const command = new Command();
    const options = addAgentOptions(command);
    command.parse(flags, { from: "user" });
    return agentConfig(undefined, options(), "n1", () => "").vm;
  };
  assert.deepEqual(settingsOf(), { allowsEmulation: false, kernel: undefined, bootTimeoutMs: 120_000 });
  assert.deepEqual(
    settingsOf("--vm-emulation", "--vm-kernel", "/boot/k", "--vm-boot-timeout", "5m"),
    { allowsEmulation: true, kernel: "/boot/k", bootTimeoutMs: 300_000 },
  );
  // The relative directory keeps an agent from starting if the variable is accepted.
  const { err } = await runCli(["agent", "--data-dir", "."], { env: { HYPERCORE_VM_BOOT_TIMEOUT: "11m" } });
  assert.match(err, /"11m" is not between 1000ms and 10m/);
});

Deno.test("the agent listens on both IP versions, where the kernel can", () => {
  const hostsOf = (bindv6only: string | undefined, ...flags: string[]) => {
    const command = new Command();
    const options = addAgentOptions(command);
    command.parse(flags, { from: "user" });
    const { cluster, proxyBindHosts } = agentConfig(
      undefined,
      options(),
      "n1",
      () => bindv6only ?? assert.fail(),
    );
    return [cluster.bind.host, ...proxyBindHosts];
  };
  assert.deepEqual(hostsOf("0\n"), ["::", "::"]);
  assert.deepEqual(hostsOf("0\n", "--cluster-bind-addr", "0.0.0.0:7946"), ["0.0.0.0", "::"]);
  assert.deepEqual(hostsOf("1\n"), ["0.0.0.0", "::"]);
  assert.deepEqual(hostsOf(undefined), ["0.0.0.0", "0.0.0.0"]);
});

Deno.test("floating addresses are spelled alike, and must fit the other flags", () => {
  const entryOf = (...flags: string[]) => {
    const command = new Command().exitOverride().configureOutput({ writeErr() {} });
    const options = addAgentOptions(command);
    command.parse(["--floating-address", ...flags], { from: "user" });
    return agentConfig(undefined, options(), "n1", () => "").entry;
  };
  assert.deepEqual(entryOf("FD00:0::1", "--floating-address", "fd00::1")?.addresses, ["fd00::1"]);
  assert.throws(() => entryOf("10.0.0.100/24"), /not an IP address without a prefix length/);
  assert.throws(() => entryOf("224.0.0.1"), /not an address of a LAN/);
  assert.throws(() => entryOf("10.0.0.100", "--proxy-bind-addr", "10.0.0.1"), /would not listen/);
  assert.throws(
    () => entryOf("10.0.0.100", "--advertise-addr", "10.0.0.100"),
    /cannot be used in another flag/,
  );
  const nine = Array.from({ length: 9 }, (_, at) => `10.0.0.${at + 1}`).join(" --floating-address ");
  assert.throws(() => entryOf(...nine.split(" ")), /at most 8 addresses/);
});

Deno.test("a malformed HYPERCORE_JOIN_TOKEN is rejected without being shown", async () => {
  for (const value of ["hcj_short", `hcj_${"a".repeat(32)}@n1`]) {
    const { code, err } = await runCli(["agent", "--join", "n1"], { env: { HYPERCORE_JOIN_TOKEN: value } });
    assert.equal(code, 2);
    assert.match(err, /^hypercore: HYPERCORE_JOIN_TOKEN: this is not a join token; set it to/);
    assert.doesNotMatch(err, /hcj_/);
  }
});
