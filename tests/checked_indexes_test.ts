/**
 * Checks the code that indexes foreign bytes with `noUncheckedIndexedAccess`. An option of the compiler applies to everything that
 * this code imports, so the test keeps only the errors in the listed files.
 */
import assert from "node:assert/strict";
import { sourceFiles } from "./runner/tiers.ts";

const CHECKED = [
  /^gossip\//,
  /^agent\/proxy\/http1\/(bytes|content|fields|head|rewrite)\.ts$/,
  /^agent\/proxy\/http2\/(frames|head|header_reader|hpack|opening|passthrough_core|workload_conn)\.ts$/,
  /^agent\/proxy\/hop\/(handshake|protocol|mux\/(frames|session|stream))\.ts$/,
  /^agent\/proxy\/(first_bytes|dns\/message|routing\/forwarded|rules\/path)\.ts$/,
  /^runtime\/(deno\/client_hello|lib\/elements)\.ts$/,
];

Deno.test("gossip and the proxy's parsers rely on no index that they have not checked", async () => {
  const root = Deno.cwd();
  const files = sourceFiles().filter((file) =>
    CHECKED.some((pattern) => pattern.test(file)) && !/(_test|\/testing)\.ts$/.test(file)
  );
  assert.deepEqual(CHECKED.filter((pattern) => !files.some((file) => pattern.test(file))), []);
  await using cleanup = new AsyncDisposableStack();
  const dir = cleanup.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { imports, unstable, compilerOptions } = JSON.parse(await Deno.readTextFile("deno.json"));
  const config = {
    imports,
    unstable,
    compilerOptions: { ...compilerOptions, noUncheckedIndexedAccess: true },
  };
  await Deno.writeTextFile(`${dir}/deno.json`, JSON.stringify(config));
  await Deno.copyFile("deno.lock", `${dir}/deno.lock`);
  // This file shows that the check has run with the option.
  const canary = `${dir}/canary.ts`;
  await Deno.writeTextFile(canary, "export const byte: number = new Uint8Array(1)[1];\n");
  const paths = [canary, ...files.map((file) => `${root}/${file}`)];
  const { stderr } = await new Deno.Command(Deno.execPath(), {
    args: ["check", "--quiet", "--config", `${dir}/deno.json`, ...paths],
    env: { NO_COLOR: "1" },
  }).output();
  const output = new TextDecoder().decode(stderr);
  const errorsIn = (wanted: readonly string[]) =>
    output.split(/^(?=TS\d+ )/m).filter((error) =>
      wanted.includes(decodeURI(/^ +at file:\/\/(.*):\d+:\d+$/m.exec(error)?.[1] ?? ""))
    );
  assert.equal(errorsIn([canary]).length, 1, output);
  assert.equal(errorsIn(paths.slice(1)).join(""), "");
});
