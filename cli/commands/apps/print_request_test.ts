import assert from "node:assert/strict";
import { runCli } from "../../testing/run_cli.ts";

/** Prints the project "shop" with this service and these further lines. No agent runs. */
async function print(service: string, { rest = "", flags = [] as string[] } = {}) {
  const root = Deno.makeTempDirSync({ prefix: "hc-print-" }), cwd = `${root}/shop`;
  try {
    Deno.mkdirSync(`${cwd}/data`, { recursive: true });
    const files = {
      "compose.yaml": `services: {web: {${service}}}\n${rest}`,
      ".env": "TAG=1\nUNUSED=hidden",
      "../outside.env": "A=1",
      "Dockerfile": "FROM web",
      "data/key": "open-sesame",
    };
    for (const [path, text] of Object.entries(files)) Deno.writeTextFileSync(`${cwd}/${path}`, text);
    return await runCli(["deploy", "--print-request", ...flags], { cwd });
  } finally {
    Deno.removeSync(root, { recursive: true });
  }
}

async function assertRefused(printing: ReturnType<typeof print>, reason: RegExp): Promise<void> {
  const { code, out, err } = await printing;
  assert.deepEqual([code, out], [2, ""], err);
  assert.match(err, reason);
}

Deno.test("a printed request has the services and flags, but not the project's files", async () => {
  const flags = ["--copies", "2", "--force-recreate", "--dry-run", "--pull"];
  const { code, out, err } = await print('image: "web:${TAG}", volumes: ["db:/db"]', {
    rest: "volumes: {db: {}}",
    flags,
  });
  assert.equal(code, 0, err);
  const { application, ...fields } = JSON.parse(out);
  assert.deepEqual(fields, { copies: 2, recreated: ["web"], dryRun: true, pullPolicy: "always" });
  assert.deepEqual(Object.keys(application), ["name", "services"]);
  assert.equal(application.services[0].template.imageRef, "web:1");
});

Deno.test("a project that needs more than one request is not printed", async () => {
  await assertRefused(print("build: ."), /service "web" needs a build/);
  for (const path of ["./data", "./data/key", "/srv/data"]) {
    await assertRefused(print(`image: web, volumes: ["${path}:/data"]`), /it mounts \S+\/data.*named volume/);
  }
  await assertRefused(print("image: web", { flags: ["--from-docker"] }), /--from-docker/);
});

Deno.test("secret files, and what reaches outside a project, are printed only with consent", async () => {
  const service = "image: web, secrets: [key]", rest = "secrets: {key: {file: data/key}}";
  await assertRefused(print(service, { rest }), /! prints the content of \/run\/secrets\/key \(web\)/);
  assert((await print(service, { rest, flags: ["--yes"] })).out.includes(btoa("open-sesame")));
  await assertRefused(print("image: web, env_file: ../outside.env"), /! reads outside the project/);
  await assertRefused(print("image: web", { rest: "name: bank" }), /! replaces the application bank/);
});
