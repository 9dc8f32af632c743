import assert from "node:assert/strict";
import { serveFakeApi } from "../cli/testing/fake_api.ts";

const LOOPBACK = { hostname: "127.0.0.1", port: 0, onListen() {} };

Deno.test("calls within the machine ignore HTTP_PROXY and NO_PROXY", async () => {
  await using api = await serveFakeApi({ token: "marker", cluster: { list: () => ({ states: [] }) } });
  await using server = Deno.serve(LOOPBACK, () => new Response("direct"));
  await using proxy = Deno.serve(LOOPBACK, () => new Response("proxy", { status: 502 }));
  // In a process of its own, because all tests share one environment.
  const script = `
    import { httpCheck } from "${import.meta.resolve("../agent/workloads/health/probes.ts")}";
    import { runCli } from "${import.meta.resolve("../cli/testing/run_cli.ts")}";
    import { applyProxySettings } from "${import.meta.resolve("../runtime/deno/proxy_variables.ts")}";
    const check = { hostname: "127.0.0.1", port: ${server.addr.port}, path: "/" };
    console.log((await httpCheck(check, new AbortController().signal)).outcome);
    for (const [name, hosts] of [["NO_PROXY", "localhost,127.0.0.1"], ["no_proxy", "*"], ["NO_PROXY", "a.test"]]) {
      Deno.env.set(name, hosts);
      const { code } = await runCli(["list", "--api", "${api.address}", "--token", "marker"]);
      console.log(code + " " + Deno.env.get(name));
      Deno.env.delete(name);
    }
    applyProxySettings();
    for (const host of ["127.0.0.1", "b.test"]) console.log(await (await fetch("http://" + host + ":" + check.port)).text());
    Deno.exit();`;
  const env = {
    HTTP_PROXY: `http://127.0.0.1:${proxy.addr.port}`,
    NO_PROXY: "",
    no_proxy: "",
    NODE_USE_ENV_PROXY: "1",
  };
  const { stdout } = await new Deno.Command(Deno.execPath(), {
    args: ["eval", script],
    env,
    stderr: "inherit",
  }).output();
  assert.equal(
    new TextDecoder().decode(stdout),
    "passed\n0 localhost,127.0.0.1\n0 *\n0 a.test\ndirect\nproxy\n",
  );
});
