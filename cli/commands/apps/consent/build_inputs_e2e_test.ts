import assert from "node:assert/strict";
import { Allowlist } from "../../../../runtime/access/allowlist.ts";
import { fake } from "../../../../tests/support/fake.ts";
import { readApplication } from "../../../compose/mod.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { NotePrinter } from "../deployment/notes.ts";
import { buildImage } from "../images/prepare.ts";
import { BuildInputs } from "./build_inputs.ts";
import { BUILDER } from "./testing.ts";

Deno.test("a builder gets the inputs that were checked, and cannot leave its context", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  for (const directory of ["shop/src", "private"]) {
    await Deno.mkdir(`${dir}/${directory}`, { recursive: true });
    for (const name of ["Dockerfile", "secret", "file"]) {
      await Deno.writeTextFile(`${dir}/${directory}/${name}`, `${directory}/${name}\n`);
    }
  }
  await Deno.symlink(`${dir}/private`, `${dir}/shop/src/link`);
  await Deno.writeTextFile(`${dir}/builder`, BUILDER, { mode: 0o700 });
  await Deno.writeTextFile(
    `${dir}/shop/compose.yaml`,
    "services: {web: {build: {context: src, secrets: [s]}}}\nsecrets: {s: {file: src/secret}}",
  );
  await new Allowlist({ dataDir: dir }).add([`app:shop:${dir}/shop`]);
  const { builds } = readApplication({
    files: [],
    profiles: [],
    envFiles: [],
    environment: {},
    cwd: `${dir}/shop`,
  });
  let printed = "";
  const io = fake<Io>({
    env: () => undefined,
    environment: () => ({ PATH: Deno.env.get("PATH")! }),
    isQuiet: false,
    err: (data) => Promise.resolve(void (printed += new TextDecoder().decode(data as Uint8Array))),
  });
  const inquiry = { options: fake<ClientOptions>({ dataDir: dir }), io };
  const inputs = stack.use(await BuildInputs.open(builds, inquiry));

  await Deno.rename(`${dir}/shop/src`, `${dir}/shop/moved`);
  await Deno.symlink(`${dir}/private`, `${dir}/shop/src`);
  const builder = { program: `${dir}/builder`, isBuildah: false };
  const { signal } = new AbortController();
  const staged = await inputs.stage(builds[0], { ...builder, signal });
  await buildImage(staged, { builder, notes: new NotePrinter({ io }), io, signal });
  assert.equal(printed, `shop/src/Dockerfile\nshop/src/secret\nshop/src/file\n${dir}/private\n`);
  await assert.rejects(BuildInputs.open(builds, inquiry), /replaced by a symbolic link/);
});
