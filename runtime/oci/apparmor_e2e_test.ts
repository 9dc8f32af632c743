import assert from "node:assert/strict";
import { type CommandRequest, runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { AppArmor, APPARMOR_PROFILE } from "./apparmor.ts";

Deno.test("the AppArmor profile is valid and loaded once, where the kernel has AppArmor", async () => {
  const dir = await Deno.makeTempDir();
  const [enabledFile, profilesFile] = [`${dir}/enabled`, `${dir}/profiles`];
  let loads = 0;
  let program: string | undefined;
  const appArmor = new AppArmor({
    enabledFile,
    profilesFile,
    run: async (request: CommandRequest) => {
      loads++;
      // Compiles the profile without a kernel that has AppArmor.
      const args = ["--skip-kernel-load", "--skip-cache"];
      const result = await runCommand({ ...request, program: program ?? request.program, args });
      await Deno.writeTextFile(profilesFile, "docker-default (enforce)\nhypercore-container (enforce)\n");
      return result;
    },
  });
  try {
    assert.equal(await appArmor.profile(), undefined, "the kernel has none");
    await Deno.writeTextFile(enabledFile, "N\n");
    assert.equal(await appArmor.profile(), undefined, "it is disabled");
    await Deno.writeTextFile(enabledFile, "Y\n");
    assert.equal(await appArmor.profile(), undefined, "its file system is not mounted");
    assert.equal(loads, 0);
    await Deno.writeTextFile(profilesFile, "");
    program = "/nonexistent";
    assert.equal(await appArmor.profile(), undefined, "its parser is not installed");
    program = "false";
    await assert.rejects(
      appArmor.profile(),
      /Cannot load AppArmor profile "hypercore-container": exit code 1/,
    );
    await Deno.writeTextFile(profilesFile, "");
    program = undefined;
    for (let i = 0; i < 2; i++) assert.equal(await appArmor.profile(), "hypercore-container");
    assert.equal(loads, 3);
    for (const name of ["docker-default", "unconfined"]) assert.equal(await appArmor.profile(name), name);
    await assert.rejects(
      appArmor.profile("docker"),
      /AppArmor profile "docker": this node has not loaded it/,
    );
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a new agent replaces the loaded AppArmor profile by one with packet sockets", async () => {
  const dir = await Deno.makeTempDir();
  const files = { enabledFile: `${dir}/enabled`, profilesFile: `${dir}/profiles` };
  const loads: CommandRequest[] = [];
  const appArmor = new AppArmor({
    ...files,
    run(request: CommandRequest) {
      loads.push(request);
      return Promise.resolve({ code: 0, stdout: "", stderr: "" });
    },
  });
  try {
    await Deno.writeTextFile(files.enabledFile, "Y\n");
    await Deno.writeTextFile(files.profilesFile, "hypercore-container (enforce)\n");
    for (let i = 0; i < 2; i++) assert.equal(await appArmor.profile(), "hypercore-container");
    assert.deepEqual(loads.map(({ args, stdin }) => [args[0], stdin]), [["--replace", APPARMOR_PROFILE]]);
    assert.match(APPARMOR_PROFILE, /^ +network packet,$/m);
    const run = () => Promise.reject(new RuntimeError("precondition", "no parser"));
    assert.equal(await new AppArmor({ ...files, run }).profile(), "hypercore-container");
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a container's processes may signal and trace each other also where the kernel stacks their label", async () => {
  const args = ["--skip-kernel-load", "--skip-cache"];
  const { code, stderr } = await runCommand({
    program: "apparmor_parser",
    args,
    stdin: APPARMOR_PROFILE,
    timeoutMs: 30_000,
  });
  assert.equal(code, 0, stderr);
  for (const rule of ["signal", "ptrace"]) {
    assert(APPARMOR_PROFILE.includes(`\n  ${rule} peer=hypercore-container//&unconfined,\n`), rule);
  }
});
