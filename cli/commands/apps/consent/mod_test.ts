import assert from "node:assert/strict";
import { fake } from "../../../../tests/support/fake.ts";
import type { Io } from "../../../io.ts";
import { NotePrinter } from "../deployment/notes.ts";
import { buildImage } from "../images/prepare.ts";
import { serveFakeApi } from "../../../testing/fake_api.ts";
import { type CliWorld, runCli } from "../../../testing/run_cli.ts";

Deno.test("deploy asks once for consent, before it sends anything", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const calls: string[] = [];
  const cluster = {
    applications: [] as { name: string }[],
    volumes: [] as { name: string }[],
    networks: [] as string[],
  };
  await using api = await serveFakeApi({
    apps: {
      async *deploy({ dryRun }) {
        calls.push(dryRun ? "check" : "deploy");
        yield await Promise.resolve({
          event: { case: dryRun ? "plan" as const : "outcome" as const, value: {} },
        });
      },
      list: () => ({ applications: cluster.applications }),
    },
    volumes: { list: () => ({ volumes: cluster.volumes }) },
    cluster: {
      list: () => ({ states: [{ workloads: [{ sourceRequest: { networks: cluster.networks } }] }] }),
    },
  });
  const world: CliWorld = {
    env: { HOME: "/home/ann", KEY: "marker", HYPERCORE_YES: "true", HYPERCORE_API: api.address },
  };
  const deploy = async (text: string, { flags = [] as string[], answer = "", folder = "shop" } = {}) => {
    await Deno.mkdir(`${dir}/${folder}`, { recursive: true });
    await Deno.writeTextFile(`${dir}/${folder}/compose.yaml`, text);
    Object.assign(world, { terminal: answer !== "", stdin: new Blob([`${answer}\n`]).stream() });
    const result = await runCli(["deploy", "-f", `${dir}/${folder}/compose.yaml`, ...flags], world);
    return { ...result, calls: calls.splice(0).join() };
  };
  const first = "services: {web: {image: x, environment: [KEY]}}";
  const second = "services: {web: {image: x, environment: [KEY], userns_mode: host}}";

  await t.step("a dry run lists what it reaches, and allows nothing", async () => {
    const { out } = await deploy(first, { flags: ["--dry-run", "--yes"] });
    assert.equal(out, "! reads your variable KEY (services.web.environment.KEY)\n");
    assert.deepEqual(JSON.parse((await deploy(first, { flags: ["--dry-run", "--json"] })).out).reaches, [
      { kind: "variable", name: "KEY", usedBy: ["services.web.environment.KEY"], isNew: true },
    ]);
  });
  await t.step("without consent nothing is built or sent", async () => {
    const unasked = await deploy(first.replace("image: x", "build: ., volumes: [.:/a]"));
    assert.deepEqual([unasked.code, unasked.calls], [2, ""]);
    assert.match(
      unasked.err,
      /^! reads your variable KEY .*\n.*copied into a volume on the first deploy.*\nhypercore: Cannot deploy "shop": .*--yes allows them/m,
    );
    const refused = await deploy(first, { answer: "n" });
    assert.deepEqual([refused.code, refused.calls, world.files], [1, "", undefined]);
  });
  await t.step("--grant allows what it names, and nothing else", async () => {
    const pipeline = { flags: ["--grant", "variable:KEY"], folder: "pipeline" };
    const unnamed = await deploy(first, { folder: "pipeline" });
    assert.match(unnamed.err, /; --grant variable:KEY or --yes allows them/);
    const more = await deploy(second, pipeline);
    assert.deepEqual([more.code, more.calls], [2, ""]);
    assert.match(more.err, /; --grant 'privilege:[^']*' or --yes allows them/);
    const withConfig = `${first.replace("image: x", "image: x, configs: [a]")}\nconfigs: {a: {content: b}}`;
    const printing = await deploy(withConfig, { ...pipeline, flags: [...pipeline.flags, "--print-request"] });
    assert.deepEqual([printing.code, printing.out], [2, ""]);
    assert.match(printing.err, /; --yes allows them/);
    assert.equal((await deploy(first, pipeline)).calls, "deploy");
  });
  await t.step("consent lasts for the directory and the application, until it reaches more", async () => {
    assert.equal((await deploy(first, { answer: "y" })).calls, "deploy");
    const again = await deploy(first);
    assert.deepEqual([again.calls, again.out], ["deploy", ""]);
    assert.match((await deploy(first, { flags: ["--verbose"] })).out, /^= .* KEY .*allowed before/);
    assert.equal((await deploy(first, { folder: "other", flags: ["-p", "shop"] })).code, 2);
    assert.equal((await deploy(first, { flags: ["-p", "blog"] })).code, 2);
    assert.match(
      (await deploy(second)).err,
      /^= .* KEY .*\n! weakens its isolation with user namespace "host"/m,
    );
    assert.equal((await deploy(second, { flags: ["--yes"] })).calls, "deploy");
    assert.equal((await deploy(second)).calls, "deploy");
  });
  await t.step("a name from the file needs consent only if others have used it", async () => {
    const named = "name: bank\nservices: {web: {image: x, volumes: [data:/a]}}\nvolumes: {data: }";
    assert.equal((await deploy(named, { folder: "first" })).calls, "deploy");
    Object.assign(cluster, {
      applications: [{ name: "bank" }],
      volumes: [{ name: "bank_data" }],
      networks: ["bank_default"],
    });
    assert.equal((await deploy(named, { folder: "first" })).calls, "deploy");
    const { err, calls } = await deploy(named, { folder: "second" });
    assert.match(
      err,
      /^! replaces the application bank .*\n! .* network bank_default .*\n! .* volume bank_data /m,
    );
    assert.equal(calls, "");
    assert.equal((await deploy(named, { folder: "second", flags: ["-p", "bank"] })).calls, "deploy");
  });
  await t.step("the project's .env does not configure the command", async () => {
    await Deno.writeTextFile(
      `${dir}/shop/.env`,
      "HYPERCORE_API=127.0.0.1:1\nXDG_STATE_HOME=/absent\nHOME=/absent",
    );
    assert.equal((await deploy(second)).calls, "deploy");
  });
});

Deno.test("the builder gets the environment without the variables of Hypercore", async () => {
  await using stack = new AsyncDisposableStack();
  const builder = stack.adopt(await Deno.makeTempFile(), (path) => Deno.remove(path));
  await Deno.writeTextFile(builder, '#!/bin/sh\necho "$KEY/$HYPERCORE_TOKEN"\n', { mode: 0o700 });
  let printed = "";
  const io = {
    err: (data: string | Uint8Array) =>
      Promise.resolve(void (printed += new TextDecoder().decode(data as Uint8Array))),
    environment: () => ({ KEY: "marker", HYPERCORE_TOKEN: "marker" }),
  };
  await buildImage(
    { image: "x", arguments: [] },
    {
      builder: { program: builder, isBuildah: false },
      notes: new NotePrinter({ io: fake<Io>({}) }),
      io,
      signal: new AbortController().signal,
    },
  );
  assert.equal(printed, "marker/\n");
});
