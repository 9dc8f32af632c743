import assert from "node:assert/strict";
import { once } from "node:events";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { until } from "../../tests/support/until.ts";
import { writeCertificate } from "../proxy/testing/certificate.ts";
import { ACCESS_LOST } from "./guard.ts";
import { listenApi } from "./listener.ts";
import { OpenCalls } from "./open_calls.ts";
import { testHandler } from "./testing/no_audit.ts";

Deno.test("a stream is open until its client disconnects or loses its access", async () => {
  const dir = await Deno.makeTempDir();
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  // An empty request of the Connect protocol: flags, length and content.
  await Deno.writeTextFile(`${dir}/request`, "\0\0\0\0\x02{}");
  const openCalls = new OpenCalls();
  let principalOf = () => ({ name: "ann", role: "read" } as const);
  const handler = testHandler((serve) =>
    serve(WorkloadService, {
      async *watchEvents(_request, { signal }) {
        yield {};
        if (!signal.aborted) await once(signal, "abort");
      },
    }), { guard: { hosts: new Set(), principalOf: () => principalOf(), openCalls } });
  const options = { address: { host: "127.0.0.1", port: 0 }, handler, log: silentLog };
  await using plain = await listenApi(options);
  await using secure = await listenApi({ ...options, tls: await writeCertificate(dir, "localhost") });
  const open = async () => {
    const clients = Object.entries({ http: plain, https: secure }).flatMap(([scheme, { address }]) =>
      ["--http1.1", "--http2-prior-knowledge"].map((version) => {
        const url = `${scheme}://127.0.0.1:${address.port}/${WorkloadService.typeName}/WatchEvents`;
        const headers = ["-H", "authorization: Bearer any", "-H", "content-type: application/connect+json"];
        const args = ["-sk", version, ...headers, "--data-binary", `@${dir}/request`, url];
        return new Deno.Command("curl", { args, stdout: "piped" }).spawn();
      })
    );
    await until("all are open", () => openCalls.countOf("ann") === clients.length);
    return clients;
  };

  for (const client of await open()) {
    client.kill("SIGKILL");
    await client.output();
  }
  await until("none is open", () => openCalls.countOf("ann") === 0);

  const clients = await open();
  principalOf = () => assert.fail("the token's record is damaged");
  for (const client of clients) {
    const output = new TextDecoder().decode((await client.output()).stdout);
    assert.match(output, new RegExp(ACCESS_LOST));
    assert.match(output, /"hypercore-error-tag":\["access-lost"\]/);
  }
  await until("none is open", () => openCalls.countOf("ann") === 0);
});
