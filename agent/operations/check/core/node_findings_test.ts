import assert from "node:assert/strict";
import { problemsOf, Scene } from "./testing.ts";

Deno.test("check names the agent's packages that apt can remove, and the command", () => {
  const scene = new Scene(3);
  scene.set(["n2"], { probe: { removablePackages: ["containerd", "runc"] } });
  const problems = problemsOf(scene);
  assert.deepEqual(problems.map(({ status, subject }) => [status, subject]), [["warning", "n2"]]);
  assert.match(problems[0].text, /^its agent needs containerd, runc, which apt can remove/);
  assert.equal(problems[0].remedy, 'run "apt-mark manual containerd runc" as root on n2');
});

Deno.test("a port that cannot be opened is identified by its field, and shown without that too", () => {
  const scene = new Scene(3);
  const portFailures = ["80/tcp is in use"];
  scene.set(["n2"], { probe: { portFailures, failedPorts: ["80/tcp"] } });
  scene.set(["n3"], { probe: { portFailures } });
  assert.deepEqual(problemsOf(scene).map(({ subject, aspect, text }) => [subject, aspect, text]), [
    ["n2", "80/tcp", "it cannot open host port 80/tcp is in use"],
    ["n3", "80/tcp is in use", "it cannot open host port 80/tcp is in use"],
  ]);
});

Deno.test("check names each node that runs 0.4.0, instead of advising a rolling upgrade", () => {
  const scene = new Scene(3);
  scene.set(["n3"], { version: "0.4.0" });
  const problems = problemsOf(scene);
  assert.deepEqual(problems.map(({ status, subject }) => [status, subject]), [["critical", "n3"]]);
  assert.match(problems[0].remedy, /^stop all agents of 0\.4\.0, run "hypercore upgrade"/);
});
