import assert from "node:assert/strict";
import { dirname } from "node:path";
import { searchPath } from "../../runtime/catalog/mod.ts";
import { findProgram } from "../../runtime/lib/programs.ts";
import type { Machine } from "./machine.ts";

const PORT = 8084;

/** Returns the packages that `install --vm` needs in a machine's mirror. The pattern selects the machine's own kernel. */
export function vmPackages(suite: string): string[] {
  const always =
    "~i~n^linux-image qemu-system-x86 age busybox-static crun dropbear-bin e2fsprogs kmod lz4 xz-utils zstd";
  return [...always.split(" "), ...suite === "bookworm" ? [] : ["virtiofsd"]];
}

/** Steps that boot microVMs with the machine's KVM: with QEMU, and with each other VMM that is on this host's PATH. */
export const VM_STEPS: Record<string, (machine: Machine) => Promise<void>> = {
  async "one command prepares the node for microVMs"(machine) {
    await assert.rejects(machine.run("hypercore spawn nginx:1 --runtime vm"), /hypercore install --vm/);
    console.log(await machine.run("hypercore install --vm"));
    await machine.run("ls /var/lib/hypercore/vm/kernel/boot/vmlinuz-*");
  },
  "nginx runs in a microVM of qemu with KVM": (machine) => runNginx(machine, "qemu"),
};

for (const provider of ["cloud-hypervisor", "firecracker"]) {
  const program = findProgram(provider, searchPath(Deno.env.get("PATH")));
  if (program === undefined) continue;
  VM_STEPS[`nginx runs in a microVM of ${provider} with KVM`] = async (machine) => {
    await machine.put([provider], { from: dirname(program), to: "/usr/local/bin" });
    await runNginx(machine, provider);
  };
}

async function runNginx(machine: Machine, provider: string): Promise<void> {
  const storage = provider === "firecracker" ? "" : `--volume ${provider}:/data`;
  await machine.run(
    `hypercore spawn nginx:1 --name guest --provider ${provider} --mem 64 -p ${PORT}:80 ${storage}`,
  );
  assert.match(await machine.page(PORT), /Welcome to nginx/);
  const { vm } = JSON.parse(await machine.run("hypercore inspect --json guest"));
  assert.deepEqual([vm.provider, vm.accelerator], [provider, "kvm"]);
  assert.match(await machine.run(`ls -l /proc/$(pgrep -n ${provider.slice(0, 15)})/fd`), /kvm-vcpu/);

  const bootId = "cat /proc/sys/kernel/random/boot_id";
  const first = await machine.run(`hypercore exec guest sh -c 'mkdir -p /data; ${bootId} | tee /data/first'`);
  assert.notEqual(first, await machine.run(bootId));
  await assert.rejects(machine.run("hypercore exec guest nothing"), /ended with 127/);
  await machine.run("hypercore restart --grace 60ms guest");
  assert.equal(await machine.run("hypercore cp guest:/data/first /tmp/first >&2; cat /tmp/first"), first);
  assert.match(await machine.page(PORT), /Welcome to nginx/);
  assert.doesNotMatch(await machine.run("hypercore logs guest"), /^vm: /m);
  await machine.run("hypercore stop --grace 0 guest");
}
