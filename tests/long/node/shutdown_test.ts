import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { fakeSystemd } from "../../e2e/support/fake_systemd.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";

/** Each service notes its start, its readiness and its stop in one file. Both take a moment, so that a wrong order shows. */
const COMPOSE = `
x-service: &service
  image: box:1
  stop_signal: SIGUSR1
  stop_grace_period: 1m
  volumes: [notes:/notes]
  healthcheck: { test: [CMD, test, -e, /dev/shm/ready], interval: 200ms, start_period: 1m }
  entrypoint:
    - sh
    - -c
    - |
      note() { echo "$$0 $$1" >>/notes/all; }
      trap 'note stops; sleep 1; note stopped; echo last words; exit 0' USR1
      note starts; sleep 1; note ready; touch /dev/shm/ready
      while :; do sleep 3600 & wait $$!; done
services:
  web: { <<: *service, command: [web], depends_on: { db: { condition: service_healthy } } }
  db: { <<: *service, command: [db] }
volumes: { notes: }
`;
const STARTS = ["db starts", "db ready", "web starts", "web ready"];

// tests/machine has the same with the real systemd.
Deno.test("workloads stop with the machine, but not with the agent", async (t) => {
  await using stack = new AsyncDisposableStack();
  await using agent = await LiveAgent.prepare();
  const setSystemState = await fakeSystemd(agent, stack);
  await agent.run();
  await agent.load(busyboxImage(), "box:1");
  await Deno.writeTextFile(`${agent.dir}/compose.yaml`, COMPOSE);
  await agent.ok("deploy", "--file", `${agent.dir}/compose.yaml`, "--project-name", "shop");

  /** Waits until both services are healthy. Returns the notes since the last call. */
  async function newNotes(): Promise<string[]> {
    await until(
      "both are healthy",
      async () => (await agent.list()).filter(({ health }) => health === "healthy").length === 2,
    );
    return (await agent.ok(
      "exec",
      "shop/db",
      "sh",
      "-c",
      "cat /notes/all; rm -f /notes/all; touch /notes/all",
    ))
      .split("\n").slice(0, -1);
  }
  assert.deepEqual(await newNotes(), STARTS);

  await t.step(
    "a restart of the agent leaves them running, with their shims outside its cgroup",
    async () => {
      assert.equal(await agent.end("SIGTERM"), 0);
      const [shim] = agent.shimPids(agent.shimIds()[0]);
      assert.match(
        await Deno.readTextFile(`/proc/${shim}/cgroup`),
        new RegExp(`:/${agent.namespace}-shims$`, "m"),
      );
      await agent.run();
      assert.deepEqual(await newNotes(), []);
    },
  );

  await t.step("a shutdown stops them in reverse order, and the boot starts them in order", async () => {
    await setSystemState("stopping");
    assert.equal(await agent.end("SIGTERM"), 0);
    await setSystemState("running");
    await until("no shim is left", () => agent.shimIds().length === 0);
    await agent.loseState();
    await agent.run();
    assert.deepEqual(await newNotes(), ["web stops", "web stopped", "db stops", "db stopped", ...STARTS]);
    assert.match(await agent.ok("logs", "shop/db"), /last words/);
    assert.deepEqual((await agent.list()).map(({ restarts }) => restarts), [0, 0]);
  });

  await t.step("agent --stop-workloads stops them only while no agent runs", async () => {
    const stopWorkloads = () => agent.cli([...agent.agentArgs, "--stop-workloads"]);
    assert.match((await stopWorkloads()).err, /an agent is already running/);
    await agent.end("SIGTERM");
    const { code, err } = await stopWorkloads();
    assert.equal(code, 0, err);
    await until("no shim is left", () => agent.shimIds().length === 0);
    await agent.run();
    const notes = await newNotes();
    assert.deepEqual(notes.slice(0, 4).sort(), ["db stopped", "db stops", "web stopped", "web stops"]);
    assert.deepEqual(notes.slice(4), STARTS);
  });
});
