import assert from "node:assert/strict";
import { publishedText } from "../../agent/spec/ports.ts";
import { errorOf, readFiles } from "./testing.ts";

const SHOP = `
name: \${NAME:-shop}
services:
  web:
    image: nginx:\${TAG}
    ports: ["8080:80", "53:53/udp"]
    environment:
      DATABASE: postgres://db/shop
      VERSION: 1.10
    command: nginx -g 'daemon off;'
    depends_on:
      db: {condition: service_healthy}
    restart: always
  db:
    image: postgres:17
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -U postgres, interval: 1m30s}
volumes:
  data:
`;

Deno.test("a Compose file becomes spawn requests of an application", async () => {
  const { application, noteTexts: notes } = await readFiles({ "compose.yaml": SHOP, ".env": "TAG=1.27" });
  assert.equal(application.name, "shop");
  const [web, db] = application.services.map(({ template }) => template);
  assert.equal(web.imageRef, "nginx:1.27");
  assert.deepEqual(web.ports, {});
  assert.deepEqual(web.ownPorts, []);
  assert.deepEqual(web.publish.map(({ hostPort, protocol }) => [hostPort, protocol]), [
    [8080, "tcp"],
    [53, "udp"],
  ]);
  // YAML has no decimal numbers with a zero at the end, thus 1.1 in Docker Compose too.
  assert.deepEqual(web.env, ["DATABASE=postgres://db/shop", "VERSION=1.1"]);
  assert.deepEqual(web.args, ["nginx", "-g", "daemon off;"]);
  assert.deepEqual([web.restart, web.networks], ["always", ["shop_default"]]);
  assert.deepEqual(
    application.services[0].dependsOn.map(({ service, condition }) => [service, condition]),
    [["db", "healthy"]],
  );
  assert.deepEqual(db.mounts.map(({ source, target }) => [source, target]), [
    ["shop_data", "/var/lib/postgresql/data"],
  ]);
  assert.deepEqual(db.health!.test, ["CMD-SHELL", "pg_isready -U postgres"]);
  assert.equal(db.health!.intervalMs, 90_000);
  assert.match(
    notes.join("\n"),
    /^without mem_limit or .*: web, db\nunlike in Docker, .*$/,
  );
});

Deno.test("errors in Compose files name file, line, column and key", async () => {
  for (
    const [text, error] of [
      ["", "compose.yaml: Cannot read the file: it is empty"],
      [
        "services:\n  a: {image: x, colour: red}",
        "compose.yaml:2:17: services.a.colour: there is no such key in Compose",
      ],
      ["services:\n  a:\n    image: x\n    ports: [x]", 'compose.yaml:4:13: services.a.ports[0]: "x" is not'],
    ]
  ) assert.ok((await errorOf(text)).startsWith(error), `${await errorOf(text)}`);
});

/** Reads a service with these lines. */
async function serviceOf(...lines: string[]) {
  const text = `services:\n  web:\n    image: x\n    ${lines.join("\n    ")}\n  db: {image: x}\n`;
  const { application: { services: [service] }, noteTexts: notes } = await readFiles({
    "compose.yaml": text,
  });
  return {
    service,
    template: service.template,
    notes: notes.filter((note) => note.startsWith("compose.yaml")),
  };
}

Deno.test("update_config replaces one replica at a time unless it says otherwise", async () => {
  const paceOf = async (config: string) => {
    const { service } = await serviceOf(`deploy: {${config}}`);
    return [service.updateParallelism, service.updateDelayMs];
  };
  assert.deepEqual(await paceOf("replicas: 3"), [0, 0]);
  assert.deepEqual(await paceOf("update_config: {delay: 1m30s}"), [1, 90_000]);
  assert.deepEqual(await paceOf("update_config: {parallelism: 0, delay: 0s}"), [0, 0]);
  await assert.rejects(paceOf("update_config: {parallelism: -1}"), /update_config.parallelism/);
});

Deno.test("limits and replicas have the same meaning in deploy and in the service", async () => {
  const { template, service } = await serviceOf(
    "deploy:",
    "  replicas: 3",
    "  resources: {limits: {memory: 1.5G, cpus: '0.5', pids: 20}, reservations: {memory: 100M}}",
    "  restart_policy: {condition: on-failure, max_attempts: 3}",
    "  placement: {constraints: [node.labels.disk == ssd, node.role == manager]}",
    "  update_config: {order: stop-first}",
    "restart: always",
  );
  assert.deepEqual(
    [template.memory, template.cores, template.milliCpus, template.pidsLimit],
    [1536, 1, 500, 20],
  );
  assert.deepEqual([template.memoryReservationBytes, template.restart], [104_857_600n, "on-failure:3"]);
  assert.deepEqual([service.replicas, service.stopFirst, template.constraints], [3, true, ["disk=ssd"]]);
  const short = await serviceOf(
    "mem_limit: 1536m",
    "cpus: 0.5",
    "pids_limit: 20",
    "mem_reservation: 100m",
    "scale: 0",
  );
  assert.deepEqual(
    [short.template.memory, short.template.milliCpus, short.service.isDisabled],
    [1536, 500, true],
  );
  const both = "services:\n  a: {image: x, mem_limit: 1g, deploy: {resources: {limits: {memory: 2g}}}}";
  assert.match(await errorOf(both), /limits\.memory: it conflicts with another key of the service$/);
});

Deno.test("a size of zero selects the default", async () => {
  const { template } = await serviceOf("mem_limit: 0m", "mem_reservation: 0", "shm_size: 0");
  const { memory, memoryReservationBytes, shmSizeBytes } = template;
  assert.deepEqual([memory, memoryReservationBytes, shmSizeBytes], [0, 0n, 0n]);
});

Deno.test("ports of the nodes belong to a service, other ports are served at its URL", async () => {
  const { template, notes } = await serviceOf(
    "ports:",
    "  - 8000-8001:9000-9001",
    "  - {target: 50051, published: 50051, app_protocol: grpc}",
    "  - 127.0.0.1:5432:5432",
    "  - 3000",
    "volumes: [/data]",
    "x-hypercore: {domains: [shop.example.org], sticky: true, backup: {every: 15m, keep: 3}}",
  );
  assert.deepEqual(template.ports, { 80: 3000, 443: 3000, 50051: 50051 });
  assert.deepEqual([template.ownPorts, template.http2Ports], [[50051], [50051]]);
  assert.deepEqual(template.publish.map(publishedText), [
    "8000-8001:9000-9001/tcp",
    "127.0.0.1:5432:5432/tcp",
  ]);
  assert.deepEqual([template.domains, template.backup!.everySeconds], [["shop.example.org"], 900]);
  assert.match(
    notes[0],
    /ports\[3\]: no host port is given, so it is served at the service's URL, for HTTP only$/,
  );
});

Deno.test("a service can publish port 80 and serve another port at its URL, in any order", async () => {
  for (const ports of ["3000, '80:8080'", "'80:8080', 3000"]) {
    const { template } = await serviceOf(`ports: [${ports}]`);
    assert.deepEqual([template.ports, template.publish.map(publishedText)], [{ 443: 3000 }, ["80:8080/tcp"]]);
  }
});

Deno.test("a port is published per protocol and address", async () => {
  const ports = [
    "53:53/tcp",
    "53:53/udp",
    "127.0.0.1:54:1/tcp",
    "[::1]:54:2/tcp",
    "10000-20000:10000-20000/udp",
  ];
  const mail = { published: 25, target: 25, "x-hypercore": { proxy_protocol: true } };
  const { template } = await serviceOf(
    `ports: ${JSON.stringify([...ports, "0.0.0.0:53:53", "[::]:53:53", mail])}`,
  );
  assert.deepEqual(template.publish.map(publishedText), [...ports, "25:25/proxy"]);
  await assert.rejects(
    serviceOf("ports: [1-9:11-19, '127.0.0.1:5:5']"),
    /port 5 is already mapped to port 15/,
  );
  await assert.rejects(serviceOf("ports: ['localhost:5:5']"), /"localhost" is not an IP address/);
});

Deno.test("a port is declared public in its long syntax", async () => {
  const portsOf = (...ports: object[]) =>
    serviceOf(
      `ports: ${JSON.stringify(ports.map((port) => ({ ...port, "x-hypercore": { public: true } })))}`,
    );
  const { template } = await portsOf(
    { published: "53-54", target: "53-54", protocol: "udp" },
    { published: "8080-8081", target: "80-81", app_protocol: "http" },
  );
  assert.deepEqual(template.publicPorts, ["53-54/udp", "8080", "8081"]);
  assert.deepEqual((await portsOf({ target: 3000 })).template.publicPorts, ["80", "443"]);
  await assert.rejects(portsOf({ target: 53, protocol: "udp" }), /a public port needs a host port/);
  await assert.rejects(
    portsOf({ published: 1, target: 1, host_ip: "127.0.0.1" }),
    /loopback cannot be public/,
  );
});

Deno.test("the domains of a service with a published port go through the HTTP proxy", async () => {
  for (const [port, published] of [["8080:3000", 1], ["80:3000", 0]]) {
    const { template } = await serviceOf(`ports: ["${port}"]`, "x-hypercore: {domains: [example.org]}");
    assert.deepEqual([template.ports, template.publish.length], [{ 80: 3000, 443: 3000 }, published]);
  }
});

Deno.test("a port of the nodes belongs to one service", async () => {
  const read = (other: string) =>
    `services:\n  web: {image: x, ports: ["80:80"]}\n  api: {image: x, ${other}}`;
  assert.match(
    await errorOf(read("ports: ['80:3000']")),
    /^compose\.yaml:3:19: services\.api\.ports: port 80\/tcp is also published by the service web$/,
  );
  assert.match(
    await errorOf(read("ports: [3000], x-hypercore: {domains: [example.org]}")),
    /its domains need port 80, which is published by the service web$/,
  );
  const { application, noteTexts: notes } = await readFiles({ "compose.yaml": read("ports: [3000]") });
  assert.deepEqual(application.services[1].template.ports, { 443: 3000 });
  assert.match(
    notes[1],
    /services\.web\.ports: no other application can have URLs or domains on the ports 80 and 443/,
  );
  assert.match(
    notes[2],
    /services\.api\.ports: it is not served on port 80, which is published by the service web$/,
  );
});

Deno.test("services reach each other by all names that Docker gives them", async () => {
  const { application } = await readFiles({
    "compose.yaml": `
services:
  web_1: {image: x, links: ["db:database"], networks: {back: {aliases: [site]}, proxy: , old: }}
  db: {image: x, container_name: shop_db, networks: [back]}
networks:
  back: {internal: true}
  proxy: {external: true, name: traefik_proxy}
  old: {external: {name: nginx-proxy}}
`,
  });
  const [web, db] = application.services;
  assert.deepEqual([web.name, web.template.aliases], ["web-1", ["site", "web_1"]]);
  assert.deepEqual(web.template.networks, ["shop_back", "traefik_proxy", "nginx-proxy"]);
  assert.deepEqual(db.template.aliases, ["shop_db", "database"]);
  assert.deepEqual(web.dependsOn.map(({ service }) => service), ["db"]);
  assert.deepEqual([web.template.internal, db.template.internal], [false, true]);
});

Deno.test("names that Docker accepts are made fit for host names", async () => {
  const { application: { name, services: [{ template }] } } = await readFiles({
    "compose.yaml":
      "{name: My_Shop, services: {a: {image: a, container_name: a-}}, networks: {default: {name: V1.2}}}",
  });
  assert.deepEqual([name, template.networks, template.aliases], ["my-shop", ["v1-2"], ["a-"]]);
});

Deno.test("each key that has no effect is noted, and each that cannot work is refused", async () => {
  const { notes, template } = await serviceOf(
    "cpuset: '0'",
    "cap_add: [SYS_NICE, NET_ADMIN]",
    "group_add: [video, 105]",
    "dns_search: a.test",
    "external_links: [db]",
  );
  assert.deepEqual(notes.map((note) => note.slice(0, note.indexOf(": ", 18))).sort(), [
    "compose.yaml:4:5: services.web.cpuset",
    "compose.yaml:5:15: services.web.cap_add[0]",
  ]);
  assert.deepEqual(template.capAdd, ["NET_ADMIN"]);
  assert.deepEqual([template.groupAdd, template.dnsSearch], [["video", "105"], ["a.test"]]);
  for (
    const [line, reason] of [
      ["group_add: [a b]", "it is not a group"],
      [`group_add: [${[...Array(33).keys()]}]`, "at most 32 groups"],
      ['dns_search: "a\\nnameserver b"', "it is not a domain"],
      ["dns: '::1'", "give the IPv4 address"],
      ["device_cgroup_rules: ['c 13:* rw']", "list the devices"],
      ["domainname: a.test", "write the whole name in hostname"],
      ["external_links: ['db:sql']", "list sql in the aliases"],
      ["label_file: auth.labels", "write the labels in labels"],
      ["mac_address: 02:00:00:00:00:01", "cannot choose"],
      ["networks: {default: {interface_name: lan}}", "cannot choose"],
      ["volumes_from: [db]\n  db: {image: x}", "list them in the volumes of db"],
      ["network_mode: container:vpn", '"vpn" is not an active service of this application'],
      ["network_mode: service:web", "the services refer to each other in network_mode"],
      ["pid: service:web", "services can share only their network namespace"],
      ["depends_on: [web]", "the services wait for each other: web → web"],
      ["depends_on: [other]", 'there is no service "other", or its profile is not active'],
      ["deploy: {mode: daily}", "it must be replicated or global"],
      ["hostname: a b", '"a b": it must be 1 to 63 letters'],
      ["environment: {A: [1]}", "it must be text, not a list"],
    ]
  ) {
    const error = await errorOf(`services:\n  web:\n    image: x\n    ${line}`);
    const [key] = line.split(":");
    assert.match(error, new RegExp(`^compose\\.yaml:4:\\d+: services\\.web\\.${key}.*: `));
    assert.ok(error.includes(reason), error);
  }
});

Deno.test("bind.recursive is refused if it would hide or protect something", async () => {
  const cases = [
    ["disabled", false, "visible, and may be writable"],
    ["readonly", true, "not made read-only"],
    ["enabled", true, "not made read-only"],
    ["enabled", false, undefined],
    ["writable", true, undefined],
  ] as const;
  for (const [recursive, read_only, risk] of cases) {
    const volumes = [{ type: "bind", source: "/srv/a", target: "/a", read_only, bind: { recursive } }];
    const files = { "compose.yaml": JSON.stringify({ services: { a: { image: "a", volumes } } }) };
    if (risk === undefined) await readFiles(files);
    else assert.ok((await errorOf(files)).includes(risk));
  }
});

Deno.test("an image on which another build is based is built first, under its name too", async () => {
  const { builds, reaches } = await readFiles({
    "compose.yaml": "services: {cron: {image: cron, build: cron}, web: {image: base, build: .}}",
    "cron/Dockerfile": "FROM base:latest",
  });
  assert.deepEqual(builds.map((each) => each.arguments[1]), ["base", builds[1].image]);
  assert.deepEqual(reaches.map(({ name }) => name), ["--tag base"]);
});

Deno.test("a service with build has the arguments for docker, podman and buildah", async () => {
  const { builds, folder, application } = await readFiles({
    "compose.yaml": `
services:
  web: {build: {context: ./src, dockerfile: prod.Dockerfile, args: {V: 1, HOST: }, target: run}}
  job: {image: "job:2", build: {dockerfile_inline: FROM scratch, tags: [nginx]}}
  same: {image: "docker.io/library/job:2"}
  other: {image: "job:1"}
`,
  });
  const file = `${folder}/src/prod.Dockerfile`;
  const [web, job] = ["hypercore.internal/shop/web", "hypercore.internal/shop/job"];
  assert.deepEqual(builds.map(({ inputs: _, ...build }) => build), [
    {
      image: web,
      arguments: [
        ...["--build-arg", "V=1", "--build-arg", "HOST", "--target", "run", "--file", file],
        ...["--tag", web, `${folder}/src`],
      ],
    },
    {
      image: job,
      arguments: ["--file", "-", "--tag", job, folder],
      dockerfile: "FROM scratch",
    },
  ]);
  assert.deepEqual(application.services.map(({ template }) => template.imageRef), [web, job, job, "job:1"]);
});

Deno.test("a command ends at an operator of a shell, with a note", async () => {
  const { application, noteTexts: notes } = await readFiles({
    "compose.yaml": "services: {web: {image: web, command: sleep 999 > /dev/null 2>&1}}",
  });
  assert.deepEqual(application.services[0].template.args, ["sleep", "999"]);
  assert.match(notes.join(), /services.web.command: the command is cut off at the first ">"/);
});

Deno.test("an empty text counts as not given where it does in Docker Compose", async () => {
  const read = async (keys: string[]) => {
    const empty = keys.map((key) => `${key}: "\${UNSET:-}"`);
    const { application, noteTexts: notes } = await readFiles({
      "compose.yaml": `services: {web: {image: web, ${empty}}}`,
    });
    return { services: application.services, notes };
  };
  const keys = [
    "platform",
    "restart",
    "runtime",
    "userns_mode",
    "network_mode",
    "pid",
    "ipc",
    "dns",
    "cpuset",
  ];
  assert.deepEqual(await read(keys), await read([]));
});

Deno.test("a service with the runtime vm takes its provider and kernel from x-hypercore", async () => {
  const file = (keys: string) => `services: {web: {image: web, ${keys}}}`;
  const { application, noteTexts: notes } = await readFiles({
    "compose.yaml": file("x-hypercore: {provider: firecracker, kernel: /boot/k}, runtime: vm"),
  });
  assert.deepEqual(application.services[0].template.runtime!.options, {
    provider: "firecracker",
    kernel: "/boot/k",
  });
  assert.match(notes.join(), /virtual machine is limited to 512 MiB/);
  assert.doesNotMatch(notes.join(), /half/);
  assert.match(await errorOf(file("x-hypercore: {provider: qemu}")), /it needs "runtime: vm"/);
  assert.match(await errorOf(file("runtime: vm, x-hypercore: {provider: xen}")), /"xen" is not one of/);
});

Deno.test("extra_hosts of a build reach the builder as NAME:ADDRESS", async () => {
  for (const hosts of ['["a=10.0.0.1", "b=[::1]"]', '["a:10.0.0.1", "b:::1"]', '{a: 10.0.0.1, b: "::1"}']) {
    const { builds } = await readFiles({
      "compose.yaml": `services: {web: {build: {extra_hosts: ${hosts}}}}`,
    });
    assert.deepEqual(builds[0].arguments.slice(0, 4), ["--add-host", "a:10.0.0.1", "--add-host", "b:::1"]);
  }
});

Deno.test("the protocol of a port may be written in capitals", async () => {
  const read = async (ports: string) =>
    (await readFiles({
      "compose.yaml": `services: {web: {image: web, expose: [56/UDP], ports: [${ports}]}}`,
    })).application.services;
  const ports =
    '"53:53/UDP", {target: 54, published: 54, protocol: UDP}, {target: 55, published: 55, protocol: Tcp, app_protocol: HTTP}';
  assert.deepEqual(await read(ports), await read(ports.toLowerCase()));
});

Deno.test("a service with a schedule is disabled for agents that know no schedules", async () => {
  const file = (keys: string, more = "") => `services: {job: {image: job, x-hypercore: {${keys}}, ${more}}}`;
  const { application: { services: [{ schedule, isDisabled }] } } = await readFiles({
    "compose.yaml": file('schedule: "0 3 * * *", time_zone: Europe/Berlin'),
  });
  assert.deepEqual([schedule?.cron, schedule?.timeZone, isDisabled], ["0 3 * * *", "Europe/Berlin", true]);
  assert.match(await errorOf(file("schedule: nightly")), /schedule.*five fields/);
  assert.match(await errorOf(file('schedule: "0 0 30 2 *"')), /never due/);
  assert.match(await errorOf(file('schedule: "@daily", time_zone: Mars')), /time_zone.*such as Europe/);
  assert.match(await errorOf(file("time_zone: UTC")), /it needs "schedule"/);
  assert.match(await errorOf(file('schedule: "@daily"', "scale: 2")), /cannot have replicas/);
  assert.match(await errorOf(file('schedule: "@daily"', "ports: [80]")), /gets no requests/);
});
