import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { Link } from "../rpc/link.ts";
import { SocketTransport } from "../rpc/socket_transport.ts";
import type { ReplaceableProxy } from "../types.ts";
import { type HostCalls, MAX_BACKLOG_CHARS, ProxyHost } from "./host.ts";
import { MAX_RETIRED_MS, MAX_UNATTENDED_MS } from "./protocol.ts";
import { DENO_FLAGS } from "./sandbox.ts";
import { pipe } from "./test_pipe.ts";

const CLIENT = { id: "web", address: "10.0.0.2", hasNetworks: false, dns: [] };

/** Starts a host, and a first agent that gives it a container to serve. */
async function start(time: FakeTime, { isAlone }: { isAlone: boolean }) {
  const state = { reason: "", isAbandoned: false, logged: [] as unknown[] };
  const waiting: ReturnType<typeof pipe>[0][] = [], done = () => Promise.resolve();
  const proxy = {
    setNames: done,
    retire: done,
    isBusy: () => Promise.resolve(true),
    [Symbol.asyncDispose]: done,
    then: undefined,
  };
  const host = new ProxyHost({
    connect: () => waiting.length > 0 ? Promise.resolve(waiting.pop()!) : Promise.reject(),
    isAbandoned: () => state.isAbandoned,
    openProxy: () => Promise.resolve(fake<ReplaceableProxy>(proxy)),
  });
  const attach = async () => {
    const [near, far] = pipe();
    waiting.push(far);
    const serve = (method: string, args: unknown[]) => method === "log" && state.logged.push(args[1]);
    const link = new Link<HostCalls>(new SocketTransport(near, { isTrusted: false }), serve);
    await Promise.all([link.call("start", { bindHosts: [], workers: 1 }), time.tick(200)]);
    return link;
  };
  const attaching = attach();
  void host.run().then((reason) => state.reason = reason);
  const agent = await attaching;
  await agent.call("setNames", { clients: [CLIENT] });
  await agent.call("ping", isAlone);
  return { host, state, agent, attach };
}

for (const fault of ["has ended", "hangs", "fails during each start"]) {
  Deno.test(`in a cluster, a proxy serves for ten minutes if its agent ${fault}`, async () => {
    using time = new FakeTime();
    const { state, agent, attach } = await start(time, { isAlone: false });
    if (fault !== "hangs") agent.close("");
    await time.tick(MAX_UNATTENDED_MS - 5_000);
    if (fault.startsWith("fails")) await (await attach()).call("ping", undefined);
    assert.equal(state.reason, "");
    await time.tick(10_000);
    assert.equal(state.reason, "its agent was down for 10 minutes");
  });
}

Deno.test("a replaced proxy keeps its connections for an hour", async () => {
  using time = new FakeTime();
  const { state, agent } = await start(time, { isAlone: true });
  await agent.call("retire");
  await time.tick(MAX_RETIRED_MS - 5_000);
  assert.equal(state.reason, "");
  await time.tick(10_000);
  assert.equal(state.reason, "it was replaced");
});

Deno.test("on a single node, a proxy serves without its agent until its directory is gone", async () => {
  using time = new FakeTime();
  const { state, agent } = await start(time, { isAlone: true });
  agent.close("");
  await time.tick(2 * MAX_UNATTENDED_MS);
  assert.equal(state.reason, "");
  state.isAbandoned = true;
  await time.tick(5_000);
  assert.equal(state.reason, "its directory was deleted");
});

Deno.test("a proxy with nothing to serve ends when its agent crashes", async () => {
  using time = new FakeTime();
  const { state, agent } = await start(time, { isAlone: true });
  await agent.call("setNames", { clients: [] });
  agent.close("");
  await time.tick(1_000);
  assert.match(state.reason, /nothing to serve/);
});

Deno.test("the next agent gets the log up to a limit, and a warning about the rest", async () => {
  using time = new FakeTime();
  const { host, state, agent, attach } = await start(time, { isAlone: true });
  agent.close("");
  await time.tick(1_000);
  host.log.warn("kept");
  host.log.warn("x".repeat(MAX_BACKLOG_CHARS));
  await attach();
  assert.match(state.logged.join(), /^the proxy has dropped [^,]*,kept$/);
});

Deno.test("the proxy has the agent's flags of Deno, except for its tuning of V8", () => {
  const flags = Deno.readTextFileSync(new URL("../../../tools/deno-flags", import.meta.url));
  assert.deepEqual(
    DENO_FLAGS,
    flags.replaceAll(/,--(invocation-count|max-semi-space|heap-growing|memory-reducer)-[\w-]+=\d+/g, "")
      .replace(",--expose-gc,--no-concurrent-array-buffer-sweeping", "")
      .match(/^--.*/gm),
  );
});
