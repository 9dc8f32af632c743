import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { savedForms } from "../runtime/lib/text_files/testing.ts";
import { denoIo } from "./io.ts";
import { serveFakeApi } from "./testing/fake_api.ts";
import { type CliResult, runCli } from "./testing/run_cli.ts";

const COMPOSE = "services:\n  web:\n    image: nginx\n";

/** A kind of file that users save. The third line of `text` has a value with the word "Größe". */
interface Kind {
  file: string;
  text: string;
  /** The command line, in which FILE stands for the file's path. */
  args: string[];
  compose?: string;
}

const KINDS: readonly Kind[] = [
  {
    file: "compose.yaml",
    text: "# Maß\nservices:\n  web: {image: nginx, command: [Größe], mem_limit: 512Mi}\n",
    args: ["config"],
  },
  {
    file: ".env",
    text: '# Maß\nA=one # Maß\nB="Größe\nand more"\n',
    args: ["config"],
    compose: `${COMPOSE}    command: [$A, $B]\n`,
  },
  {
    file: "raw.env",
    text: "# Maß\nA=one\nB=Größe\n",
    args: ["config"],
    compose: `${COMPOSE}    env_file: [{path: raw.env, format: raw}]\n`,
  },
  { file: "spawn.env", text: "# Maß\nA=one\nB=Größe\n", args: ["spawn", "nginx", "--env-file", "FILE"] },
  {
    file: "hac.toml",
    text: '# Maß\n[spacecore]\nname = "Größe"\n[hardware]\nref = "nginx"\n',
    args: ["spawn", "--hac", "FILE"],
  },
  {
    file: "settings.toml",
    text: '# Maß\n\nenv = ["A=Größe"]\n',
    args: ["spawn", "nginx", "--config", "FILE"],
  },
  {
    file: "policy.json",
    text: '{\n"name": "a", "mode": "enforce",\n"description": "Größe"}\n',
    args: ["policy", "check", "FILE"],
  },
];

/** Runs the command of a kind on a real file. The output of `spawn` is followed by the request that it sent. */
async function runOn({ file, args, compose }: Kind, content: Uint8Array): Promise<CliResult> {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  if (compose !== undefined) await Deno.writeTextFile(`${dir}/compose.yaml`, compose);
  await Deno.writeFile(`${dir}/${file}`, content);
  let sent = "";
  const api = stack.use(
    await serveFakeApi({
      workloads: {
        async *spawn({ name, env }) {
          sent = JSON.stringify({ name, env });
          yield { event: { case: "result", value: { id: "0123456789ab" } } };
        },
      },
    }),
  );
  const { code, out, err } = await runCli(args.map((word) => word.replace("FILE", `${dir}/${file}`)), {
    cwd: dir,
    env: { HYPERCORE_API: api.address, COMPOSE_PROJECT_NAME: "shop" },
    files: { [`${dir}/${file}`]: denoIo().readTextFile(`${dir}/${file}`) },
  });
  return { code, out: out.replaceAll(dir, "") + sent, err };
}

for (const kind of KINDS) {
  Deno.test(`${kind.file} means the same however it is saved`, async () => {
    const expected = await runOn(kind, Buffer.from(kind.text));
    assert.equal(expected.code, 0, expected.err);
    const commentsIn1252 = kind.text.split(/(Maß)/)
      .map((part) => Buffer.from(part, part === "Maß" ? "latin1" : "utf8"));
    for (
      const [form, content] of [...savedForms(kind.text), ["1252", Buffer.concat(commentsIn1252)]] as const
    ) {
      const { out, err } = await runOn(kind, content);
      assert.equal(out, expected.out, `${form}: ${err}`);
    }
  });

  Deno.test(`${kind.file} in another encoding is rejected with the line and the cause`, async () => {
    const latin = await runOn(kind, Buffer.from(kind.text, "latin1"));
    assert.notEqual(latin.code, 0);
    assert.match(latin.out + latin.err, /(:|line )3\b.* not valid UTF-8/);
    const unmarked = await runOn(kind, Buffer.from(kind.text, "utf16le"));
    assert.notEqual(unmarked.code, 0);
    assert.match(unmarked.out + unmarked.err, /(:|line )1\b.* UTF-16 without a byte-order mark/);
  });
}

Deno.test("a syntax error in TOML or in a seccomp profile names its line", async () => {
  const files = { "/a.toml": "[hardware]\n\nref = nginx\n", "/a.json": '{\n\n"defaultAction": nginx}' };
  for (const flags of ["--hac /a.toml", "--config /a.toml", "nginx --security-opt seccomp=/a.json"]) {
    const { err } = await runCli(["spawn", ...flags.split(" ")], { files });
    assert.match(err, /a\.toml:3: |a\.json": line 3: /);
    assert.doesNotMatch(err, /nginx/);
  }
});

Deno.test("a syntax error names a no-break space, which looks like a space", async () => {
  const [yaml, toml, json] = ["compose.yaml", "hac.toml", "policy.json"]
    .map((name) => KINDS.find(({ file }) => file === name)!);
  const pasted: [Kind, string][] = [
    [yaml, "#\nname:\u00A0shop\nservices: {}\n"],
    [yaml, "services:\n\u00A0\u00A0web: {image: nginx}\n"],
    [toml, '[hardware]\nref =\u00A0"nginx"\n'],
    [json, '{\n"name":\u00A0"a"}'],
  ];
  for (const [kind, text] of pasted) {
    const { out, err } = await runOn(kind, Buffer.from(text));
    assert.match(out + err, /(:|line )2\b.* no-break space/);
  }
});

Deno.test("YAML keeps the escape of U+FFFD, and .env keeps a quoted CR", async () => {
  const kind = { ...KINDS[1], compose: `${COMPOSE}    command: ["\\uFFFD", $A, $B]\n` };
  const { out } = await runOn(
    { ...kind, args: ["config", "--format", "json"] },
    Buffer.from('#\rA="x\r"\rB=y\n'),
  );
  assert.deepEqual(JSON.parse(out).services.web.command, ["\uFFFD", "x\r", "y"]);
});

Deno.test("a token and an address work with the line end or mark of their file", async () => {
  const token = "0123456789abcdef";
  await using api = await serveFakeApi({ token, cluster: { list: () => ({}) } });
  for (const given of [`${token}\n`, `${token}\r`, `\uFEFF${token} \r\n`]) {
    const env = { HYPERCORE_API: `${api.address}\r\n` };
    assert.equal((await runCli(["list"], { env: { ...env, HYPERCORE_TOKEN: given } })).code, 0);
    assert.equal((await runCli(["list", "--token", given], { env })).code, 0);
  }
  const { err } = await runCli(["list", "--api", api.address, "--token", `${token}\n${token}`]);
  assert.match(err, /--token: .* line break/);
  assert.ok(!err.includes(token), err);
});

Deno.test("login reads its password however it is saved", async () => {
  const passwords = new Set<string>();
  await using api = await serveFakeApi({
    secrets: {
      login({ password }) {
        passwords.add(password);
        return {};
      },
    },
  });
  const login = (content: Uint8Array) =>
    runCli(["login", "-u", "ann", "--password-stdin", "--api", api.address], {
      stdin: ReadableStream.from([content]),
    });
  for (const [form, content] of savedForms(" Größe\n")) assert.equal((await login(content)).code, 0, form);
  assert.match((await login(Buffer.from("Größe", "latin1"))).err, /the password .* not valid UTF-8/);
  assert.deepEqual([...passwords], [" Größe"]);
});
