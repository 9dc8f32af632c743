import assert from "node:assert/strict";
import { removablePackages } from "../../../runtime/machine/host_packages.ts";
import { fake } from "../../../tests/support/fake.ts";
import { ScratchApt } from "../../../tests/support/scratch_apt.ts";
import type { Io } from "../../io.ts";
import { aptUpdate } from "./apt.ts";
import { installPackages } from "./packages.ts";

/** Returns an `Io` that adds its output to `printed`, and then calls `onOutput`. */
function recording(printed: string[], onOutput = () => Promise.resolve()): Io {
  const print = (text: string) => {
    printed.push(text);
    return onOutput();
  };
  return fake<Io>({ out: print, err: print });
}

Deno.test("after install, the removal of Docker takes none of the agent's packages along", async () => {
  const brought = {
    "docker.io": ["containerd", "iptables", "runc"],
    "docker-ce": ["containerd.io", "iptables"],
  };
  for (const [docker, needed] of Object.entries(brought)) {
    using apt = new ScratchApt([
      { name: docker, depends: [...needed, "pigz", "rsync"].join(", ") },
      { name: "backup-tool", depends: "rsync" },
      ...[...needed, "pigz", "rsync"].map((name) => ({ name, isAutomatic: true })),
    ]);
    const printed: string[] = [];
    const options = { run: apt.run, io: recording(printed), exists: () => true, needsWireGuard: false };
    const removable = () => removablePackages({ dataDir: apt.dir, marksFile: apt.marksFile, run: apt.run });
    await installPackages({ ...options, dryRun: true });
    await installPackages({ ...options, isPackaged: true });
    assert.deepEqual(await removable(), needed);
    assert.equal(await installPackages(options), true);
    assert.deepEqual(await removable(), []);
    assert.equal(await installPackages(options), false);
    const command = `apt-mark manual ${[...needed, "rsync"].sort().join(" ")}\n`;
    assert.deepEqual(printed, [command, command]);
    assert.match(await Deno.readTextFile(apt.marksFile), /^Package: pigz$/m);
  }
});

Deno.test("the agent's packages that Docker has left behind count as removable", async () => {
  using apt = new ScratchApt([{ name: "runc", isAutomatic: true }, { name: "xz-utils", isAutomatic: true }]);
  const options = { dataDir: apt.dir, marksFile: apt.marksFile, run: apt.run };
  assert.deepEqual(await removablePackages(options), ["runc"]);
  await Deno.mkdir(`${apt.dir}/vm/kernel`, { recursive: true });
  assert.deepEqual(await removablePackages(options), ["runc", "xz-utils"]);
  assert.deepEqual(await removablePackages({ ...options, marksFile: `${apt.dir}/absent` }), []);
});

/** Takes the kind of lock that apt uses, prints a line, and keeps the lock until its input ends. */
const HOLD_LOCK = `use Fcntl; $| = 1; open(my $file, ">", shift) or die;
my $range = pack("s x30", F_WRLCK); fcntl($file, F_SETLK, $range) or die; print "held\\n"; <STDIN>`;

Deno.test("install waits while another apt has the lock of the package lists", async () => {
  using apt = new ScratchApt();
  const args = ["-e", HOLD_LOCK, apt.listsLock];
  await using holder = new Deno.Command("perl", { args, stdin: "piped", stdout: "piped" }).spawn();
  for await (const _ of holder.stdout) break;
  const printed: string[] = [];
  const io = recording(printed, async () => {
    if (printed.length !== 2) return;
    await holder.stdin.close();
    await holder.status;
  });
  await aptUpdate({ run: apt.run, io });
  assert.equal(printed.length, 2);
  assert.match(printed[1], new RegExp(`^waiting for another apt to finish: .* process ${holder.pid}\\b`));
});
