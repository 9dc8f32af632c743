import assert from "node:assert/strict";
import { basename } from "node:path";
import { runCommand } from "../../runtime/lib/command.ts";
import { DEADLINE_MS } from "../../tests/support/until.ts";
import { type FakeApi, serveFakeApi } from "../testing/fake_api.ts";
import { runCli } from "../testing/run_cli.ts";
import { installedFiles } from "./install/layout.ts";

/** Returns what bash proposes at the end of each line. `names KIND` prints the names in `found`. */
async function proposals(lines: readonly string[], found: Record<string, string>): Promise<string[]> {
  const { out } = await runCli(["completion", "bash"]);
  const names = Object.entries(found).map(([kind, text]) => `    ${kind}) echo "${text}" ;;`);
  const calls = lines.map((line) => `COMP_LINE='${line}' COMP_POINT=${line.length}
IFS=' ' read -ra COMP_WORDS <<<"$(sed 's/:/ : /g' <<<"$COMP_LINE")"
[[ $COMP_LINE != *' ' ]] || COMP_WORDS+=('')
COMP_CWORD=$((\${#COMP_WORDS[@]} - 1)); _hypercore; echo "\${COMPREPLY[@]}"`);
  const script = `hypercore() {\n  case $2 in\n${names.join("\n")}\n  esac\n}\n${out}\n${calls.join("\n")}`;
  const { stdout, stderr, success } = await new Deno.Command("bash", { args: ["-c", script], cwd: "/" })
    .output();
  assert.ok(success, new TextDecoder().decode(stderr));
  return new TextDecoder().decode(stdout).trimEnd().split("\n");
}

Deno.test("bash proposes commands, flags and the names that a command takes", async () => {
  const expected = {
    "hypercore image l": "list ls load",
    "hypercore spawn --im": "--image-ref --image",
    "hypercore stop w": "web web-2",
    "hypercore rm ": "db web web-2",
    "hypercore node dr": "drain",
    "hypercore node drain n": "n1 n2",
    "hypercore dr": "",
    "hypercore backup s": "shop",
    "hypercore backup res": "restore",
    "hypercore backup restore s": "shop",
    "hypercore move web --to n": "n1 n2",
    "hypercore rollback s": "shop",
    "hypercore run app:": "1 2",
    "hypercore policy check /et": "/etc",
    "hypercore spawn --cpu ": "",
    "hypercore stats": "stats",
  };
  const found = { workloads: "db web web-2", nodes: "n1 n2", apps: "shop", images: "app:1 app:2" };
  assert.deepEqual(await proposals(Object.keys(expected), found), Object.values(expected));
});

/** Scripts that complete and run each of their arguments as a command line, with the installed files in the working directory. */
const TYPISTS = {
  zsh: `zmodload zsh/zpty; zpty shell zsh -f
    zpty -w shell 'fpath=($PWD $fpath); autoload compinit; compinit -u -D'
    for line in $0 $@; zpty -w shell "$line\t"
    zpty -w shell exit; zpty -r shell`,
  fish: `source hypercore.fish
    for line in $argv; eval (string replace -r '[^ ]*$' '' $line) (complete -C $line | cut -f1); end`,
};

for (const [shell, typist] of Object.entries(TYPISTS)) {
  Deno.test(`${shell} completes commands, flags and names, from the first TAB on`, async () => {
    await using stack = new AsyncDisposableStack();
    const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
    const file = installedFiles({ prefix: "", unitDir: "" }).find(({ path }) => path.includes(shell))!;
    const program =
      '#!/bin/sh\ncase $1 in completion) cat script ;; names) echo web ;; *) echo "$*" >>called ;; esac';
    await Deno.writeTextFile(`${dir}/${basename(file.path)}`, file.text);
    await Deno.writeTextFile(`${dir}/script`, (await runCli(["completion", shell])).out);
    await Deno.writeTextFile(`${dir}/hypercore`, program, { mode: 0o755 });
    const lines = ["node unc", "image loa", "logs --foll", "stop w"].map((text) => `hypercore ${text}`);
    const env = ["-i", "-C", dir, `HOME=${dir}`, `PATH=${dir}:/usr/bin:/bin`];
    const { stderr } = await runCommand({
      program: "env",
      args: [...env, shell, "-c", typist, ...lines],
      timeoutMs: DEADLINE_MS,
    });
    assert.equal(stderr, "");
    assert.equal(
      await Deno.readTextFile(`${dir}/called`),
      "node uncordon\nimage load\nlogs --follow\nstop web\n",
    );
  });
}

Deno.test("scripts for zsh and fish contain every command and flag, and hidden commands are missing", async () => {
  for (const shell of ["zsh", "fish"]) {
    const { code, out } = await runCli(["completion", shell]);
    assert.equal(code, 0);
    for (const word of ["spawn", "attach", "image", "image-ref"]) {
      assert.ok(out.includes(word), `${shell}: ${word}`);
    }
    assert.doesNotMatch(out, /print names for completion/);
  }
});

Deno.test({
  // The connection pool of the HTTP/2 client closes after an idle time.
  sanitizeOps: false,
  sanitizeResources: false,
  name: "names prints the names of workloads, or ids of those without one, and of nodes",
}, async () => {
  const fake: FakeApi = {
    cluster: {
      list: () => ({
        states: [{
          workloads: [{ id: "w2", sourceRequest: { name: "web" } }, { id: "w1", sourceRequest: {} }],
        }],
      }),
    },
    admin: { members: () => ({ members: [{ name: "n2" }, { name: "n1" }] }) },
    apps: { list: undefined },
  };
  await using api = await serveFakeApi(fake);
  assert.equal((await runCli(["names", "workloads", "--api", api.address])).out, "w1\nweb\n");
  assert.equal((await runCli(["names", "nodes", "--api", api.address])).out, "n1\nn2\n");
  assert.equal((await runCli(["names", "apps", "--api", api.address])).code, 1);
});
