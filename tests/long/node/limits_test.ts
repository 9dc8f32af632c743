import assert from "node:assert/strict";
import { readCgroup, readCgroupLimits } from "../../support/cgroup.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { until } from "../../support/until.ts";
import { IMAGE, sharedAgent } from "../../e2e/support/shared_agent.ts";

/** Returns the number after `key` in a file of the workload's cgroup; without a key, the first number. */
function cgroupValue(
  agent: LiveAgent,
  place: { id: string; controller: string; file: string },
  key = "",
): number {
  const text = readCgroup({ namespace: agent.namespace, id: place.id }, place) ?? "";
  return Number(new RegExp(`^${key}\\s*(\\d+)`, "m").exec(text)?.[1]);
}

Deno.test("a workload with a fifth of a CPU is throttled", async () => {
  const agent = await sharedAgent();
  const burn = ["--", "/bin/sh", "-c", "while :; do :; done"];
  const id = await agent.spawn("--image-ref", IMAGE, "--cpu", "0.2", "--mem", "64", ...burn);
  const stat = (key: string) => cgroupValue(agent, { id, controller: "cpu", file: "cpu.stat" }, key);
  await until("it is throttled", () => stat("nr_throttled") > 5);
  const before = { periods: stat("nr_periods"), throttled: stat("nr_throttled") };
  await until("periods go by", () => stat("nr_periods") >= before.periods + 20);
  // On a busy machine the workload may get less CPU time than its limit in some periods, and is not throttled
  // then.
  await until("it is throttled again", () => stat("nr_throttled") > before.throttled);
  assert.equal(readCgroupLimits({ namespace: agent.namespace, id }).cpuQuotaUs, 20_000);
});

Deno.test("a workload beyond its memory limit is killed and restarted with backoff", async () => {
  const agent = await sharedAgent();
  const web = ["--image-ref", IMAGE, "--mem", "32", "--ports", "8080:8080"];
  const id = await agent.spawn(...web);
  await until("the page comes", async () => (await agent.page(id)).startsWith("Hello"));

  const watching = new AbortController();
  const events = watchEvents(agent, watching.signal);
  // The kernel kills `tail`, which exceeds the memory limit; then the shell exits.
  const hungry = await agent.spawn(
    "--image-ref",
    IMAGE,
    "--mem",
    "16",
    "--",
    "/bin/sh",
    "-c",
    "tail /dev/zero; exit 9",
  );
  const of = async () => (await agent.list()).find((workload) => workload.id === hungry)!;
  await until("it has restarted twice", async () => Number((await of()).restarts) >= 2);
  assert.equal((await of()).id, hungry);
  await until("the events tell", () => {
    const types = new Set(events.seen.filter((event) => event.id === hungry).map((event) => event.type));
    return ["oom-killed", "exited", "restart-scheduled", "started"].every((type) => types.has(type));
  });
  const restarts = () => events.seen.filter(({ id, type }) => id === hungry && type === "restart-scheduled");
  await until("the events tell of two restarts", () => restarts().length >= 2);
  const pauses = restarts().map(({ detail }) => Number(/in (\d+) s/.exec(detail)![1]));
  assert.deepEqual(pauses.slice(0, 2).sort(), pauses.slice(0, 2), "the pauses grow");
  assert.ok(pauses[1] > pauses[0] || pauses[1] === 2, String(pauses));
  await until("the list tells why", async () => {
    const { status, reason, exitCode } = await of();
    return status === "backing-off" && /exit code/.test(String(reason)) && Number(exitCode) > 0;
  });
  watching.abort();
  await events.ended;

  assert.match(await agent.page(id), /^Hello/, "its neighbour served all the time");
  assert.equal((await agent.list()).find((workload) => workload.id === id)!.restarts, 0);
  await agent.ok("stop", hungry);
  await agent.ok("stop", id);
});

interface SeenEvent {
  id: string;
  type: string;
  detail: string;
}

/** Follows the agent's events with curl, using Connect's server streaming. */
function watchEvents(agent: LiveAgent, signal: AbortSignal): { seen: SeenEvent[]; ended: Promise<void> } {
  const seen: SeenEvent[] = [];
  const token = Deno.readTextFileSync(`${agent.dataDir}/token`).trim();
  // An enveloped empty message: flags, length, "{}".
  const body = `${agent.dir}/watch.bin`;
  Deno.writeFileSync(body, Uint8Array.of(0, 0, 0, 0, 2, 0x7b, 0x7d));
  const child = agent.host.spawn("curl", [
    ...["-sN", "-H", "content-type: application/connect+json", "-H", `authorization: Bearer ${token}`],
    ...["--data-binary", `@${body}`, "http://127.0.0.1:8000/hypercore.v1.WorkloadService/WatchEvents"],
  ], { stdin: "null", stdout: "piped", stderr: "null" });
  signal.addEventListener("abort", () => child.kill("SIGTERM"));
  const ended = (async () => {
    let text = "";
    for await (const part of child.stdout.pipeThrough(new TextDecoderStream())) {
      text += part;
      // Skips the binary lengths between the messages, which are flat JSON objects.
      const objects = [...text.matchAll(/\{[^{}]*\}/g)];
      for (const [object] of objects) seen.push(JSON.parse(object));
      const last = objects.at(-1);
      if (last !== undefined) text = text.slice(last.index + last[0].length);
    }
    await child.status;
  })();
  return { seen, ended };
}
