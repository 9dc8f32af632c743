import assert from "node:assert/strict";
import { unquotedCommands } from "./unquoted_commands.ts";

function found(source: string, path = "cli/a.tsx"): string[] {
  return unquotedCommands(path, source).map(({ range }) => source.slice(...range));
}

Deno.test("a command with a value that commandLine has not quoted is found", () => {
  const rows = [
    ['`run "hypercore volume remove ${path}" on ${node}`', "hypercore volume remove ${path}"],
    ["`To start it: sudo hypercore ${args}. It is ${state}`", "sudo hypercore ${args}"],
    ["`as root: tar -C /a -c . | gzip >${file}`", "tar -C /a -c . | gzip >${file}"],
    ["`rm -rf '${path}'`", "rm -rf '${path}'"],
    ["`Next:\\n  docker stop ${name}\\n`", "docker stop ${name}"],
    ['`try "mount ${path}"`', "mount ${path}"],
    ['`run "unheard-of ${path}"`', "unheard-of ${path}"],
    ["`add --exclude-folder ${path} to accept that`", "--exclude-folder ${path}"],
    ["`add -p ${name} to update it`", "-p ${name}"],
    ["'systemctl stop ' + unit", "systemctl stop ' + unit"],
    ["`see hypercore logs ` +\n `${name}`", "hypercore logs ` +\n `${name}"],
    ["<code>hypercore logs {name}</code>", "hypercore logs {name}"],
    ["commandLine`rm '${path}'`", "path"],
    ['commandLine`rm "a ${path}"`', "path"],
    ['commandLine`rm ${paths.join(" ")}`', 'paths.join(" ")'],
    ['commandLine`rm a${isForced ? " -f" : ""}`', 'isForced ? " -f" : ""'],
  ];
  for (const [source, command] of rows) assert.deepEqual(found(source), [command], source);
});

Deno.test("sentences, constant commands and quoted commands are not taken for faults", () => {
  const sources = [
    '`run "${commandLine`hypercore volume remove ${path}`}"`',
    "commandLine`tar -C \"$(docker inspect -f '{{.A}}' ${name})\" ${flags}`",
    'commandLine`echo "$a $(cat ${file})"`',
    '`run "hypercore up" on ${node}`',
    "`run: hypercore up, and wait for ${node}`",
    "`hypercore ${version} is installed`",
    "`tar exited with code ${code}`",
    "`Cannot find ${name}, or mount ${path}`",
    "`ip daddr ${address} drop`",
    "`--directory=${path}`",
    "`rm ${SETTINGS_PATH}`",
    "/* sh */ `cd ${root}`",
    "// rm ${path}",
  ];
  for (const source of sources) assert.deepEqual(found(source), [], source);
});
