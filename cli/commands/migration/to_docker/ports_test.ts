import assert from "node:assert/strict";
import { parseHostPorts } from "../../../../agent/spec/ports.ts";
import type { ComposeConfig } from "../../apps/docker_engine/network_block.ts";
import { portProblem, wantedPorts } from "./ports.ts";

/** Returns why Docker cannot start a service while these ports are taken. */
function problemOf(service: ComposeConfig["services"][string], ...taken: string[]): string {
  const wanted = wantedPorts({ config: { name: "shop", services: { web: service } }, started: ["web"] });
  const holders = taken.map((text) => ({ ...parseHostPorts(text), problem: `${text} is taken` }));
  return portProblem(wanted, { taken: holders, addresses: ["192.0.2.1"] }) ?? "";
}

Deno.test("a port on all addresses collides with a listener on any one of them", () => {
  const dns = { published: "53", protocol: "udp" };
  assert.match(problemOf({ ports: [dns] }, "127.0.0.53:53/udp"), /port 53\/udp for shop\/web. .* is taken/);
  assert.equal(problemOf({ ports: [dns] }, "53"), "");
  assert.equal(problemOf({ ports: [{ ...dns, host_ip: "192.0.2.1" }] }, "127.0.0.53:53/udp"), "");
  assert.equal(problemOf({ ports: [{ ...dns, host_ip: "0.0.0.0" }] }, "[::1]:53/udp"), "");
  assert.match(problemOf({ ports: [{ ...dns, host_ip: "0.0.0.0" }] }, "127.0.0.53:53/udp"), /is taken/);
});

Deno.test("each container needs a port of its own, at an address of this machine", () => {
  assert.match(problemOf({ ports: [{ published: "80" }], deploy: { replicas: 2 } }), /Another container/);
  assert.equal(problemOf({ ports: [{ published: "80-82" }], scale: 2 }, "81"), "");
  assert.match(problemOf({ ports: [{ published: "80-82" }], scale: 3 }, "81"), /port 80-82/);
  assert.match(
    problemOf({ ports: [{ published: "80", host_ip: "192.0.2.2" }] }),
    /does not have that address/,
  );
});

Deno.test("ports that Docker chooses or ignores are not checked", () => {
  assert.equal(problemOf({ ports: [{}, { published: "0" }], scale: 2 }), "");
  assert.equal(problemOf({ ports: [{ published: "80" }], network_mode: "host" }, "80"), "");
});
