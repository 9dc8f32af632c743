import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { until } from "../../../tests/support/until.ts";
import { recordingLog } from "../../proxy/testing/support.ts";
import type { Sandbox } from "../pools/sandboxes.ts";
import { Relays, type RelaysOptions } from "./relays.ts";

/** One sandbox. `request` returns the calls that a request for a held address causes. */
function scene({ autoResume = false } = {}) {
  const calls: string[] = [];
  const held = new Map<string, () => void>();
  const state = { address: "10.0.0.2", answers: true, hasEnded: false };
  const record = (call: string) => Promise.resolve(void calls.push(call));
  const sandbox = fake<Sandbox>({
    id: "s",
    claim: { e2b: { autoResume } },
    workload: {
      get address() {
        return state.address;
      },
    },
  });
  const relays = new Relays(fake<RelaysOptions>({
    sleeping: {
      hold: (address: string, onRequest: () => void) =>
        record(`hold ${address}`).then(() => (held.set(address, onRequest), {})),
      release: (address: string, to = address) => record(`release ${address} ${to}`),
      refuse: (address: string) => record(`refuse ${address}`),
    },
    helpers: {
      of: () => ({ openRelay: () => state.answers ? record("open") : Promise.reject(new Error("silent")) }),
    },
    sandboxes: {
      find: () => state.hasEnded ? undefined : sandbox,
      resume: () => record("resume").then(() => true),
    },
    log: recordingLog(),
  }));
  return {
    state,
    async follow(...all: { address?: string; isPaused?: boolean }[]): Promise<string[]> {
      await relays.follow(
        all.map(({ address = state.address, isPaused = false }) => ({ sandbox, address, isPaused })),
      );
      return calls.splice(0);
    },
    relays,
    held,
    calls,
    async request(address = state.address): Promise<string[]> {
      held.get(address)?.();
      await until("the request goes on", () => /^re(lease|fuse)/.test(calls.at(-1) ?? ""));
      return calls.splice(0);
    },
  };
}

Deno.test("a relay opens at the first request, and again after a pause", async () => {
  const { follow, request } = scene();
  assert.deepEqual(await follow({}), ["hold 10.0.0.2"]);
  assert.deepEqual(await follow({}), []);
  assert.deepEqual(await request(), ["open", "release 10.0.0.2 10.0.0.2"]);
  assert.deepEqual(await follow({}), []);
  assert.deepEqual(await follow({ isPaused: true }), ["hold 10.0.0.2"]);
  assert.deepEqual(await follow({}), []);
  assert.deepEqual(await request(), ["open", "release 10.0.0.2 10.0.0.2"]);
});

Deno.test("a request resumes a sandbox with autoResume, and follows it to its new address", async () => {
  const { follow, request } = scene({ autoResume: true });
  await follow({ address: "paused-s", isPaused: true });
  assert.deepEqual(await request("paused-s"), ["resume", "open", "release paused-s 10.0.0.2"]);
});

Deno.test("a helper that fails refuses the held requests, and the next request tries again", async () => {
  const { state, follow, request } = scene();
  await follow({});
  state.answers = false;
  assert.deepEqual(await request(), ["refuse 10.0.0.2"]);
  state.answers = true;
  assert.deepEqual(await request(), ["open", "release 10.0.0.2 10.0.0.2"]);
});

Deno.test("an ended sandbox gets no helper, and its address is released only after its route is gone", async () => {
  const { state, follow, relays, held, calls } = scene();
  await follow({});
  state.hasEnded = true;
  held.get(state.address)?.();
  assert.deepEqual(await follow(), []);
  await relays.retain([]);
  assert.deepEqual(calls, ["refuse 10.0.0.2", "release 10.0.0.2 10.0.0.2"]);
});

Deno.test("a sandbox that has the address of an ended one keeps its hold", async () => {
  const { follow, relays, calls } = scene();
  await follow({});
  const next = [{ sandbox: fake<Sandbox>({ id: "t" }), address: "10.0.0.2", isPaused: false }];
  await relays.follow(next);
  await relays.retain(next);
  assert.deepEqual(calls, ["refuse 10.0.0.2", "release 10.0.0.2 10.0.0.2", "hold 10.0.0.2"]);
});
