import assert from "node:assert/strict";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { type CliWorld, runCli } from "../../testing/run_cli.ts";

Deno.test("a context selects address and credentials, and its flags take precedence", async () => {
  const world: CliWorld = { env: { HOME: "/home/ann" } };
  const add = async (name: string, ...args: string[]) =>
    assert.equal((await runCli(["context", "add", name, ...args], world)).out, `${name}\n`);
  const asked = async (args: string[], env = {}) => {
    const { err } = await runCli(["list", ...args], { ...world, env: { ...world.env, ...env } });
    return /answers at ([^ ;]*)/.exec(err)?.[1] ?? err;
  };
  await add("home", "--api", "127.0.0.1:1", "--token", "s3cret");
  await add("work", "--api", "127.0.0.1:2");
  assert.equal(await asked([]), "127.0.0.1:8000");
  assert.equal(await asked(["--context", "work"]), "127.0.0.1:2");
  assert.equal((await runCli(["context", "use", "home"], world)).code, 0);
  assert.equal(await asked([]), "127.0.0.1:1");
  assert.equal(await asked([], { HYPERCORE_CONTEXT: "work" }), "127.0.0.1:2");
  assert.equal(await asked([], { HYPERCORE_API: "127.0.0.1:3" }), "127.0.0.1:3");
  assert.equal(await asked(["--api", "127.0.0.1:4"]), "127.0.0.1:4");
  assert.equal(await asked(["--context", "local"]), "127.0.0.1:8000");
  const list = (await runCli(["context", "list"], world)).out;
  assert.match(list, /^home\* +127\.0\.0\.1:1 +-$/m);
  assert.ok(!list.includes("s3cret"));
  assert.equal((await runCli(["context", "rm", "home"], world)).code, 0);
  assert.equal(await asked([]), "127.0.0.1:8000");
  assert.match(await asked(["--context", "home"]), /Cannot find context "home": there are work/);
});

Deno.test("--context works before the command, and a change names its cluster first", async () => {
  const world: CliWorld = { env: { HOME: "/home/ann" } };
  await runCli(["context", "add", "home", "--api", "127.0.0.1:1"], world);
  const err = async (line: string) => (await runCli(line.split(" "), world)).err;
  assert.match(await err("--context home ps"), /^hypercore: .* answers at 127\.0\.0\.1:1 of context "home";/);
  assert.match(await err("--context home secret rm key"), /^Cluster: context "home"\n/);
  assert.match(await err("secret rm key --api http://0.0.0.0:1"), /^Cluster: http:\/\/0\.0\.0\.0:1\n/);
  assert.match(await err("secret rm key --api 127.0.0.1:1"), /^hypercore: /);
  assert.match(await err("--context other ps --context home"), /of context "home"/);
  assert.match(await err("--context home ps --api 127.0.0.1:2"), /cannot be used together/);
  assert.match(await err("--context home node allow"), /"node allow" acts only on this machine/);
  assert.equal(await err("--context home context list"), "");
});

Deno.test("HYPERCORE_TOKEN wins over the default context, but not over flags", async () => {
  const fake = { token: "", cluster: { list: () => ({ states: [] }) } };
  await using server = await serveFakeApi(fake);
  const world: CliWorld = { env: { HOME: "/home/ann" } };
  await runCli(["context", "add", "home", "--api", server.address, "--token", "saved"], world);
  await runCli(["context", "use", "home"], world);
  const variable = { HYPERCORE_TOKEN: "variable" };
  const list = (args: string[], env: Record<string, string>) =>
    runCli(["list", ...args], { ...world, env: { ...world.env, ...env } });
  for (
    const [args, env, sent] of [
      [[], {}, "saved"],
      [[], variable, "variable"],
      [[], { ...variable, HYPERCORE_CONTEXT: "home" }, "variable"],
      [["--context", "home"], variable, "saved"],
      [["--token", "flag"], variable, "flag"],
    ] as [string[], Record<string, string>, string][]
  ) {
    fake.token = sent;
    assert.equal((await list(args, env)).code, 0, JSON.stringify([args, env]));
  }
  fake.token = "saved";
  assert.match((await list([], { HYPERCORE_API: server.address })).err, /requires a valid token/);
});

Deno.test("invalid contexts are refused and change nothing", async () => {
  const world: CliWorld = { env: { HOME: "/home/ann" } };
  for (
    const [args, message] of [
      [["add", "home"], /which cluster\?/],
      [["add", "local", "--api", "n1:8000"], /"local" is reserved for the agent on this machine/],
      [["add", "home", "--api", "ftp://n1"], /--api: "ftp:\/\/n1" is not an http, https or ssh URL/],
      [["add", "a b", "--api", "n1:8000"], /"a b" is not a name/],
      [["use", "home"], /Cannot find context "home": there is none/],
    ] as [string[], RegExp][]
  ) {
    const { code, err } = await runCli(["context", ...args], world);
    assert.match(err, message);
    assert.notEqual(code, 0);
  }
  assert.equal(world.files, undefined);
  const both = await runCli(["list", "--context", "home", "--api", "n1:8000"], world);
  assert.match(both.err, /--context and an address cannot be used together/);
});

Deno.test("contexts of a newer format are neither used nor overwritten", async () => {
  const world: CliWorld = { env: { HOME: "/home/ann" } },
    add = ["context", "add", "home", "--api", "127.0.0.1:1"];
  await runCli(add, world);
  const [[path, text]] = Object.entries(world.files!);
  const newer = text.replace(/"format": \d+/, '"format": 99');
  world.files = { [path]: newer };
  for (const args of [add, ["list", "--context", "home"]]) {
    assert.match((await runCli(args, world)).err, /Cannot read the contexts ".*": it has format 99, /);
  }
  assert.deepEqual(world.files, { [path]: newer });
});
