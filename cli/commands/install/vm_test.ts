import assert from "node:assert/strict";
import type { CommandRequest } from "../../../runtime/lib/command.ts";
import { kernelDir } from "../../../runtime/vm/host.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { Io } from "../../io.ts";
import { installVm, type VmMachine } from "./vm.ts";

/** A machine whose apt has a kernel package with one file, which contains its version. */
class FakeMachine implements VmMachine {
  readonly dataDir = Deno.makeTempDirSync({ prefix: "hc-install-" });
  root = "";
  hasApt = true;
  missing = ["crun"];
  /** The packages that are installed only as dependencies, one per line. */
  automatic = "";
  version = "1";
  /** Program that fails. */
  broken = "";
  problem?: string;
  readonly calls: string[] = [];
  readonly host = {
    missingPackages: () => this.missing,
    prepareGuest: () => Promise.resolve({ release: "6.1" }),
  };
  kvmProblem = () => Promise.resolve(this.problem);

  run = async ({ program, args, cwd }: CommandRequest) => {
    if (program === this.broken) return { code: 100, stdout: "", stderr: "E: broken\n" };
    if (args[0] === "showauto") return { code: 0, stdout: this.automatic, stderr: "" };
    if (program === "apt-get" || program === "apt-mark") {
      this.calls.push(args.filter((arg) => !arg.startsWith("--")).join(" "));
    }
    if (args[0] === "install") this.missing = args.includes("crun") ? ["virtiofsd"] : [];
    if (args[0] === "download") await Deno.writeTextFile(`${cwd}/kernel.deb`, this.version);
    if (program === "dpkg-deb") {
      await Deno.mkdir(args[2]);
      await Deno.copyFile(args[1], `${args[2]}/version`);
    }
    return { code: 0, stdout: `Depends: linux-image-6.1-cloud (= ${this.version})\n`, stderr: "" };
  };

  /** Version of the stored kernel, and the number of entries in its parent directory. */
  get stored(): [string, number] {
    return [
      Deno.readTextFileSync(`${kernelDir(this.dataDir)}/version`),
      [...Deno.readDirSync(`${this.dataDir}/vm`)].length,
    ];
  }

  async install({ dryRun = false } = {}): Promise<string> {
    let text = "";
    const out = (more: string) => Promise.resolve(void (text += more));
    await installVm(this, { io: fake<Io>({ out, err: out }), dryRun });
    return text;
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.dataDir, { recursive: true });
  }
}

Deno.test("install --vm keeps the packages that were only dependencies", async () => {
  using machine = new FakeMachine();
  machine.automatic = "xz-utils\n";
  await machine.install();
  assert(machine.calls.includes("manual xz-utils"));
});

Deno.test("install --vm installs packages, but only unpacks the kernel, once per version", async () => {
  using machine = new FakeMachine();
  assert.match(await machine.install(), /boot Linux 6.1\nvirtual machines use KVM\n$/);
  await machine.install();
  assert.deepEqual(machine.calls, [
    "update",
    "install crun",
    "install virtiofsd",
    "download linux-image-6.1-cloud=1",
    "update",
  ]);
  Object.assign(machine, { version: "2", broken: "dpkg-deb" });
  await assert.rejects(machine.install(), /Cannot prepare virtual machines: "dpkg-deb .*" failed: broken/);
  assert.deepEqual(machine.stored, ["1", 2]);
  machine.broken = "";
  await machine.install();
  assert.deepEqual(machine.stored, ["2", 2]);
});

Deno.test("install --vm only names packages in a dry run, without apt, and with --root", async () => {
  using machine = new FakeMachine();
  assert.match(await machine.install({ dryRun: true }), /apt-get install .* crun\ndownload linux-image/);
  machine.hasApt = false;
  await assert.rejects(machine.install(), /equivalents of the Debian packages crun/);
  Object.assign(machine, { hasApt: true, root: "/mnt" });
  assert.match(await machine.install(), /need the packages crun/);
  assert.deepEqual([...machine.calls, ...Deno.readDirSync(machine.dataDir)], []);
});

Deno.test("install --vm says what a machine without a cloud kernel or KVM can use", async () => {
  using machine = new FakeMachine();
  Object.assign(machine, { broken: "apt-cache", problem: "no device" });
  assert.match(await machine.install(), /this machine's kernel\n.*no KVM: no device\n.*--vm-emulation/s);
});
