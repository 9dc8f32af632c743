import assert from "node:assert/strict";
import { STATIC_BUSYBOX } from "../../support/busybox.ts";
import { cgroupFile, isUnified, readCgroup } from "../../support/cgroup.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { killAndWait } from "../../e2e/support/processes.ts";

const IMAGE = "test/web:1";
const SMALL = ["--image-ref", IMAGE, "--mem", "64"];
/** An image with a real setuid program, and without a password of root. */
const SUDO_IMAGE = busyboxImage({
  layers: [{
    "bin/su": { bytes: Deno.readFileSync(STATIC_BUSYBOX), mode: 0o4755 },
    "etc/passwd": { content: "root::0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n" },
  }],
});

/** Devices that containers cannot use by default, and a CDI specification for one of them. */
class TestDevices implements AsyncDisposable {
  private constructor(readonly dir: string) {}

  static async create(): Promise<TestDevices> {
    const dir = await Deno.makeTempDir({ prefix: "hc-devices-" });
    await Deno.mkdir(`${dir}/net`);
    for (const [path, minor] of [["net/tun", "200"], ["fuse", "229"]]) {
      const args = ["-m", "666", `${dir}/${path}`, "c", "10", minor];
      assert.ok((await new Deno.Command("mknod", { args }).output()).success);
    }
    const edits = `{env: ["FUSE=by CDI"], deviceNodes: [{path: /dev/fuse, hostPath: ${dir}/fuse}]}`;
    const spec =
      `cdiVersion: 0.6.0\nkind: example.com/fuse\ndevices:\n- name: all\n  containerEdits: ${edits}\n`;
    await Deno.writeTextFile(`${dir}/fuse.yaml`, spec);
    return new TestDevices(dir);
  }

  /** Flags with which an agent allows them. */
  get flags(): string[] {
    return ["--cdi-dir", this.dir, "--allow-device", `${this.dir}/net`, "--allow-device", "example.com/fuse"];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.dir, { recursive: true });
  }
}

/** Runs a shell script in a workload and returns its output, with errors. */
async function shell(agent: LiveAgent, id: string, script: string): Promise<string> {
  const { out, err } = await agent.cli(["exec", id, "sh", "-c", `exec 2>&1; ${script}`]);
  assert.equal(err, "");
  return out;
}

/** Kills a workload's processes and waits until it has restarted. */
async function restart(agent: LiveAgent, id: string): Promise<void> {
  const restarts = async () => Number((await agent.list()).find((each) => each.id === id)!.restarts);
  const before = await restarts();
  for (const pid of agent.workloadPids(id)) await killAndWait(pid);
  await until("it has restarted", async () => await restarts() > before);
}

Deno.test("a workload runs as Docker's options say, also after a restart", async (t) => {
  await using devices = await TestDevices.create();
  await using agent = await LiveAgent.start({ flags: devices.flags });
  await agent.load(SUDO_IMAGE, IMAGE);

  await t.step("entrypoint, user, directory, init process, signals and a seccomp profile", async () => {
    const profile = {
      defaultAction: "SCMP_ACT_ALLOW",
      syscalls: [{ names: ["mkdir", "mkdirat"], action: "SCMP_ACT_ERRNO" }],
    };
    await Deno.writeTextFile(`${agent.dir}/seccomp.json`, JSON.stringify(profile));
    const script = "trap 'echo ended by USR1; exit 0' USR1; id; pwd; while :; do sleep 0.1; done";
    const id = await agent.spawn(
      ...[...SMALL, "--entrypoint", "/bin/sh", "--user", "app:root", "--workdir", "/srv/new", "--init"],
      ...["--security-opt", "seccomp=seccomp.json", "--security-opt", "no-new-privileges=false"],
      ...["--cap-add", "NET_RAW", "--stop-signal", "SIGUSR1", "--stop-timeout", "60", "--", "-c", script],
    );
    const expected = "uid=1000(app) gid=0(root) groups=0(root)\n/srv/new\n";
    await until("the first run has printed it", async () => await agent.ok("logs", id) === expected);
    await restart(agent, id);
    await until("both runs have printed it", async () => await agent.ok("logs", id) === expected.repeat(2));
    const output = await shell(
      agent,
      id,
      `tr '\\0' ' ' </proc/1/cmdline; echo; grep CapEff /proc/1/status; mkdir /tmp/x; /bin/su -c 'id -u' root;
       sh -c 'sleep 0 & echo $!'`,
    );
    const [command, capabilities, mkdir, user, orphan] = output.split("\n");
    assert.match(command, /^\/dev\/init -- \/bin\/sh -c trap/);
    assert.equal(capabilities, "CapEff:\t0000000000002000", "NET_RAW only");
    assert.match(mkdir, /Operation not permitted/);
    assert.equal(user, "0", output);
    await until("its orphan is reaped", async () => {
      return await shell(agent, id, `test -e /proc/${Number(orphan)} || echo gone`) === "gone\n";
    });
    await agent.ok("stop", id);
    assert.match(await agent.ok("logs", id), /^ended by USR1$/m);
  });

  await t.step("capabilities, a read-only root, limits, sysctls, hosts and devices", async () => {
    const id = await agent.spawn(
      ...[...SMALL, "--name", "db", "--read-only", "--cap-drop", "ALL", "--cap-add", "NET_ADMIN"],
      ...["--ulimit", "nofile=200:300", "--ulimit", "stack=4194304:-1", "--memory-reservation", "16m"],
      ...["--sysctl", "net.core.somaxconn=321", "--sysctl", "kernel.msgmax=12345", "--hostname", "db.lan"],
      ...["--add-host", "other:10.1.2.3", "--add-host", "host.docker.internal:host-gateway"],
      ...["--device", `${devices.dir}/net:/dev/net`, "--device", "example.com/fuse=all"],
      ...["--log-opt", "max-size=64k"],
    );
    await restart(agent, id);
    const output = await shell(
      agent,
      id,
      `touch /x; chown app /tmp; ip link set eth0 mtu 1400 && echo has NET_ADMIN; hostname; cat /etc/hosts
       grep -E 'open files|stack' /proc/1/limits; cat /proc/sys/net/core/somaxconn /proc/sys/kernel/msgmax
       grep -E 'CapBnd|NoNewPrivs' /proc/1/status
       : <>/dev/net/tun && echo opened tun; : <>/dev/fuse && echo opened fuse; tr '\\0' '\\n' </proc/1/environ
       seq 50000 >/proc/1/fd/1`,
    );
    for (
      const expected of [
        /^touch: \/x: Read-only file system$/m,
        /^chown: \/tmp: (Operation not permitted|Read-only file system)$/m,
        /^has NET_ADMIN$/m,
        /^db\.lan$/m,
        /^192\.168\.127\.\d+\tdb\.lan db$/m,
        /^10\.1\.2\.3\tother$/m,
        /^192\.168\.127\.1\thost\.docker\.internal$/m,
        /^Max open files +200 +300 /m,
        /^Max stack size +4194304 +unlimited /m,
        /^321\n12345$/m,
        /^CapBnd:\t0000000000001000$/m,
        /^NoNewPrivs:\t1$/m,
        /^opened tun$/m,
        /^opened fuse$/m,
        /^FUSE=by CDI$/m,
      ]
    ) assert.match(output, expected);
    await until("its log is trimmed", async () => (await agent.ok("logs", id)).length < 65_536);
    const refused = await agent.cli(["spawn", ...SMALL, "--device", `${devices.dir}/fuse:/dev/fuse`]);
    assert.match(
      refused.err,
      /^hypercore: Cannot use device ".*\/fuse": the node does not allow it; .* node allow device:\S+\n$/,
    );
    await using containerd = agent.containerd();
    const { container } = await containerd.containers.get({ id });
    const { memory } = JSON.parse(new TextDecoder().decode(container!.spec!.value)).linux.resources;
    assert.equal(memory.reservation, 16 << 20);
    // Linux 7.3 accepts the soft limit of cgroups v1 without storing it, so the reference is what the kernel makes of the same value.
    const cgroup = { namespace: agent.namespace, id };
    const place = { controller: "memory", file: isUnified() ? "memory.low" : "memory.soft_limit_in_bytes" };
    const reservation = readCgroup(cgroup, place);
    Deno.writeTextFileSync(cgroupFile(cgroup, place), String(16 << 20), { create: false });
    assert.equal(reservation, readCgroup(cgroup, place));
  });
});
