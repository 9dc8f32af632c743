import assert from "node:assert/strict";
import { parseSecret } from "../../parse/secrets.ts";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

const input = (text: string | Uint8Array) =>
  new Blob([text as BlobPart]).stream() as ReadableStream<Uint8Array>;

Deno.test("the value of a secret is read from standard input, a file or the terminal, and never printed", async () => {
  const values: [string, string][] = [];
  await using api = await serveFakeApi({
    secrets: {
      set({ name, value }) {
        values.push([name, value.toHex()]);
        return {};
      },
    },
  });
  const hex = (text: string) => new TextEncoder().encode(text).toHex();
  const set = (...args: string[]) => ["secret", "set", ...args, "--api", api.address];
  assert.equal((await runCli(set("db"), { stdin: input("pässword\n") })).out, "db\n");
  // Only a single line of text loses its line feed.
  await runCli(set("pem"), { stdin: input("a\nb\n") });
  await runCli(set("key"), { stdin: input(new Uint8Array([0, 255, 10])) });
  const file = await Deno.makeTempFile();
  try {
    await Deno.writeTextFile(file, "word\n");
    await runCli(set("file", "--from-file", file));
  } finally {
    await Deno.remove(file);
  }
  const raw: boolean[] = [];
  const typed = await runCli(set("typed"), {
    terminal: true,
    stdin: input("hü\x7fallo\r"),
    onRaw: (isRaw) => raw.push(isRaw),
  });
  assert.deepEqual(
    [typed.err, raw],
    [
      'Value of typed: \nSaved the secret "typed". Workloads get this value at their next start, or with "hypercore up".\n',
      [
        true,
        false,
      ],
    ],
  );
  assert.deepEqual(values, [
    ["db", hex("pässword")],
    ["pem", hex("a\nb\n")],
    ["key", "00ff0a"],
    ["file", hex("word\n")],
    ["typed", hex("hallo")],
  ]);
  const leaked = await runCli(set("db=hunter2"));
  assert.deepEqual([leaked.code, /hunter2/.test(leaked.err)], [2, false]);
  assert.match((await runCli(set("db"))).err, /the value of "db" is empty/);
  assert.match((await runCli(set("db", "--from-file", "/none"))).err, /Cannot read the value of "db"/);
  assert.match((await runCli(set("db"), { stdin: input("a".repeat(600_000)) })).err, /larger than 512000/);
});

Deno.test("a registry's password comes from standard input or the terminal", async () => {
  const calls: string[] = [];
  await using api = await serveFakeApi({
    secrets: {
      login({ registry, username, password }) {
        calls.push(`${registry} ${username} ${password}`);
        return { registry: registry || "docker.io" };
      },
      logout: ({ registry }) => ({ registry }),
      list: () => ({
        secrets: [{ name: "db", changedAtMs: BigInt(Date.now() - 61_000), usedBy: ["web", "shop/db"] }],
        registries: [{ registry: "ghcr.io", username: "ann", changedAtMs: BigInt(Date.now()) }],
      }),
    },
  });
  const at = ["--api", api.address];
  const piped = ["login", "ghcr.io", "-u", "ann", "--password-stdin", ...at];
  assert.equal((await runCli(piped, { stdin: input("t0ken\n") })).out, "ghcr.io\n");
  const typed = await runCli(["login", "-u", "bob", ...at], { terminal: true, stdin: input("word\r") });
  assert.deepEqual(
    [typed.out, typed.err],
    ["docker.io\n", "Password: \nSaved the credentials for docker.io in the cluster.\n"],
  );
  assert.deepEqual(calls, ["ghcr.io ann t0ken", " bob word"]);
  assert.match((await runCli(["login", ...at])).err, /give --username and --password-stdin/);
  assert.match((await runCli(["login", "--password-stdin", ...at])).err, /needs --username/);
  assert.match((await runCli(["login", "--list", ...at])).out, /^ghcr\.io +ann/m);
  assert.match((await runCli(["secret", "list", ...at])).out, /^db +1m +web, shop\/db$/m);
  assert.equal((await runCli(["logout", "ghcr.io", ...at])).out, "ghcr.io\n");
});

Deno.test("secrets are mounted as in Docker, or given as environment variables", async () => {
  const file = { kind: "file", record: "secret/db", target: "/run/secrets/db", uid: 0, gid: 0, mode: 0 };
  const long = { ...file, target: "/run/secrets/pw", uid: 33, gid: 34, mode: 0o440 };
  for (
    const [text, secret] of [
      ["db", file],
      ["db:/etc/pw", { ...file, target: "/etc/pw" }],
      ["db=PASSWORD", { kind: "variable", name: "db", variable: "PASSWORD" }],
      ["source=db,target=pw,uid=33,gid=34,mode=0440", long],
      ["db:/etc/pw,mode=400", { ...file, target: "/etc/pw", mode: 0o400 }],
    ] as const
  ) assert.deepEqual(parseSecret(text), secret);
  for (
    const text of [
      "",
      "a b",
      "db=",
      "db=A B",
      "db:etc",
      "db:/proc/x",
      "db,mode=999",
      "db,size=1",
      "db=A,uid=1",
    ]
  ) {
    assert.throws(() => parseSecret(text), Error, text);
  }
  const requests: unknown[] = [];
  await using api = await serveFakeApi({
    workloads: {
      async *spawn({ files, secretEnv }) {
        requests.push([files.map(({ target }) => target), secretEnv]);
        yield await Promise.resolve({ event: { case: "result" as const, value: { id: "1" } } });
      },
    },
  });
  const spawn = ["spawn", "--image", "a", "--api", api.address, "--secret", "db", "--secret", "key=KEY"];
  assert.equal((await runCli(spawn)).code, 0);
  assert.deepEqual(requests, [[["/run/secrets/db"], { KEY: "key" }]]);
  assert.match((await runCli([...spawn, "--secret", "other=KEY"])).err, /variable KEY is given twice/);
});
