import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import type { Io } from "../../io.ts";
import { checkNewDataDirectory, faultyLines } from "./settings_file.ts";

/** Returns the faulty lines of a file, of which systemd has made the variables `env`. */
function linesOf(file: string, env: Record<string, string> = {}) {
  const io = fake<Io>({ readTextFile: () => file, env: (name) => env[name] });
  return faultyLines(io, ["data-dir", "data-mount", "join", "token", "log-level"]);
}

Deno.test("the agent names each line that systemd reads differently or that is unknown, and no value", () => {
  const file = [
    "# HYPERCORE_OLD=1",
    ";HYPERCORE_OLDER=1",
    "export HYPERCORE_LOG_LEVEL=info",
    'HYPERCORE_LOG_LEVEL="debug"',
    "HYPERCORE_TOKEN=secret#1",
    "export HTTPS_PROXY=http://secret@proxy",
    "HYPERCORE_DATADIR=/mnt/secret",
    "HYPERCORE_CACHE_DIR=/cache",
    "HYPERCORE_JOIN=",
  ].join("\r\n");
  const texts = linesOf(file, {
    HYPERCORE_LOG_LEVEL: "debug",
    HYPERCORE_TOKEN: "secret#1",
    HYPERCORE_DATADIR: "/mnt/secret",
    HYPERCORE_CACHE_DIR: "/cache",
  }).map(({ text }) => text);
  assert.deepEqual(texts.map((text) => text.split(";")[0]), [
    "/etc/default/hypercore:5: the agent did not get HYPERCORE_TOKEN as other commands read it",
    "/etc/default/hypercore:6: the agent did not get HTTPS_PROXY as other commands read it",
    "/etc/default/hypercore:7: the agent has no setting HYPERCORE_DATADIR",
  ]);
  assert.doesNotMatch(texts.join(), /secret/);
});

Deno.test("a line of the settings file never starts an empty cluster", () => {
  const dataDir = Deno.makeTempDirSync();
  using cleanup = new DisposableStack();
  cleanup.defer(() => Deno.removeSync(dataDir, { recursive: true }));
  const check = (file: string, { env = {}, given = [] as string[] } = {}) =>
    checkNewDataDirectory(dataDir, { lines: linesOf(file, env), given });
  const refusal = /Cannot create a new node in ".*": \/etc\/default\/hypercore:1: .* without "export"/;
  for (const name of ["DATA_DIR", "DATA_MOUNT", "CONFIG", "JOIN"]) {
    const [variable, file] = [`HYPERCORE_${name}`, `HYPERCORE_${name}=/mnt/a`];
    assert.throws(() => check(`export ${file}`), refusal);
    assert.throws(() => check(`${file} # disk`, { env: { [variable]: "/mnt/a # disk" } }), refusal);
    check(file, { env: { [variable]: "/mnt/a" } });
    check(`export ${file}`, { given: ["data-dir"] });
  }
  check(`export HYPERCORE_DATA_DIR=${dataDir}/`);
  check("export HYPERCORE_LOG_LEVEL=debug");
  check("HYPERCORE_JOIN=n1", { given: ["join"] });
  Deno.writeTextFileSync(`${dataDir}/format`, "1\n");
  check("export HYPERCORE_DATA_DIR=/mnt/a");
});
