import assert from "node:assert/strict";
import type { MessageInitShape } from "@bufbuild/protobuf";
import type { PlanSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { serveFakeApi } from "../../../testing/fake_api.ts";
import { runCli } from "../../../testing/run_cli.ts";

Deno.test("deploy prints a note until it has succeeded, and always in a dry run; a problem each time", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  let problem = "it has crashed";
  const warnings: string[] = [];
  await using api = await serveFakeApi({
    apps: {
      async *deploy() {
        yield await Promise.resolve({ event: { case: "outcome" as const, value: { problem, warnings } } });
      },
    },
  });
  const world = { env: { HOME: "/home/user" } }, file = `${dir}/compose.yaml`;
  /** Returns the keys that the notes name. Each service causes one. */
  const notes = async (names: string[], ...flags: string[]) => {
    await Deno.writeTextFile(
      file,
      `services:\n${names.map((name) => `  ${name}: {image: dns, ports: [53/udp]}\n`).join("")}`,
    );
    const { err } = await runCli(["deploy", "-f", file, "-p", "shop", "--api", api.address, ...flags], world);
    return err.match(/(?<=^note: .*services\.)\w+/gm)?.join() ?? "";
  };
  assert.equal(await notes(["a"]), "a");
  problem = "";
  assert.deepEqual([await notes(["a"]), await notes(["a"]), await notes(["a"], "--dry-run")], ["a", "", "a"]);
  assert.equal(await notes(["b", "a"]), "b");
  assert.equal(await notes(["b", "a"], "--verbose"), "b,a");

  warnings.push("the volume data has only one copy");
  for (const time of ["first", "second"]) {
    const { code, err } = await runCli(["deploy", "-f", file, "-p", "shop", "--api", api.address], world);
    assert.match(err, /^warning: the volume data has only one copy/m, time);
    assert.equal(code, 0);
  }
});

Deno.test("the first deploy of an ordinary file prints one line about its notes", async () => {
  await using project = await projectWith({ details: ["shop keeps 2 copies of its volumes"] });
  const services = {
    web: {
      image: "web",
      ports: ["80"],
      environment: ["DEBUG"],
      logging: { options: { compress: "true" } },
    },
    db: { image: "db", restart: "always", volumes: ["/var/lib/db"] },
  };
  const [line, ...others] = await project.deploy(services);
  assert.deepEqual(others, []);
  const count = Number(/^--verbose also shows (\d+) notes that need no action$/.exec(line)![1]);
  assert.deepEqual(await project.deploy(services), []);
  const all = await project.deploy(services, "--verbose");
  assert.deepEqual([all.length, all.every((each) => each.startsWith("note: "))], [count, true]);
});

Deno.test("five notes are printed at a time, also with those of the agent; --json has all", async () => {
  await using project = await projectWith({ notes: ["web is updated one replica at a time"] });
  const web = {
    ...{
      image: "web",
      cpuset: "0",
      command: "a | b",
      cap_add: ["SYS_NICE"],
      deploy: { mode: "replicated-job" },
      logging: { driver: "syslog" },
    },
    environment: Array.from({ length: 10 }, (_, index) => `V${index}=\${V${index}}`),
  };
  const first = await project.deploy({ web });
  assert.equal(first.length, 6);
  assert.match(first[0], /^note: the variables V0, .*, V7 and 2 more \(see --verbose\) are not set/);
  assert.match(first[5], /^--verbose also shows 2 notes that need attention, and \d+ notes that need no/);
  const second = await project.deploy({ web });
  assert.match(second.join("\n"), /^note: .*cap_add.*\nnote: web is updated one replica at a time$/);
  assert.deepEqual(await project.deploy({ web }), []);
  const { notes } = JSON.parse((await project.run({ web }, "--json")).out);
  const verbose = await project.deploy({ web }, "--verbose");
  assert.deepEqual(notes.map((text: string) => `note: ${text}`), verbose.slice(0, -1)); // the forecast follows the result
});

Deno.test("warnings about data and exposure are merged, and never left for --verbose", async () => {
  await using project = await projectWith({ warnings: ["what db wrote on n1 is not copied"] });
  const names = Array.from({ length: 12 }, (_, index) => `s${index}`);
  const services = Object.fromEntries(names.map((name) => [name, {
    image: name,
    labels: { [`traefik.http.routers.${name}.rule`]: `Host(\`${name}.test\`)` },
    ports: ["80"],
    "x-hypercore": { domains: [`${name}.test`] },
  }]));
  const [routes, agent] = await project.deploy(services);
  assert(routes.endsWith(names.join(", ")), routes);
  assert.equal(agent, "warning: what db wrote on n1 is not copied");
  assert.deepEqual(await project.deploy(services), [agent]);
  assert.equal(JSON.parse((await project.run(services, "--json")).out).warnings.length, names.length + 1);
});

Deno.test("a repeated deploy only counts the lasting warnings that the user has deployed with", async () => {
  const [lasting, failure] = ["volume pg is NOT mirrored", "db:1 is not updated"];
  await using project = await projectWith({ warnings: [lasting, failure], lastingWarnings: [lasting] });
  const services = { db: { image: "db:1" } }, both = [`warning: ${lasting}`, `warning: ${failure}`];
  const warnings = async (...flags: string[]) =>
    (await project.deploy(services, ...flags)).filter((line) => line.includes("warning"));
  assert.deepEqual(await warnings(), both);
  assert.deepEqual(await warnings(), [both[1], "--verbose also shows 1 warning that you have seen before"]);
  assert.deepEqual(await warnings("--verbose"), both);
  assert.deepEqual(JSON.parse((await project.run(services, "--json")).out).warnings, [lasting, failure]);
});

Deno.test("a dropped protection, and the agent's warnings, are printed beyond the five notes", async () => {
  const sent = [
    "db uses /srv/db of n2; what it wrote on n1 is not copied",
    "mail stays on n1 (unreachable), where its data in /srv/mail is",
  ];
  await using project = await projectWith({ warnings: sent });
  const lines = await project.deploy({
    a: {
      image: "a",
      cpuset: "0",
      command: "a | b",
      cap_add: ["SYS_NICE"],
      deploy: { mode: "replicated-job" },
      logging: { driver: "syslog" },
    },
    web: {
      image: "web",
      user: ":",
      ports: ["80"],
      labels: {
        "traefik.http.routers.a.rule": "Host(`a.test`)",
        "traefik.http.routers.a.middlewares": "sso@file",
      },
      "x-hypercore": { routes: [{ domain: "a.test" }] },
    },
  });
  const warnings = lines.filter((line) => line.startsWith("warning: ")).join("\n");
  for (
    const part of [...sent, "runs as root", "do not protect"]
  ) {
    assert(warnings.includes(part), `${part}: ${lines.join("\n")}`);
  }
});

/** Creates a project, and an agent that deploys it with this plan. `deploy` returns the lines of standard error. */
async function projectWith(plan: MessageInitShape<typeof PlanSchema>, topLevel: object = {}) {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const api = stack.use(
    await serveFakeApi({
      apps: {
        async *deploy() {
          yield await Promise.resolve({ event: { case: "plan" as const, value: plan } });
          yield { event: { case: "outcome" as const, value: {} } };
        },
      },
      volumes: { list: () => ({}) },
      loss: {
        check: () => ({ findings: [{ status: "ok", text: "would keep serving if any one node died" }] }),
      },
    }),
  );
  const world = { env: { HOME: "/home/user" } }, file = `${dir}/compose.yaml`;
  const run = async (services: object, ...flags: string[]) => {
    await Deno.writeTextFile(file, JSON.stringify({ services, ...topLevel }));
    const outcome = await runCli(["deploy", "-f", file, "-p", "shop", "--api", api.address, ...flags], world);
    assert.equal(outcome.code, 0, outcome.err);
    return outcome;
  };
  const deploy = async (...args: Parameters<typeof run>): Promise<string[]> =>
    (await run(...args)).err.match(/.+/g) ?? [];
  return Object.assign(stack.move(), { run, deploy });
}
