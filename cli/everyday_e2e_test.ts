import assert from "node:assert/strict";
import { denoArgs, LAUNCHER_ENV } from "../tests/e2e/support/deno_args.ts";
import { serveFakeApi } from "./testing/fake_api.ts";

/** Makes the program report each of Node's modules that it loads, and each global function that loads some. */
const SPY = `const real = process;
Object.defineProperty(globalThis, "process", {
  value: { env: real.env, getBuiltinModule: (id) => (console.error("loaded", id), real.getBuiltinModule(id)) },
});
for (const name of ["setTimeout", "clearTimeout", "setInterval", "fetch", "Buffer"]) {
  const value = globalThis[name];
  Object.defineProperty(globalThis, name, { get: () => (console.error("used", name), value) });
}`;

Deno.test("the built programs of everyday commands load none of Node's modules", {
  ignore: !Deno.env.has("HYPERCORE_BUNDLE"),
}, async () => {
  const replica = { application: "shop", service: "web", slot: 1 };
  const publish = [{ hostPort: 80, port: 80 }];
  await using api = await serveFakeApi({
    cluster: {
      list: () => ({ states: [{ workloads: [{ id: "w1", sourceRequest: { replica, publish } }] }] }),
    },
    logs: { async *read() {} },
    volumes: {
      list: () => ({}),
      async import(requests) {
        await Array.fromAsync(requests);
        return { node: "n1" };
      },
    },
    images: { listImages: () => ({}) },
    secrets: { list: () => ({}) },
    workloads: {
      inspect: () => ({ workload: { id: "w1" } }),
      async *spawn() {
        yield { event: { case: "result", value: { node: "n1" } } };
      },
      async *exec() {
        yield { response: { case: "exitCode", value: 0 } };
      },
    },
  });
  const dir = await Deno.makeTempDir({ prefix: "hc-everyday-" });
  await using cleanup = new AsyncDisposableStack();
  cleanup.defer(() => Deno.remove(dir, { recursive: true }));
  await Deno.writeTextFile(
    `${dir}/compose.yaml`,
    "services: { web: { image: '${IMAGE}', volumes: [./a:/a] } }",
  );
  await Deno.writeTextFile(`${dir}/.env`, "IMAGE=web\n");
  await Deno.writeTextFile(`${dir}/spy.js`, SPY);
  await Deno.writeTextFile(`${dir}/settings.toml`, 'node-name = "n1"\n');
  const errorsOf = async (...args: string[]) => {
    const { code, stderr } = await new Deno.Command(Deno.execPath(), {
      args: denoArgs(args, [`--preload=${dir}/spy.js`]),
      cwd: dir,
      env: { HYPERCORE_API: api.address, COMPOSE_PROJECT_NAME: "shop" },
    }).output();
    const errors = new TextDecoder().decode(stderr);
    assert.equal(code, 0, errors);
    return errors;
  };
  const commands = [
    "ps",
    "logs web",
    "exec -T web true",
    "inspect web",
    "events --since 1h --until 0s",
    "volume ls",
    "volume create data --json",
    "image list",
    "secret list",
    "config --services",
    "spawn --dry-run web",
  ];
  for (const command of commands) assert.equal(await errorsOf(...command.split(" ")), "", command);
  // The keys of a configuration file are checked against the flags of all commands, including the agent's.
  for (const command of [["ps"], ["volume", "list"]]) await errorsOf(...command, "--config", "settings.toml");
});

Deno.test("Deno caches the compiled code of each built program", {
  ignore: !Deno.env.has("HYPERCORE_BUNDLE"),
}, async () => {
  await using cleanup = new AsyncDisposableStack();
  const DENO_DIR = cleanup.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  for (const [command, file] of [["ps", "everyday"], ["spawn", "commands"], ["agent", "agent"]]) {
    const cacheUse = async () => {
      const args = denoArgs([command, "--help"], ["--log-level=debug"]);
      const { stderr } = await new Deno.Command(Deno.execPath(), { args, env: { ...LAUNCHER_ENV, DENO_DIR } })
        .output();
      const lines = new TextDecoder().decode(stderr).split("\n").filter((line) =>
        line.includes(`/${file}.js`)
      );
      return lines.flatMap((line) => /code cache hit|Updating V8 code cache/.exec(line) ?? []);
    };
    // Code that V8 rejects is stored again.
    assert.deepEqual(
      [await cacheUse(), await cacheUse()],
      [["Updating V8 code cache"], ["code cache hit"]],
      file,
    );
  }
});
