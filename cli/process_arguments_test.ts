import assert from "node:assert/strict";
import { maskSecrets } from "./process_arguments.ts";

const TOKEN = `hcj_${"aB-_".repeat(8)}`;
const KEY = new Uint8Array(32).fill(251).toBase64();

Deno.test("keys and tokens are masked in arguments, and nothing else is", () => {
  const hidden = "*".repeat(KEY.length);
  const table: [string[], string[]][] = [
    [["agent", "--encrypt", KEY], ["agent", "--encrypt", hidden]],
    [["agent", `--encrypt=${KEY}`], ["agent", `--encrypt=${hidden}`]],
    [["agent", "--join", `${KEY}@n1:7946,n2`], ["agent", "--join", `${hidden}@n1:7946,n2`]],
    [["agent", "--join", `${TOKEN}@n1`], ["agent", "--join", `${"*".repeat(TOKEN.length)}@n1`]],
    [["agent", `${KEY}@n1`, "--token", "söcret"], ["agent", `${hidden}@n1`, "--token", "*******"]],
    [["logs", "-f", "web", "--token=@abc"], ["logs", "-f", "web", "--token=****"]],
    [["events", "--token", "@abc"], ["events", "--token", "****"]],
    [["gossip", "keys", "--json", "install", KEY], ["gossip", "keys", "--json", "install", hidden]],
  ];
  for (const [args, masked] of table) assert.deepEqual(maskSecrets(args), masked);
  const plain = ["agent", "--encrypt", "@/etc/key", "--encrypt=@key", "--data-dir=/x", "a@sha256:00"];
  const publicKey = ["proof", "verify", "--public-key", KEY, "--tokens"];
  for (const args of [plain, publicKey, ["gossip", "keys", "use", "@key"]]) {
    assert.deepEqual(maskSecrets(args), args);
  }
});

Deno.test("the process list does not show the cluster's key once the agent has started", async () => {
  const module = new URL("./process_arguments.ts", import.meta.url);
  const dir = await Deno.makeTempDir();
  try {
    const script = `${dir}/main.ts`;
    await Deno.writeTextFile(
      script,
      `import { hideSecretArguments } from "${module}";
      const isHidden = hideSecretArguments(Deno.args) && hideSecretArguments(Deno.args);
      console.log(isHidden, Deno.args[1], Deno.readTextFileSync("/proc/self/cmdline"));`,
    );
    const args = ["run", "-A", "--no-config", script, "--join", `${KEY}@n1`, "--node-name", "ö"];
    const { stdout } = await new Deno.Command(Deno.execPath(), { args }).output();
    const [isHidden, given, line] = new TextDecoder().decode(stdout).trimEnd().split(" ");
    assert.deepEqual([isHidden, given], ["true", `${KEY}@n1`]);
    assert.match(line, /--join\0\*{44}@n1\0--node-name\0ö\0$/);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
