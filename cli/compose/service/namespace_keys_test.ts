import assert from "node:assert/strict";
import { errorOf, readFiles } from "../testing.ts";

Deno.test("services that join a network wait for its owner, and share its constraints", async () => {
  const { application: { services: [vpn, ...others] } } = await readFiles({
    "compose.yaml": `
services:
  my_vpn: {image: x, container_name: tunnel, cap_add: [SYS_MODULE]}
  app: {image: x, network_mode: "container:tunnel", deploy: {placement: {constraints: [node.hostname == n2]}}}
  helper: {image: x, network_mode: "service:app"}
`,
  });
  assert.deepEqual(vpn.template!.constraints, ["node.name=n2"]);
  for (const { template, dependsOn } of others) {
    assert.deepEqual([template!.networkMode, template!.userns, dependsOn[0].service], [
      "service:my-vpn",
      "host",
      "my-vpn",
    ]);
  }
});

Deno.test("in the node's network, ports and its sysctls are left out with a note", async () => {
  const { notes, application: { services: [{ template, isGlobal }] } } = await readFiles({
    "compose.yaml": `
services:
  agent: {image: x, network_mode: host, ports: ["91:91"], sysctls: [net.ipv4.ip_forward=1, kernel.shmmax=9], deploy: {mode: global}}
`,
  });
  assert.deepEqual([isGlobal, template!.publish, template!.sysctls], [true, [], { "kernel.shmmax": "9" }]);
  assert.match(notes.join(), /ports: it has no effect.*ip_forward.*would affect the whole node/);
});

Deno.test("a global service cannot write to a folder of the project", async () => {
  const compose = "services: {agent: {image: x, volumes: [./conf:/conf], deploy: {mode: global}}}";
  assert.match(await errorOf({ "compose.yaml": compose, "conf/a": "a" }), /a global service gets only small/);
});

Deno.test("a note says how services reach the ports of their node", async () => {
  for (const key of ["network_mode: host", 'extra_hosts: ["node:host-gateway"]']) {
    const { notes } = await readFiles({ "compose.yaml": `services: {a: {image: x, ${key}}}` });
    assert.match(notes.join(), /node allow port:NUMBER/);
  }
});
