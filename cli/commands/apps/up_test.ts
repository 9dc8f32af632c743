import assert from "node:assert/strict";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

const COMPOSE = `
services:
  web:
    image: nginx:1
    ports: ["8080:80"]
    volumes: ["./pages:/pages", "uploads:/uploads"]
volumes:
  uploads:
`;

Deno.test("deploy seeds volumes from directories, and then rolls the application out", async () => {
  const dir = await Deno.makeTempDir();
  await Deno.writeTextFile(`${dir}/compose.yaml`, COMPOSE);
  await Deno.mkdir(`${dir}/pages`);
  await Deno.writeTextFile(`${dir}/pages/index.html`, "from the folder");
  const calls: string[] = [];
  let volumes = [{ name: "shop_uploads", node: "n2", createdAtMs: 1n }];
  await using api = await serveFakeApi({
    apps: {
      async *deploy({ application, dryRun }) {
        const [web] = application!.services;
        calls.push(`${dryRun ? "check" : "deploy"} ${application!.name} ${web.template.imageRef}`);
        const changes = [{ service: "web", action: "create" as const }];
        yield await Promise.resolve({ event: { case: "plan" as const, value: { revision: 1n, changes } } });
        if (!dryRun) yield { event: { case: "outcome" as const, value: { revision: 1n } } };
      },
    },
    volumes: {
      list: () => ({ volumes }),
      async import(requests) {
        let text = "";
        for await (const { request } of requests) {
          if (request.case === "start") calls.push(`import ${request.value.name} ${request.value.node}`);
          if (request.case === "data") text += new TextDecoder().decode(request.value);
        }
        assert.match(text, /\.\/index\.html.*from the folder/s);
        volumes = [...volumes, { name: "shop.pages", node: "n2", createdAtMs: BigInt(Date.now()) }];
        return { node: "n2" };
      },
    },
  });
  const deploy = (...flags: string[]) =>
    runCli(["deploy", "-f", `${dir}/compose.yaml`, "-p", "shop", "--api", api.address, ...flags], {
      env: { HYPERCORE_PROFILE: "lan" },
    });

  const planned = await deploy("--dry-run", "--verbose");
  assert.deepEqual(
    [planned.code, planned.out],
    [0, "  ./pages  web  rw  15 B  copied into a volume on the first deploy; not mirrored\n+ web  create\n"],
  );
  assert.deepEqual(calls.splice(0), ["check shop nginx:1"]);

  const deployed = await deploy("--json");
  assert.equal(JSON.parse(deployed.out).revision, 1, deployed.err);
  assert.deepEqual(calls.splice(0), ["check shop nginx:1", "import shop.pages n2", "deploy shop nginx:1"]);
  assert.match(
    (await deploy()).err,
    /copied into its volume only on the first deploy/,
    "this agent has not kept the digest",
  );
  assert.deepEqual(calls, []);

  await Deno.writeTextFile(`${dir}/compose.yaml`, "services: {web: {image: nginx, prots: []}}");
  const refused = await deploy();
  assert.equal(refused.code, 2);
  assert.match(refused.err, /compose\.yaml:1:.*prots/);
  await Deno.remove(dir, { recursive: true });
});

Deno.test("deploy creates the volume of a directory on a node that can run its service", async () => {
  const dir = await Deno.makeTempDir();
  const placement = "deploy: {placement: {constraints: [node.labels.disk == ssd]}}";
  await Deno.writeTextFile(
    `${dir}/compose.yaml`,
    `services: {db: {image: db, ports: ["81:80"], volumes: ["./rows:/rows", "/srv/a:/a"], mem_reservation: 1g, ${placement}}}`,
  );
  await Deno.mkdir(`${dir}/rows`);
  const calls: string[] = [];
  await using api = await serveFakeApi({
    apps: {
      async *deploy() {
        yield { event: { case: "plan" as const, value: { volumeNodes: { "shop.rows": "n3" } } } };
        yield await Promise.resolve({ event: { case: "outcome" as const, value: {} } });
      },
    },
    volumes: {
      list: () => ({}),
      async import(requests) {
        for await (const { request } of requests) {
          if (request.case === "start") calls.push(`import ${request.value.name} ${request.value.node}`);
        }
        return { node: "n3" };
      },
    },
  });
  const { code, err } = await runCli([
    "deploy",
    "--yes",
    "-f",
    `${dir}/compose.yaml`,
    "-p",
    "shop",
    "--api",
    api.address,
  ]);
  assert.equal(code, 0, err);
  assert.deepEqual(calls, ["import shop.rows n3"]);
  await Deno.remove(dir, { recursive: true });
});
