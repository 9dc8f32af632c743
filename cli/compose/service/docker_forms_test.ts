/** Values that Docker Compose 2.26 runs, although its documentation does not list them or they exceed the bounds of the nodes. */

import assert from "node:assert/strict";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { errorOf, readFiles } from "../testing.ts";

const fileOf = (line: string, rest = "") => `services:\n  web:\n    image: x\n    ${line}\n${rest}`;

/** Returns the spawn request of a service with one more line, and the notes about that line. */
async function read(line: string, rest?: string) {
  const { application, noteTexts: notes } = await readFiles({ "compose.yaml": fileOf(line, rest) });
  const own = notes.filter((note) => note.startsWith("compose.yaml:4:"));
  return { template: application.services[0].template, note: own.join("\n") };
}

async function check(rows: [line: string, fields: Partial<VmSpawnRequest>, note?: RegExp][]) {
  for (const [line, fields, expected = /^$/] of rows) {
    const { template, note } = await read(line);
    assert.deepEqual(template, { ...template, ...fields }, line);
    assert.match(note, expected, line);
  }
}

Deno.test("what unset variables leave of a value means what it does in Docker", async () => {
  await check([
    ["user: ${U:-}:${G:-}", { user: "0" }, /runs as root/],
    ["user: ${U:-}:6", { user: "0:6" }, /runs as root/],
    ["user: 5:${G:-}", { user: "5" }],
    ["container_name: ${NAME:-}", { aliases: [] }],
    ['networks: {default: {aliases: ["${NAME:-}", b]}}', { aliases: ["b"] }],
    ["hostname: mail.${DOMAIN:-}", { hostname: "mail" }, /dot/],
  ]);
  const sourceOf = async (line: string, rest?: string) => (await read(line, rest)).template.mounts[0].source;
  assert.equal(await sourceOf("volumes: [db:/a]", 'volumes: {db: {name: "", driver: ""}}'), "shop_db");
  assert.equal(await sourceOf('volumes: [{type: volume, source: "", target: /a}]'), "shop.web..a");
});

Deno.test("other spellings of a value are accepted", async () => {
  await check([
    ['cpus: ".5"', { milliCpus: 500 }],
    ["platform: linux/x86_64", { constraints: ["node.arch=amd64"] }],
    ["platform: aarch64", { constraints: ["node.arch=arm64"] }],
    ["platform: linux", { constraints: [] }],
    ["restart: false", { restart: "no" }],
    ["restart: on-failure:0", { restart: "on-failure" }],
    ["deploy: {restart_policy: {condition: on-failure, max_attempts: 0}}", { restart: "on-failure" }],
    ["deploy: {placement: {constraints: [node.platform.os == linux]}}", { constraints: [] }, /no effect/],
    ["isolation: default", {}],
    ['extra_hosts: ["a=10.0.0.1,::2", "b:::1"]', { extraHosts: ["a=10.0.0.1", "a=::2", "b=::1"] }],
    ["devices: [/dev/dri/:/dev/dri/]", { devices: ["/dev/dri:/dev/dri"] }, /user namespace/],
    ['ports: ["0:3000"]', { publish: [], ports: { 80: 3000, 443: 3000 } }, /service's URL/],
    ['expose: ["80:80"]', { publish: [], ports: {} }, /opens no host port/],
    ["environment: [A = 1, B=2]", { env: ["B=2"] }, /left out/],
  ]);
  const { template } = await read('volumes: [{type: tmpfs, target: /a, tmpfs: {mode: "1777"}}]');
  assert.deepEqual(template.mounts[0].tmpfsOptions, ["mode=1777"]);
  assert.deepEqual(await read('ports: ["::1:9090:90"]'), await read('ports: ["[::1]:9090:90"]'));
  assert.match(await errorOf(fileOf('ports: ["1:2:3:4"]')), /"1:2" is not an IP address/);
  assert.match(await errorOf(fileOf("platform: linux/arm/v7")), /neither linux\/amd64 nor linux\/arm64/);
  assert.match(await errorOf(fileOf("isolation: hyperv")), /only services for Linux/);
});

Deno.test("the logging driver none discards the output", async () => {
  await check([["logging: {driver: none}", { discardsOutput: true }]]);
});

Deno.test("sizes of logs and times of health checks are moved into their bounds", async () => {
  const logging = (options: string) => `logging: {options: {${options}}}`;
  await check([
    [logging("max-size: 128m, max-file: 8"), { logMaxBytes: 2 ** 27, logMaxFiles: 7 }],
    [logging("max-size: 200m, max-file: 8"), { logMaxBytes: 2 ** 27, logMaxFiles: 7 }, /at most 1/],
    [logging("max-size: 10k"), { logMaxBytes: 65_536, logMaxFiles: 0 }, /minimum of 64 KiB/],
  ]);
  const { template: { health }, note } = await read("healthcheck: {test: x, interval: 48h, retries: 5000}");
  assert.deepEqual([health!.intervalMs, health!.retries], [86_400_000, 1_000]);
  assert.match(note, /interval: .* 24 h\n.*retries: .* 1000$/);
});

Deno.test("network_mode can name a network, which then needs consent", async () => {
  const text = fileOf("network_mode: Proxy", '  helper: {image: x, network_mode: "service:web"}');
  const { application: { services }, reaches } = await readFiles({ "compose.yaml": text });
  assert.deepEqual(
    services.map(({ template }) => [template.networkMode, template.networks]),
    [["", ["proxy"]], ["service:web", []]],
  );
  assert.ok(reaches.some(({ kind, name }) => kind === "network" && name === "proxy"));
});

Deno.test("a volume that Docker would mount is refused with the way out", async () => {
  const errorFor = (options: string) =>
    errorOf(fileOf("volumes: [db:/a]", `volumes: {db: {driver_opts: {${options}}}}`));
  assert.match(await errorFor('type: nfs4, device: ":/db"'), /it names no valid server; .*addr=/);
  assert.match(await errorFor("type: ext4, device: /dev/sdb1"), /mount the file system on a node/);
});

Deno.test("an internet-only service keeps its ports, and others can join its network", async () => {
  const text = fileOf(
    "network_mode: internet-only\n    ports: ['5353:53/udp']",
    '  helper: {image: x, network_mode: "service:web"}',
  );
  const { application: { services } } = await readFiles({ "compose.yaml": text });
  assert.deepEqual(
    services.map(({ template }) => [template.networkMode, template.networks, template.publish.length]),
    [["internet-only", [], 1], ["service:web", [], 0]],
  );
});
