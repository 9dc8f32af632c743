import assert from "node:assert/strict";
import { fake } from "../../tests/support/fake.ts";
import type { MountCalls } from "../userns/mount_calls.ts";
import { VirtualMachines } from "./mod.ts";
import { changeSince, originOf } from "./suspension.ts";

async function scratch() {
  const dir = await Deno.makeTempDir();
  return { dir, [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
}

Deno.test("a guest resumes only with the programs and secrets of its boot", async () => {
  await using directory = await scratch();
  const program = `${directory.dir}/qemu`;
  await Deno.writeTextFile(program, "1");
  const files = (byte: number) => [
    { target: "/key", data: Uint8Array.of(byte), uid: 0, gid: 0, mode: 0o400, isDirectory: false },
  ];
  const origin = originOf([program], { files: files(1), env: ["PATH=/bin", "WORD=hush"] });
  assert.doesNotMatch(JSON.stringify(origin), /hush/);
  assert.equal(changeSince(origin, { files: files(1), env: ["WORD=hush"] }), undefined);
  assert.equal(changeSince(origin, { files: files(2) }), "a secret has changed");
  assert.equal(changeSince(origin, { env: ["WORD=other"] }), "a secret has changed");
  await Deno.writeTextFile(program, "10");
  assert.equal(changeSince(origin), "QEMU or virtiofsd has changed");
});

Deno.test("only two suspended guests run at a time to be stopped", async () => {
  await using directory = await scratch();
  const { dir } = directory;
  const vms = new VirtualMachines({
    stateDir: dir,
    dataDir: dir,
    bootTimeoutMs: 0,
    calls: fake<MountCalls>({}),
  });
  await Deno.mkdir(`${dir}/vms/a/state`, { recursive: true });
  await Deno.writeTextFile(`${dir}/vms/a/state/suspension`, "1 suspended \n");
  // No process has this id.
  const resume = (signal?: AbortSignal) => vms.resumeForStop("a", { pid: 0, signal });
  using _first = await resume();
  const second = await resume();
  const waiting = new AbortController();
  const third = resume(waiting.signal);
  waiting.abort(new Error("still waiting"));
  await assert.rejects(third, /still waiting/);
  second![Symbol.dispose]();
  using _fourth = await resume();
});
