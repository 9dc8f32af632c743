import assert from "node:assert/strict";
import { dirname } from "node:path";
import { runCli } from "../../testing/run_cli.ts";

const FILES = {
  ".env": "TAG=2",
  "db/db.env": "PASSWORD='pa$word'\nMODE=0440",
  "db/key": "secret",
  "db/compose.yaml": `
    services:
      my_db: {image: "db:\${TAG}", env_file: db.env, secrets: [key], volumes: ["data:/data", "./key:/key:ro"]}
    secrets: {key: {file: key}}
    volumes: {data: , unused: }`,
  "compose.yaml": `
    include: [db/compose.yaml]
    services:
      web: {build: ., depends_on: [my_db]}
      tool: {image: tool, profiles: [tools]}`,
};

Deno.test("config prints a project without an agent", async (t) => {
  await using stack = new AsyncDisposableStack();
  const root = await Deno.realPath(await Deno.makeTempDir());
  stack.defer(() => Deno.remove(root, { recursive: true }));
  const directory = `${root}/shop`;
  for (const [path, text] of Object.entries(FILES)) {
    await Deno.mkdir(dirname(`${directory}/${path}`), { recursive: true });
    await Deno.writeTextFile(`${directory}/${path}`, text);
  }
  const ok = async (line: string, cwd = directory) => {
    const { code, out, err } = await runCli(line.split(" "), { cwd });
    assert.equal(code, 0, err);
    return out;
  };

  await t.step("as one file, which reads the same elsewhere", async () => {
    const json = await ok("config --format json");
    const { services: { web, my_db }, volumes, secrets } = JSON.parse(json);
    assert.deepEqual(web, {
      build: { context: directory },
      depends_on: { my_db: { condition: "service_started", required: true } },
    });
    assert.deepEqual(my_db.environment, { PASSWORD: "pa$$word", MODE: "0440" });
    assert.deepEqual(
      [my_db.volumes[1].source, secrets.key.file],
      [`${directory}/db/key`, `${directory}/db/key`],
    );
    assert.deepEqual(volumes, { data: { name: "shop_data" } });
    await ok("config -o ../whole.yaml");
    assert.deepEqual(JSON.parse(await ok("-f whole.yaml config --format json", root)), JSON.parse(json));
  });
  await t.step("as lists of names", async () => {
    assert.equal(await ok("config --services"), "web\nmy_db\n");
    assert.equal(await ok("config --images tool my_db"), "tool\ndb:2\n");
    assert.equal(await ok("config --volumes web"), "data\n");
    assert.equal(await ok("config --profiles"), "tools\n");
  });
  await t.step("with the name, variables and paths of --project-directory", async () => {
    await Deno.writeTextFile(`${root}/other.yaml`, 'services: {a: {image: "a:$TAG", build: db}}');
    const { name, services } = JSON.parse(
      await ok("--project-directory shop -f other.yaml config --format json", root),
    );
    assert.deepEqual([name, services.a], ["shop", { image: "a:2", build: { context: `${directory}/db` } }]);
    assert.match(
      (await runCli(["--project-directory", "none", "down"], { cwd: directory })).err,
      /there is no directory/,
    );
  });
  await t.step("or only its mistakes", async () => {
    assert.equal(await ok("config -q"), "");
    await Deno.remove(`${directory}/db/db.env`);
    assert.equal((await runCli(["config", "-q"], { cwd: directory })).code, 2);
  });
});
