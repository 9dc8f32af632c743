import assert from "node:assert/strict";
import { DEFAULT_LAYOUT, installedFiles } from "../../../cli/commands/install/layout.ts";
import { unitCommand } from "./unit_command.ts";

Deno.test("a unit's command quotes what systemd would split, expand or unescape", () => {
  const rows = [
    ["--plain=/a", "--plain=/a"],
    ["", "''"],
    [";", "';'"],
    ["a b", "'a b'"],
    ["100%h", "'100%%h'"],
    ["${HOME}", "'$${HOME}'"],
    [`"it's"`, String.raw`'"it\'s"'`],
    ["a\\", String.raw`'a\\'`],
    ["a\nUser=b", String.raw`'a\u000aUser=b'`],
  ];
  for (const [word, quoted] of rows) assert.equal(unitCommand(["/bin/a", word]), `/bin/a ${quoted}`);
});

Deno.test("a shell starts a program whose path systemd would reject", () => {
  assert.equal(unitCommand(["/my 5%/a"]), "'/my 5%%/a'");
  assert.equal(unitCommand(["/it's/a", "b"]), String.raw`/bin/sh -c 'exec "$$0" "$$@"' '/it\'s/a' b`);
});

Deno.test("the installed units quote the prefix for systemd, and for their shell", () => {
  const commands = installedFiles({ ...DEFAULT_LAYOUT, prefix: "/opt/my 5%" })
    .flatMap(({ text }) => text.match(/^Exec.*bin\/hypercore.*/gm) ?? []);
  const inShell = String.raw`exec \'/opt/my 5%%/bin/hypercore\' agent`;
  assert.deepEqual(commands.map((line) => line.replace(/\[.* \|\| /, "… ")), [
    "ExecStart='/opt/my 5%%/bin/hypercore' agent",
    `ExecStop=/bin/sh -c '… ${inShell} --stop-workloads'`,
    `ExecStart=-/bin/sh -c '… ${inShell} --guard-folders'`,
    `ExecStop=/bin/sh -c '… ${inShell} --guard-folders'`,
  ]);
});
