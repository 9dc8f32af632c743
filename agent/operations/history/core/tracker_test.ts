import assert from "node:assert/strict";
import { Visibility } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { RELAPSE_MS } from "./limits.ts";
import { type Absence, withoutSecrets } from "./observation.ts";
import { describeAll } from "./sentences.ts";
import { replica, told, Witness } from "./testing.ts";

const well = () => new Witness().sees(1, { web: [replica()] });
const crashed = (crashes: number, more = {}) =>
  replica({
    status: "backing-off",
    health: "",
    reason: "ended: exit code 1",
    reasonCode: "exited",
    exitCode: 1,
    crashes,
    restarts: crashes - 1,
    ...more,
  });
const down = { kind: "node-down", sinceMs: 100_000 } as const;
const volume = { mounts: [{ type: "volume" as const, source: "shop_data", target: "/data" }] };

Deno.test("an out-of-memory kill is one incident, even if its cause arrives late", () => {
  const witness = well().sees(10, { web: [crashed(1, { exitCode: 137 })] })
    .sees(11, { web: [crashed(1, { exitReason: "out of memory" })] })
    .sees(12, { web: [replica({ crashes: 1, restarts: 1, health: "starting" })] });
  assert.match(
    told(witness, 13)[0],
    /^10- .* The cluster is restarting it. web: down for about 3 s so far.$/,
  );
  assert.deepEqual(told(witness.sees(14, { web: [replica({ crashes: 1, restarts: 1 })] })), [
    `10-14 "web" ran out of memory on node n1 and was killed. The cluster restarted it. web: down for about 4 s.`,
  ]);
});

Deno.test("a crash loop is one incident with a count, until it has paused for long", () => {
  const witness = well();
  for (let n = 1; n <= 500; n++) {
    witness.sees(n * 60, { web: [crashed(n)] }).sees(n * 60 + 30, {
      web: [replica({ crashes: n, restarts: n })],
    });
  }
  assert.deepEqual(told(witness), [
    `60-30030 "web" crashed 500 times, the last time on node n1: exit code 1. The cluster restarted it each time. ` +
    `web: down for about 4 h 10 min in all.`,
  ]);
  assert.equal(witness.sees(30_030 + RELAPSE_MS / 1000, { web: [crashed(501)] }).incidents.length, 2);
});

Deno.test("a crash is noticed if only the next run is seen, and a restart on request is none", () => {
  assert.deepEqual(told(well().sees(10, { web: [replica({ restarts: 1, exitCode: 1 })] })), []);
  assert.deepEqual(told(well().sees(10, { web: [replica({ restarts: 1, crashes: 1, exitCode: 1 })] })), [
    `10-10 "web" crashed on node n1: exit code 1. The cluster restarted it. web: down for about 1 s.`,
  ]);
});

Deno.test("crashes are counted by the status alone, and not again after a restart", () => {
  const witness = well().sees(10, { web: [crashed(0, { restarts: 0 })] }).sees(20, {
    web: [crashed(0, { restarts: 1 })],
  })
    .restarts().sees(30, { web: [crashed(0, { restarts: 1 })] });
  assert.deepEqual(witness.incidents.map(({ count }) => count), [2]);
  assert.deepEqual(told(new Witness().sees(10, { web: [replica({ crashes: 7 })] })), []);
});

Deno.test("a crash beside a healthy replica is no outage, and one for good goes on", () => {
  const other = replica({ id: "w2" });
  const witness = well().sees(10, { web: [crashed(1, { status: "failed" }), other] });
  assert.match(
    told(witness, 99)[0],
    /^10- .* does not restart "web" any more.* There is no outage: other replicas keep serving.$/,
  );
  assert.match(told(witness.sees(100, { web: [] }))[0], /^10-100 .* stopped or removed/);
});

Deno.test("a failing health check gives a lower bound, and never its output", () => {
  const witness = well().sees(10, {
    web: [replica({ health: "unhealthy", healthReason: "exit code 2: password hunter2" })],
  });
  assert.match(told(witness, 20)[0], /the replica gets requests only if no replica is healthy/);
  assert.deepEqual(told(witness.sees(100.9, { web: [replica()] })), [
    `10-100 "web" failed its health check on node n1: exit code 2. The health check passed again later. ` +
    `web: no healthy replica for at least 1 min 30 s.`,
  ]);
  assert.equal(
    withoutSecrets("it is unhealthy: GET /up?key=hunter2: status 500"),
    "it is unhealthy: GET /up: status 500",
  );
});

Deno.test("the outage of a dead node begins when it was last heard", () => {
  const db = { id: "d1", mirrored: true, request: volume };
  const witness = well().sees(108, {
    web: [replica({ absence: down })],
    db: [replica({ ...db, absence: down })],
  })
    .sees(110, {
      web: [replica({ node: "n2", health: "starting" })],
      db: [replica({ ...db, absence: down })],
    })
    .sees(112, { web: [replica({ node: "n2" })], db: [replica({ ...db, absence: down })] });
  assert.match(
    told(witness, 115)[0],
    /^100- .* db: down for up to 15 s so far. web: down for up to 12 s.$/,
  );
  assert.deepEqual(
    told(witness.sees(120, { web: [replica({ node: "n2" })], db: [replica({ ...db, node: "n3" })] })),
    [
      `100-120 Node n1, which ran "db" and "web", stopped responding. The cluster started "db" on n3, with the mirrored data. ` +
      `The cluster started "web" on n2. db: down for up to 20 s. web: down for up to 12 s.`,
    ],
  );
});

Deno.test("without a failover, an incident says why, and lasts until the node returns", () => {
  const witness = well().sees(108, { web: [replica({ absence: down, request: volume })] });
  assert.match(
    told(witness, 200)[0],
    /waits for n1 and does not start "web" elsewhere, because its data is on that node and has no mirror/,
  );
  assert.match(
    told(witness.restarts().sees(580, { web: [replica({ request: volume, startedAtMs: 570_000n })] }))[0],
    /^100-580 .* There was no failover: n1 came back and started "web" again. web: down for up to 8 min.$/,
  );
  const alone = Object.assign(well(), { visibility: Visibility.MINORITY }).sees(108, {
    web: [replica({ absence: down })],
  });
  assert.match(
    told(alone, 200)[0],
    /needs more than half of the nodes.* recorded by nodes without a majority/,
  );
});

Deno.test("an outage begins with the loss of the last replica", () => {
  const second = { id: "w2", node: "n2" };
  const witness = well().sees(108, { web: [replica({ absence: down }), replica(second)] })
    .sees(158, {
      web: [replica({ absence: down }), replica({ ...second, absence: { ...down, sinceMs: 150_000 } })],
    })
    .sees(160, { web: [replica({ node: "n3" }), replica({ ...second, node: "n3" })] });
  assert.deepEqual(witness.incidents.map(({ node, outageMs }) => [node, outageMs]), [
    ["n1", 10_000],
    ["n2", 10_000],
  ]);
});

Deno.test("a shutdown that hands a service over has no outage", () => {
  const witness = well().sees(10, { web: [replica({ absence: { kind: "node-shutdown", sinceMs: 10_000 } })] })
    .sees(15, { web: [replica({ node: "n2" })] });
  assert.match(
    told(witness)[0],
    /^10-15 Node n1, which ran "web", was shut down. The cluster moved "web" to n2. There was no outage\.$/,
  );
});

Deno.test("the restart of an agent is an incident only for HTTP that no other replica serves", () => {
  const absence = { kind: "agent-stopped", sinceMs: 10_000 } as const,
    db = { id: "d1", request: { ports: {} } };
  const witness = well().sees(10, { web: [replica({ absence })], db: [replica({ ...db, absence })] })
    .sees(14, { web: [replica()], db: [replica(db)] });
  assert.deepEqual(told(witness), [
    `10-14 The agent of node n1, which ran "web", was stopped. "web" kept running there, and the agent came back. ` +
    `web: no response to HTTP requests for about 4 s.`,
  ]);
});

Deno.test("an update is an incident only if it fails, with the outage since its start", () => {
  const halted = { web: [{ id: "w1", isAvailable: false }] },
    rolling = { revision: 2, phase: "rolling" as const };
  const begun = () => well().sees(10, { web: [replica()] }, rolling).sees(12, halted, rolling);
  assert.deepEqual(
    begun().sees(20, { web: [replica({ id: "w2" })] }, { revision: 2, servingRevision: 2 }).incidents,
    [],
  );
  const failed = { revision: 2, phase: "failed" as const, problem: "it stopped with exit code 3" },
    witness = begun().sees(20, halted, failed);
  assert.match(told(witness, 21)[0], /^10- .* is rolling back to revision 1/);
  witness.sees(25, { web: [replica()] }, failed).restarts().sees(30, { web: [replica()] }, failed);
  assert.deepEqual(told(witness), [
    `10-25 The update to revision 2 failed: it stopped with exit code 3. The cluster rolled back to revision 1. ` +
    `web: down for about 13 s.`,
  ]);
});

Deno.test("an update that a later revision interrupts is an incident after a long outage", () => {
  const halted = { web: [{ id: "w1", isAvailable: false }] };
  const failures = new Map([[2, "revision 3 replaced it during its rollout"]]);
  const interruptedAt = (seconds: number) =>
    well().sees(10, halted, { revision: 2, phase: "rolling" })
      .sees(seconds, halted, { revision: 3, phase: "rolling", failures })
      .sees(seconds + 2, { web: [replica({ id: "w3" })] }, { revision: 3, servingRevision: 3, failures });
  assert.deepEqual(told(interruptedAt(12)), []);
  assert.deepEqual(told(interruptedAt(50)), [
    "10-52 The update to revision 2 failed: revision 3 replaced it during its rollout. " +
    "Until then, the cluster was waiting for the new replicas. web: down for about 42 s.",
  ]);
});

Deno.test("a stop for the copies of an update is an outage, unlike a stop by an operator", () => {
  const history = (stoppedServices: string[]) => {
    const update = { revision: 2, stoppedServices };
    return well().sees(5, { web: [replica({ status: "stopping" })] }).sees(7, { web: "stopped" })
      .sees(10, { web: "stopped" }, { ...update, phase: "rolling" })
      .sees(40, { web: "stopped" }, { ...update, phase: "failed", problem: "it crashed" })
      .sees(42, { web: "stopped" }, { revision: 3, phase: "rolling" })
      .sees(45, { web: [replica({ id: "w2" })] }, { revision: 3, servingRevision: 3 });
  };
  assert.match(told(history(["web"]))[0], /^5-45 .* rolled back to revision 1. web: down for about 40 s.$/);
  assert.match(told(history([]))[0], /^10-40 .* There was no outage.$/);
});

Deno.test("a failed update claims no outage only if none can have happened", () => {
  const rolling = { revision: 2, phase: "rolling" as const };
  const failed = { revision: 2, phase: "failed" as const, problem: "it crashed" };
  const web = [replica()];
  const unobserved = well().sees(10, { web }, rolling).restarts().sees(50, { web }, rolling);
  assert.match(
    told(unobserved.sees(60, { web }, failed))[0],
    /no node was watching during a part of this incident.$/,
  );
  const crashing = well().sees(10, { web }, rolling).sees(12, { web: [crashed(1)] }, rolling)
    .sees(20, { web: [replica({ crashes: 1, restarts: 1 })] }, failed);
  assert.match(told(crashing).join(), /The update caused no outage, but another incident/);
  const first = { revision: 1, servingRevision: 0, isMigration: true };
  const migration = new Witness().sees(10, {}, { ...rolling, ...first }).sees(
    20,
    {},
    { ...failed, ...first },
  );
  assert.match(told(migration)[0], /was stopped in Docker for the migration/);
});

Deno.test("without a health check, an outage leaves out the start of the program", () => {
  const witness = well().sees(108, { web: [replica({ absence: down, health: "" })] }).sees(110, {
    web: [replica({ node: "n2", health: "" })],
  });
  assert.match(
    told(witness)[0],
    /for up to 10 s. Without a health check, the downtime of "web" does not include .* to start.$/,
  );
});

Deno.test("the restart of an agent is no incident if its proxy serves on", () => {
  const absence = { kind: "agent-stopped", sinceMs: 10_000, isProxied: true } as const;
  assert.deepEqual(told(well().sees(10, { web: [replica({ absence })] }).sees(14, { web: [replica()] })), []);
});

Deno.test("the absence of a node ends with its return, also if its replica was ill before", () => {
  for (const kind of ["agent-stopped", "node-down"] as const) {
    const ill = (absence?: Absence) => ({ web: [replica({ health: "unhealthy", absence })] });
    const witness = well().sees(10, ill()).sees(20, ill({ kind, sinceMs: 20_000 })).sees(24, ill());
    assert.deepEqual(witness.incidents.map(({ kind, endedAtMs, outageMs }) => [kind, endedAtMs, outageMs]), [
      ["unhealthy", 0, 0],
      [kind, 24_000, 4_000],
    ]);
  }
});

Deno.test("crashes after a failover prolong it, until the cluster gives up", () => {
  const witness = well().sees(108, { web: [replica({ absence: down })] }).sees(110, {
    web: [crashed(1, { node: "n2" })],
  })
    .sees(111, { web: [crashed(2, { node: "n2" })] }).sees(120, {
      web: [crashed(3, { node: "n2", status: "failed" })],
    });
  assert.deepEqual(witness.incidents.map(({ kind, endedAtMs }) => [kind, endedAtMs]), [
    ["node-down", 120_000],
    ["crash", 0],
  ]);
});

Deno.test("a replica that has ended for good has no incident with its node", () => {
  const failed = (absence?: Absence) => ({ web: [crashed(1, { status: "failed", absence })] });
  const [only, ...more] = told(well().sees(10, failed()).sees(108, failed(down)), 200);
  assert.match(only, /^10- "web" crashed .* does not restart "web" any more/);
  assert.deepEqual(more, []);
});

Deno.test("a new application continues no incident of a removed one with its name", () => {
  const witness = well().sees(10, { web: [crashed(1)] });
  witness.applicationIds = ["second"];
  witness.sees(20, { web: [replica({ id: "w2" })] }).sees(30, { web: [crashed(1, { id: "w2" })] });
  assert.deepEqual(
    witness.incidents.map(({ applicationId, count, outcome }) => [applicationId, count, outcome]),
    [["first", 1, "removed"], ["second", 1, "pending"]],
  );
});

Deno.test("a revision that follows the nodes during a rollback is no failed update", () => {
  const witness = well().sees(10, { web: [replica()] }, { revision: 3, phase: "rolling" })
    .sees(11, { web: [replica()] }, { revision: 3, servingRevision: 3, phase: "failed", isOld: true });
  assert.deepEqual(witness.incidents, []);
});

Deno.test("after all agents were stopped, the outage counts from then, also with a replica that is not known yet", () => {
  const absence = { kind: "agent-stopped", sinceMs: 10_000, isUnseen: true } as const;
  const unknown = { id: "w2", isAvailable: false };
  const witness = new Witness().sees(35, { web: [replica({ absence }), unknown] })
    .sees(35.1, { web: [replica(), unknown] });
  assert.match(told(witness)[0], /^10-35 .* web: no response to HTTP requests for up to 26 s.$/);
});

Deno.test("a replica that serves after an unobserved time may not have served during it", () => {
  const other = replica({ id: "w2", node: "n2" });
  const witness = new Witness().sees(200, { web: [replica({ absence: { ...down, isUnseen: true } }), other] })
    .sees(201, { web: [replica({ startedAtMs: 200_500n }), other] });
  assert.match(
    told(witness)[0],
    /again. No outage was seen, but no node was watching during a part of this incident.$/,
  );
});

Deno.test("an update after a failover leaves the incident of the dead node as it is", () => {
  const dead = replica({ absence: down, generation: 1n });
  const witness = well().sees(108, { web: [dead] }).sees(110, {
    web: [replica({ node: "n2", generation: 2n })],
  });
  const before = told(witness);
  witness.sees(200, { web: [dead] }).sees(201, { web: [dead] }).sees(202, { web: [replica({ id: "w2" })] });
  assert.deepEqual(told(witness), before);
});

Deno.test("a stall is an incident from the last confirmed write on", () => {
  const stalled = replica({ stall: { reason: "its disk hangs", waitedMs: 12_000 } });
  assert.deepEqual(told(well().sees(112, { web: [stalled] }).sees(130, { web: [replica()] })), [
    `100-130 "web" could not work on node n1: its disk hangs. It continued without a restart. web: down for about 30 s.`,
  ]);
});

Deno.test("the time in which a machine works without its agent is no outage", () => {
  const witness = well().sees(221, { web: [replica({ absence: { ...down, workedMs: 220_000 } })] });
  assert.match(
    told(witness.sees(225, { web: [replica({ node: "n2" })] }))[0],
    /up to 5 s\. The downtime does not include 2 min /,
  );
});

Deno.test("HTTP fails from the time at which the proxy of a stopped agent ends", () => {
  const absence = { kind: "agent-stopped", sinceMs: 10_000 } as const;
  const witness = well().sees(10, { web: [replica({ absence: { ...absence, isProxied: true } })] })
    .sees(611, { web: [replica({ absence: { ...absence, workedMs: 610_000 } })] });
  assert.match(
    told(witness.sees(640, { web: [replica()] }))[0],
    /web: no response to HTTP requests for about 30 s/,
  );
});

Deno.test("a stall and the absence of its node count no time twice", () => {
  const stall = { reason: "its disk hangs", waitedMs: 12_000 };
  const witness = well().sees(112, { web: [replica({ stall })] })
    .sees(128, { web: [replica({ stall, absence: { ...down, sinceMs: 120_000 } })] })
    .sees(140, { web: [replica({ stall })] }).sees(150, { web: [replica()] });
  assert.deepEqual(witness.incidents.map(({ kind, outageMs }) => `${kind} ${outageMs}`), [
    "stalled 20000",
    "node-down 20000",
    "stalled 10000",
  ]);
  assert.match(told(witness).join(), /100-120 [^,]* Then n1 became unreachable\./);
});

Deno.test("twelve services that stall for one reason are one incident with a row each", () => {
  const names = Array.from("abcdefghijkl"), witness = new Witness();
  const services = (stalled: string[]) =>
    Object.fromEntries(names.map((id) => {
      const stall = { reason: `volume "${id}" takes no writes: the disk hangs`, waitedMs: 1 };
      return [id, [replica({ id, ...stalled.includes(id) && { stall } })]];
    }));
  witness.sees(1, services([])).sees(10, services(names));
  for (const at of names.keys()) witness.sees(20 + at, services(names.slice(at + 1)));
  const [{ failure, response, downtimes, impact }, ...others] = describeAll(witness.incidents, 60_000);
  assert.deepEqual(
    [failure, response, impact, others],
    [
      '"a", "b", "c" and 9 more could not work on node n1: a volume takes no writes: the disk hangs.',
      '"a", "b", "c" and 9 more continued without a restart.',
      "",
      [],
    ],
  );
  assert.deepEqual(
    downtimes,
    names.map((name, at) => ({ services: [name], text: `down for about ${10 + at} s` })).reverse(),
  );
});
