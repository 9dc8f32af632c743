import assert from "node:assert/strict";
import { errorOf, readFiles } from "../testing.ts";

Deno.test("services that join a network wait for its owner, and share its constraints", async () => {
  const { application: { services: [vpn, ...others] } } = await readFiles({
    "compose.yaml": `
services:
  my_vpn: {image: x, container_name: tunnel, cap_add: [SYS_RAWIO]}
  app: {image: x, network_mode: "container:tunnel", deploy: {placement: {constraints: [node.hostname == n2]}}}
  helper: {image: x, network_mode: "service:app"}
`,
  });
  assert.deepEqual(vpn.template.constraints, ["node.name=n2"]);
  for (const { template, dependsOn } of others) {
    assert.deepEqual(
      [template.networkMode, template.userns, dependsOn[0].service],
      ["service:my-vpn", "host", "my-vpn"],
    );
  }
});

Deno.test("in the node's network, ports and its sysctls are left out with a note", async () => {
  const { noteTexts: notes, application: { services: [{ template, isGlobal }] } } = await readFiles({
    "compose.yaml": `
services:
  agent: {image: x, network_mode: host, ports: ["91:91"], sysctls: [net.ipv4.ip_forward=1, kernel.shmmax=9], deploy: {mode: global}}
`,
  });
  assert.deepEqual([isGlobal, template.publish, template.sysctls], [true, [], { "kernel.shmmax": "9" }]);
  assert.match(notes.join(), /ports: it has no effect.*ip_forward.*would affect the whole node/);
});

Deno.test("a global service cannot write to a directory of the project", async () => {
  const compose = "services: {agent: {image: x, volumes: [./conf:/conf], deploy: {mode: global}}}";
  assert.match(
    await errorOf({ "compose.yaml": compose, "conf/a": "a" }),
    /a global service can get the project's files only if/,
  );
});

Deno.test("a note says how services reach the ports of their node", async () => {
  for (const key of ["network_mode: host", 'extra_hosts: ["node:host-gateway"]']) {
    const { noteTexts: notes } = await readFiles({ "compose.yaml": `services: {a: {image: x, ${key}}}` });
    assert.match(notes.join(), /node allow port:NUMBER/);
  }
});

Deno.test("modules and the clock are left to the node, unless a service has more of it", async () => {
  const read = async (more: string) => {
    const keys =
      `cap_add: [NET_ADMIN, SYS_MODULE, cap_sys_time], volumes: ["/lib/modules:/lib/modules"], ${more}`;
    const { application, noteTexts: notes } = await readFiles({
      "compose.yaml": `services: {vpn: {image: x, ${keys}}}`,
    });
    const { capAdd, mounts } = application.services[0].template;
    return { kept: [capAdd.length, mounts.length], capAdd, notes: notes.join("\n") };
  };
  const { kept, capAdd, notes } = await read("devices: [/dev/net/tun]");
  assert.deepEqual([kept, capAdd], [[1, 0], ["NET_ADMIN"]]);
  assert.match(notes, /cap_add\[1\]: .*userns_mode: host.*\n.*cap_add\[2\]: .*\n.*modules is not mounted/);
  for (
    const more of [
      "userns_mode: host",
      "network_mode: host",
      "privileged: true",
      "devices: [/dev/rtc0]",
      "runtime: vm",
    ]
  ) {
    assert.deepEqual((await read(more)).kept, [3, 1], more);
  }
});
