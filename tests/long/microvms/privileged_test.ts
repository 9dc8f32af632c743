import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { laterQemuDir } from "../../support/guest_kernel.ts";
import { TestHost } from "../../support/host.ts";
import { until } from "../../support/until.ts";
import type { ContainerSpec, ProcessSession } from "../../../runtime/engine.ts";
import { selectCapabilities } from "../../../runtime/oci/capabilities.ts";
import { vmBench } from "../../../runtime/vm/testing.ts";

/** What the agent makes of `--privileged` for a virtual machine. */
const PRIVILEGED: Partial<ContainerSpec> = {
  hasPrivilegedGuest: true,
  security: {
    capabilities: selectCapabilities({ add: ["ALL"], drop: [] }),
    seccomp: "unconfined",
    hasNewPrivileges: true,
    hasUnconfinedPaths: true,
  },
};

const OUTSIDE = "10.91.0.2";

async function textOf({ output }: ProcessSession): Promise<string> {
  return (await Array.fromAsync(output, ({ data }) => new TextDecoder().decode(data))).join("");
}

Deno.test("a privileged guest is root in its own kernel, and nowhere else", async (t) => {
  await using bench = await vmBench({ programs: await laterQemuDir() });
  const { engine, folder, site } = bench;
  const id = bench.id();
  const bind = (name: string, target = `/${name}`) => {
    Deno.mkdirSync(`${folder}/${name}`, { recursive: true });
    return { type: "bind", source: `${folder}/${name}`, target, isReadOnly: name === "ro" } as const;
  };
  const mounts = [bind("rw"), bind("ro"), bind("docker", "/var/lib/docker")];
  const sysctls = { "vm.max_map_count": "262145", "net.core.somaxconn": "777" };
  await engine.create(bench.spec(id, { ...PRIVILEGED, args: ["sleep", "9999"], mounts, sysctls }));
  /** Returns both streams of a script, which can use all commands of the guest's BusyBox. */
  const run = async (script: string) => {
    await using session = await engine.exec(id, {
      args: ["/dev/.hypercore/sh", "-c", `PATH=/dev/.hypercore; exec 2>&1; ${script}`],
    });
    return await textOf(session);
  };

  await t.step("it loads modules on demand, and has devices, sysctls and cgroups", async () => {
    const output = await run(`set -e
      ip link add b0 type bridge; : </dev/net/tun; modprobe dummy; echo 33 >/proc/sys/vm/swappiness
      cat /proc/sys/vm/max_map_count /proc/sys/net/core/somaxconn; grep -Eo '^(bridge|tun|dummy)' /proc/modules | sort
      cd /sys/fs/cgroup; mkdir own; echo 1 >own/cgroup.procs; echo $$ >own/cgroup.procs; echo +memory >cgroup.subtree_control`);
    assert.equal(output, "262145\n777\nbridge\ndummy\ntun\n");
  });

  await t.step("Docker's folder takes an overlay, and only one guest at a time", async () => {
    const output = await run(`cd /var/lib/docker; mkdir l u w m; echo kept >l/f
      mount -t overlay -o lowerdir=l,upperdir=u,workdir=w none m; rm m/f; mknod u/null c 1 3; stat -c %F u/f`);
    assert.equal(output, "character special file\n");
    assert.deepEqual(readdirSync(`${folder}/docker`), ["disk.ext4"]);
    await assert.rejects(
      engine.create(bench.spec(bench.id(), { ...PRIVILEGED, mounts })),
      /another virtual machine uses the volume at \/var\/lib\/docker; give each/,
    );
  });

  await t.step("a file in Docker's folder reaches the node without a sync", async () => {
    await run("echo 0 >/proc/sys/vm/dirty_writeback_centisecs; echo upload >/var/lib/docker/upload");
    const args = ["-c", "-R", "cat upload", `${folder}/docker/disk.ext4`];
    await until(
      "the disk has it",
      async () => (await site.host.run("debugfs", ...args)).stdout === "upload\n",
    );
  });

  await t.step("it leaves no setuid file or device on the node, and changes nothing read-only", async () => {
    const output = await run(`exec 2>/dev/null; mount -o remount,bind,rw /ro && echo remounted
      touch /ro/f /rw/f; chmod 6755 /rw/f; mknod /rw/null c 1 3; mknod /rw/disk b 7 0; mknod /null c 1 3 || echo no device
      blockdev --setrw /dev/vda; dd if=/dev/zero of=/dev/vda bs=512 count=1 oflag=direct || echo no write`);
    assert.equal(output, "remounted\nno device\nno write\n");
    assert.deepEqual([readdirSync(`${folder}/ro`), readdirSync(`${folder}/rw`)], [[], ["f"]]);
    assert.equal((await Deno.stat(`${folder}/rw/f`)).mode! & 0o7000, 0);
  });

  await t.step("the node drops its packets with another source, also on the control link", async () => {
    await using outside = await TestHost.create();
    await outside.connect(site.host, { address: OUTSIDE, peerAddress: "10.91.0.1" });
    const ping = (source: string) => `ping -c 1 -W 1 -I ${source} ${OUTSIDE} >/dev/null`;
    // enter.sh runs outside the container, where the control link is.
    const overControl = `ip route add ${OUTSIDE} via 169.254.0.1 && { ${ping("eth1")}; echo tried; }`;
    await run(`ip address add 192.168.127.200/32 dev eth0; ${ping("192.168.127.200")}
      ip address del 192.168.127.200/32 dev eth0
      cd /dev/.hypercore; mount -o remount,bind,rw .; cp enter kept; sed -i '2i ${overControl}' enter`);
    assert.equal(await run(`mv /dev/.hypercore/kept /dev/.hypercore/enter; ${ping("eth0")}`), "tried\n");
    const [names, values] = (await outside.run("grep", "^Icmp:", "/proc/net/snmp")).stdout.split("\n");
    assert.equal(values.split(" ")[names.split(" ").indexOf("InEchos")], "1", "only the last one arrives");
  });

  await t.step("its VMM is confined like any other, and offers no nested virtualization", async () => {
    const proc = `/proc/${bench.pidOf(id, "qemu")}`;
    const status = await Deno.readTextFile(`${proc}/status`);
    for (const line of [/^Uid:\t\d{6,}/m, /^CapBnd:\t0+$/m, /^NoNewPrivs:\t1$/m, /^Seccomp:\t2$/m]) {
      assert.match(status, line);
    }
    assert.match(await Deno.readTextFile(`${proc}/mounts`), / \/proc\/sys proc ro,[^]* \/proc\/keys /);
    assert.doesNotMatch(await run("cat /proc/cpuinfo"), /\b(vmx|svm)\b/);
  });

  await t.step("Docker's disk grows before it is full", async () => {
    const size = async () => (await Deno.stat(`${folder}/docker/disk.ext4`)).size;
    const before = await size();
    const grown = `[ $(($(stat -f -c '%b * %S' .))) -gt ${before} ]`;
    const fill = `cd /var/lib/docker; fallocate -l ${Math.floor(before / 4) * 3} big`;
    await using _ = { [Symbol.asyncDispose]: async () => void await run("rm /var/lib/docker/big") };
    assert.equal(await run(fill), "");
    await until(
      "it has grown",
      async () => await run(`cd /var/lib/docker; ${grown} && echo yes`) === "yes\n",
    );
  });

  await t.step("it is suspended with its disks, and then loads another module", async () => {
    await run("echo before >/var/lib/docker/slept");
    assert.equal(await engine.suspend(id), undefined);
    assert.equal(await engine.wake(id, {}), undefined);
    const script =
      "cd /var/lib/docker; echo after >>slept; sync; echo 3 >/proc/sys/vm/drop_caches; cat slept";
    assert.equal(await run(`ip link add type veth; ${script}`), "before\nafter\n");
  });

  await t.step("exec has a terminal", async () => {
    await using session = await engine.exec(id, { args: ["/dev/.hypercore/tty"], tty: true });
    assert.match(await textOf(session), /^\/dev\/pts\/\d+\r\n$/);
  });

  await t.step("a kill keeps what it has written to Docker's disk", async () => {
    await run("echo unsynced >/var/lib/docker/last");
    await engine.end(id, { graceMs: 0 });
    await engine.restart(id);
    assert.equal(await run("cd /var/lib/docker; cat l/f last"), "kept\nunsynced\n");
  });

  await t.step("a sysctl that its kernel lacks is named", async () => {
    await assert.rejects(
      engine.create(bench.spec(bench.id(), { ...PRIVILEGED, sysctls: { "vm.none": "1" } })),
      /the kernel of the guest refuses the sysctl vm\.none=1/,
    );
  });
});
