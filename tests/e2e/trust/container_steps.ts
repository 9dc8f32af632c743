import assert from "node:assert/strict";
import { isUnified } from "../../support/cgroup.ts";
import { until } from "../../support/until.ts";
import { findOn } from "../support/live_cluster.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

/**
 * Path of the memory limit within a container. With cgroup v1 the parent directory is a separate writable
 * file system, where a write to a wrong path would succeed.
 */
const MEMORY_LIMIT = `/sys/fs/cgroup/${isUnified() ? "memory.max" : "memory/memory.limit_in_bytes"}`;

export const steps: Steps = async (test, { agents: [agent] }) => {
  await test.step("a container has restricted capabilities, system calls, privileges and resources", async () => {
    const id = await agent.spawn("--image-ref", IMAGE, "--node", "n1", "--mem", "64", "--pids-limit", "24");
    const sh = (script: string, ...flags: string[]) => agent.cli(["exec", ...flags, id, "sh", "-c", script]);

    const status = (await sh("cat /proc/self/status")).out;
    const field = (name: string) => new RegExp(`^${name}:\\s*(\\S+)`, "m").exec(status)?.[1];
    assert.equal(field("NoNewPrivs"), "1");
    assert.equal(field("Seccomp"), "2");
    const capabilities = (which: string) => BigInt(`0x${field(which)}`);
    const CAPS = {
      netAdmin: 12n,
      netRaw: 13n,
      sysModule: 16n,
      sysPtrace: 19n,
      sysAdmin: 21n,
      sysTime: 25n,
      mknod: 27n,
    };
    for (const set of ["CapPrm", "CapEff", "CapBnd", "CapInh", "CapAmb"]) {
      for (const [name, bit] of Object.entries(CAPS)) {
        if (name === "netRaw") continue; // ping may be allowed
        assert.equal(capabilities(set) >> bit & 1n, 0n, `${name} in ${set}`);
      }
    }
    assert.match((await sh("grep -i ^CapEff /proc/self/status", "--user", "app")).out, /0000000000000000/);

    const refused: [string, RegExp][] = [
      ["mount -t tmpfs none /tmp", /denied|not permitted/],
      ["unshare -r true", /not permitted|denied/],
      ["unshare -m true", /not permitted|denied/],
      ["mknod /tmp/sda b 8 0 && cat /tmp/sda", /not permitted|denied/],
      ["echo 1 > /proc/sys/kernel/panic", /[Rr]ead-only/],
      ["echo b > /proc/sysrq-trigger", /[Rr]ead-only|denied|nonexistent/],
      ["echo 1 > /sys/kernel/mm/ksm/run", /[Rr]ead-only|denied|nonexistent/],
      [`echo 512m > ${MEMORY_LIMIT}`, /[Rr]ead-only|denied/],
      ["hostname pwned", /not permitted|denied/],
      ["date -s 2001-01-01", /not permitted|denied/],
      ["ip link set eth0 down", /not permitted|denied/],
    ];
    for (const [script, reason] of refused) {
      // Checks the output, because not all programs report the failure by their exit code.
      const { err, out } = await sh(script);
      assert.match(err + out, reason, script);
    }
    for (const path of ["/proc/kcore", "/proc/keys", "/proc/timer_list", "/proc/sched_debug"]) {
      assert.equal(
        (await sh(`cat ${path} 2>/dev/null | head -c 1 | wc -c`)).out.trim(),
        "0",
        `${path} is masked`,
      );
    }
    assert.equal((await sh("ls /dev | grep -E 'sd|vd|nvme|mem|kmsg|kvm' | wc -l")).out.trim(), "0");

    // The image has no program that calls keyctl or similar, so the seccomp profile is checked instead.
    const spec = JSON.parse(await agent.ok("inspect", id, "--json")).spec;
    const allowed = new Set(
      (spec.linux.seccomp.syscalls as { names: string[]; action: string }[])
        .filter(({ action }) => action === "SCMP_ACT_ALLOW").flatMap(({ names }) => names),
    );
    for (
      const call of ["keyctl", "add_key", "request_key", "bpf", "kexec_load", "init_module", "mount", "setns"]
    ) {
      assert.ok(!allowed.has(call), call);
    }
    assert.notEqual(spec.linux.seccomp.defaultAction, "SCMP_ACT_ALLOW");

    // Exceeding the process limit fails forks in the container without affecting host or agent.
    const forks = await sh("for i in $(seq 64); do sleep 5 & done; wait");
    assert.match(forks.err, /can't fork|Resource temporarily unavailable/);
    await until("its processes are gone again", async () => (await sh("true")).code === 0);
    assert.equal((await findOn(agent, id))?.restarts, 0);
    await agent.ok("stop", id, "--grace", "0");
  });
};
