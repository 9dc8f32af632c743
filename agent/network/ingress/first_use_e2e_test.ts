import assert from "node:assert/strict";
import { TestLan } from "../../../tests/support/lan.ts";
import { runIngressCommand } from "./ingress_command.ts";
import { acceptIngress, newIngress } from "./first_use.ts";

const CONFIG = new URL("../../../deno.json", import.meta.url).pathname;

Deno.test("a program that is missing, fails or hangs has a reason", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const run = async (script: string, { mode = 0o755, timeoutMs = 60_000 } = {}) => {
    await Deno.writeTextFile(`${dir}/program`, `#!/bin/sh\n${script}\n`, { mode });
    return await runIngressCommand(`${dir}/program`, { args: ["check"], timeoutMs });
  };
  assert.equal(await runIngressCommand(`${dir}/program`, { args: ["check"] }), "there is no such file");
  assert.equal(await run("true", { mode: 0o644 }), "it is not executable");
  assert.equal(await run('test "$1" = check'), undefined);
  assert.equal(
    await run("echo http://ann:secret@proxy >&2; exit 3"),
    'its call "check" exited with code 3: http://proxy',
  );
  // The child keeps the output open, so this returns only if that is ended too.
  assert.equal(
    await run("sleep 9999 & wait", { timeoutMs: 100 }),
    'its call "check" has not finished within 0.1 s',
  );
  assert.equal(await run("sleep 9999 &"), undefined);

  await acceptIngress({ addresses: ["10.0.0.100"], command: "/entry" }, dir);
  const wanted = { addresses: ["10.0.0.100", "10.0.0.101"], command: "/entry" };
  assert.deepEqual(await newIngress(wanted, dir), { addresses: ["10.0.0.101"], command: undefined });
});

Deno.test("a machine notices who has an address, and gives up only a floating one", async () => {
  await using lan = await TestLan.create(2);
  for (const [i, host] of lan.hosts.entries()) {
    await host.run("ip", "address", "add", `fd77::${i + 1}/64`, "dev", "lan0", "nodad");
  }
  await lan.hosts[0].run("ip", "address", "add", "10.77.0.9/32", "dev", "lan0");
  const script = `import { checkIngress } from "${import.meta.resolve("./first_use.ts")}";
    import { LanAddress } from "${import.meta.resolve("../../../runtime/network/floating/mod.ts")}";
    import { findFloatingLeftovers } from "${
      import.meta.resolve("../../../runtime/machine/host_leftovers.ts")
    }";
    const unused = ["10.77.0.100", "fd77::100"], all = ["10.77.0.2", "fd77::2", "10.77.0.9", ...unused];
    const check = (address) => checkIngress({ addresses: [address] }, { mayBeHeld: () => false });
    const results = await Promise.all(all.map((each) => check(each).then(() => "unused", (error) => error.message)));
    for (const lan of unused.map((each) => new LanAddress(each))) await (lan.locate(), lan.assign(600));
    for (const { name, remove } of await findFloatingLeftovers(all)) results.push((await remove(), name));
    console.log(JSON.stringify(results.map((text) => text.replace(/^Cannot.*": |;.*/g, ""))));`;
  const { stdout } = await lan.hosts[0].run(Deno.execPath(), "eval", "--config", CONFIG, script);
  assert.deepEqual(JSON.parse(stdout), [
    ...Array(2).fill("another machine has it (MAC address 02:00:00:00:00:01)"),
    "it is this machine's own address",
    ...["unused", "unused", "floating address 10.77.0.100", "floating address fd77::100"],
  ]);
  assert.doesNotMatch((await lan.hosts[0].run("ip", "address")).stdout, /[.:]100\//);
});

Deno.test("a machine finds out whether its router answers, also if that ignores pings", async () => {
  await using lan = await TestLan.create(2);
  for (const [i, host] of lan.hosts.entries()) {
    await host.run("ip", "address", "add", `fd77::${i + 1}/64`, "dev", "lan0", "nodad");
    await host.run("sysctl", "net.ipv4.icmp_echo_ignore_all=1", "net.ipv6.icmp.echo_ignore_all=1");
  }
  const script = `import assert from "node:assert/strict";
    import { execSync } from "node:child_process";
    import { LanAddress } from "${import.meta.resolve("../../../runtime/network/floating/mod.ts")}";
    import { until } from "${import.meta.resolve("../../../tests/support/until.ts")}";
    for (const net of ["10.77.0.", "fd77::"]) {
      const lan = new LanAddress(net + 100), probe = () => (lan.locate(), lan.probeRouter());
      assert.equal(probe(), "none");
      execSync("ip route add default metric 16 via " + net + 2);
      await until("the router answers twice", () => probe() === "answered" && probe() === "answered");
      execSync("ip route add default metric 9 via " + net + 3);
      assert.deepEqual([probe(), probe()], ["silent", "silent"]);
    }
    console.log("done");`;
  const { stdout } = await lan.hosts[0].run(Deno.execPath(), "eval", "--config", CONFIG, script);
  assert.equal(stdout, "done\n");
});
