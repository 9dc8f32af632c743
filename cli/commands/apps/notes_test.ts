import assert from "node:assert/strict";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

Deno.test("deploy prints a note until it has succeeded, and always in a dry run; a warning each time", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  let problem = "it has crashed";
  await using api = await serveFakeApi({
    apps: {
      async *deploy() {
        yield await Promise.resolve({ event: { case: "outcome" as const, value: { problem } } });
      },
    },
  });
  const world = { env: { HOME: "/home/user" } }, file = `${dir}/compose.yaml`;
  /** Returns the number of notes about the file. Each service causes one. */
  const notes = async (names: string[], ...flags: string[]) => {
    await Deno.writeTextFile(
      file,
      `services:\n${names.map((name) => `  ${name}: {image: dns, ports: [53/udp]}\n`).join("")}`,
    );
    const { err } = await runCli(["deploy", "-f", file, "-p", "shop", "--api", api.address, ...flags], world);
    return err.match(/^note: .*compose\.yaml/gm)?.length ?? 0;
  };
  assert.equal(await notes(["a"]), 1);
  problem = "";
  assert.deepEqual([await notes(["a"]), await notes(["a"]), await notes(["a"], "--dry-run")], [1, 0, 1]);
  assert.equal(await notes(["b", "a"]), 1);

  const labels = {
    "traefik.http.routers.a.rule": "Host(`a.test`)",
    "traefik.http.routers.a.middlewares": "sso@file",
  };
  await Deno.writeTextFile(file, JSON.stringify({ services: { web: { image: "web", labels } } }));
  for (const time of ["first", "second"]) {
    const { code, err } = await runCli(["deploy", "-f", file, "-p", "shop", "--api", api.address], world);
    assert.match(err, /^warning: .* a\.test is not served, because the middleware sso@file/m, time);
    assert.equal(code, 0);
  }
});
