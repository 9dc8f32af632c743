import assert from "node:assert/strict";
import { NODE_IPV6, OUTSIDE_IPV6, serve } from "../../../runtime/network/testing.ts";
import { guestKernel, vmFlags } from "../../support/guest_kernel.ts";
import { TestHost } from "../../support/host.ts";
import { busyboxImage, TELL_CLIENT } from "../../support/images.ts";
import { ownEtcFiles } from "../../support/machine_names.ts";
import { until } from "../../support/until.ts";
import { LiveAgent } from "../support/live_agent.ts";

const IMAGE = "test/web:1";

/** Takes over the guest's end of the control link, which then answers with endless text, and fills the console. */
const BABBLE = `cd /dev/.hypercore; mount -o remount,bind,rw .
printf '#!/bin/sh\\nyes "\\033[1mbabble" | tr -d "\\\\n"' >new; chmod +x new; mv new control
mknod /dev/serial c 4 64; seq 2000 >/dev/serial`;

Deno.test("an agent runs workloads in microVMs", async (t) => {
  await using host = await TestHost.create({ ownMounts: true });
  await using agent = await LiveAgent.prepare({
    host,
    flags: [...await vmFlags(), "--proof-interval", "2s"],
  });
  await ownEtcFiles(host, {
    dir: agent.dir,
    files: { "resolv.conf": "", hosts: "192.0.2.9 nas.lan.test\n" },
  });
  await agent.run();
  await agent.load(busyboxImage(), IMAGE);
  const vm = ["--runtime", "vm", "--mem", "32", "--cpu", "1"];

  await t.step(
    "run resolves a name, shows the guest's kernel, and has the command's streams and exit code",
    async () => {
      const script =
        "nslookup -type=a nas.lan.test. >/dev/null && cat /proc/sys/kernel/osrelease; cat >&2; exit 42";
      const { code, out, err } = await agent.cli(["run", "--rm", "-i", ...vm, IMAGE, "sh", "-c", script], {
        stdin: "in",
      });
      assert.deepEqual([code, out, err], [42, `${(await guestKernel()).split("vmlinuz-")[1]}\n`, "in"]);
    },
  );

  const id = await agent.spawn(
    IMAGE,
    ...vm,
    "--network",
    "lab",
    "--ports",
    "8080:8080",
    "--publish",
    "9080:8080",
    "--privileged",
  );
  const serves = () =>
    until("it serves", async () => {
      return (await agent.request({ port: 8080, headers: { host: `${id}.example.com` } })).status === 200;
    });

  await t.step("a guest's visitors, limits and files are billed", async () => {
    await until("all figures have grown", async () => {
      await serves();
      const [used] = JSON.parse(await agent.ok("usage", id, "--since", "1d", "--json")).usage;
      const figures = ["externalOutBytes", "reservedCpuSeconds", "reservedMemoryGibHours", "fileGibHours"];
      return figures.every((figure) => used?.[figure] > 0);
    });
  });

  await t.step("a guest outlives its agent, and the loss of its interface", async () => {
    await serves();
    const [before] = agent.workloadPids(id);
    await agent.end("SIGKILL");
    const { address } = await agent.run().then(async () =>
      JSON.parse(await agent.ok("inspect", "--json", id))
    );
    const [{ dev }] = JSON.parse((await agent.host.run("ip", "-json", "route", "get", address)).stdout);
    await agent.host.run("ip", "link", "delete", dev);
    await serves();
    assert.equal(agent.workloadPids(id)[0], before);
  });

  await t.step("a guest resolves names at 127.0.0.11, and follows its machine", async () => {
    await Deno.writeTextFile(`${agent.dir}/resolv.conf`, "search lan.test\n");
    await until("it has the search domain", async () => {
      return (await agent.ok("exec", id, "cat", "/etc/resolv.conf")).includes("search internal lan.test\n");
    });
    assert.match(await agent.ok("exec", id, "nslookup", "-type=a", "nas.lan.test."), /192\.0\.2\.9/);
    assert.match(await agent.ok("exec", id, "nslookup", "-type=a", `${id}.`, "127.0.0.11"), /^Name:/m);
  });

  await t.step("a guest gets IPv6 when its node does, and sees IPv6 clients", async () => {
    await using outside = await TestHost.create();
    const link = await outside.connect(host, { address: "10.91.0.2", peerAddress: "10.91.0.1" });
    await host.addIpv6(outside, {
      interface: link.peerInterface,
      peerInterface: link.interface,
      address: NODE_IPV6,
      peerAddress: OUTSIDE_IPV6,
    });
    await using _outside = await serve(outside.netnsPath);
    await using _node = await serve(host.netnsPath, 9090);
    const get = (url: string) => `timeout 20 wget -qO- http://${url}`,
      getOutside = get(`[${OUTSIDE_IPV6}]:8080`);
    await until(
      "it reaches the outside",
      async () => (await agent.cli(["exec", id, "sh", "-c", getOutside])).out === NODE_IPV6,
    );
    await host.run("curl", "-g", `http://[${NODE_IPV6}]:9090`);
    assert.equal(
      await agent.ok(
        "exec",
        id,
        "sh",
        "-c",
        `${TELL_CLIENT}; timeout 2 wget -qO- http://[${NODE_IPV6}]:9090; true`,
      ),
      "",
    );
    await until("it sees the client", async () => {
      const { stdout } = await outside.run("curl", "-g", `http://[${NODE_IPV6}]:9080/cgi-bin/client`);
      return stdout.includes(OUTSIDE_IPV6);
    });
    assert.equal(
      await agent.ok("run", "--rm", ...vm, IMAGE, "sh", "-c", getOutside),
      NODE_IPV6,
      "a new guest has it at once",
    );
  });

  await t.step("a privileged guest that floods its control link and console harms only itself", async () => {
    await agent.ok("exec", id, "/dev/.hypercore/sh", "-ec", BABBLE);
    const { code, err } = await agent.cli(["exec", id, "true"]);
    assert.ok(code !== 0 && err.includes("babble") && !err.includes("\x1b") && err.length < 500, err);
    const state = `${agent.stateDir}/vms/${id}/state`;
    await until(
      "the console is kept",
      async () => (await Deno.readTextFile(`${state}/console`)).includes("2000\n"),
    );
    assert.ok((await Deno.stat(`${state}/console`)).size < 1_000);
    await serves();
    await agent.ok("stop", "--grace", "1ms", id);
    assert.deepEqual([await agent.list(), [...Deno.readDirSync(`${agent.stateDir}/vms`)]], [[], []]);
  });
});
