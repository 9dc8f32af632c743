import assert from "node:assert/strict";
import { serveFakeApi } from "../../../testing/fake_api.ts";
import { runCli } from "../../../testing/run_cli.ts";
import { DockerEngine } from "../../apps/docker_engine/engine.ts";

const COMPOSE = 'services: {db: {image: db, volumes: ["data:/data"]}}\nvolumes: {data: }';

/** A project `my_shop`, an agent that accepts everything, and a `docker` whose engine fails with `problem`. */
async function setUp(problem: string, compose = COMPOSE, present: string[] = [], deployed: object[] = []) {
  const stack = new AsyncDisposableStack(), dir = await Deno.makeTempDir();
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  await Deno.mkdir(`${dir}/my_shop`);
  await Deno.writeTextFile(`${dir}/my_shop/compose.yaml`, compose);
  const script =
    `#!/bin/sh\n[ "$1" = context ] && echo unix:///run/docker.sock && exit\necho '${problem}' >&2; exit 1\n`;
  await Deno.writeTextFile(`${dir}/docker`, script, { mode: 0o755 });
  const { address } = stack.use(
    await serveFakeApi({
      volumes: { list: () => ({ volumes: present.map((name) => ({ name, node: "n1" })) }) },
      apps: {
        list: () => ({ applications: deployed }),
        async *deploy() {
          yield await Promise.resolve({ event: { case: "outcome" as const, value: {} } });
        },
      },
    }),
  );
  const files = { "/etc/docker/daemon.json": JSON.stringify({ "data-root": dir }) };
  const up = (...flags: string[]) =>
    runCli(["up", "--api", address, ...flags], { cwd: `${dir}/my_shop`, env: { PATH: dir }, files });
  return Object.assign(stack, { dir, up });
}

Deno.test("a first deployment finds the volumes of a stopped Docker on its disk", async () => {
  await using shop = await setUp("Cannot connect to the Docker daemon");
  await Deno.mkdir(`${shop.dir}/volumes/other_data`, { recursive: true });
  const unrelated = await shop.up();
  assert.equal(unrelated.code, 0, unrelated.err);
  assert.doesNotMatch(unrelated.err, /Docker (may|does|has)/);

  await Deno.mkdir(`${shop.dir}/volumes/my_shop_data`);
  const refused = await shop.up("--yes");
  assert.equal(refused.code, 2);
  assert.match(
    refused.err,
    /in the volume my_shop_data; once Docker runs, .*--from-docker.*--no-from-docker/,
  );
  assert.match((await shop.up("--dry-run")).err, /^warning: Docker does not respond, but has data/m);
  assert.equal((await shop.up("--no-from-docker")).code, 0);
});

Deno.test("a deployment that has only some of Docker's volumes does not start", async () => {
  const compose = 'services: {db: {image: db, volumes: ["a:/a", "b:/b"]}}\nvolumes: {a: {}, b: {}}';
  await using shop = await setUp("Cannot connect to the Docker daemon", compose, ["my-shop_a"]);
  for (const name of ["a", "b"]) await Deno.mkdir(`${shop.dir}/volumes/my_shop_${name}`, { recursive: true });
  const { code, err } = await shop.up("--yes");
  assert.match(err, /the cluster does not have my-shop_b; after "hypercore volume remove" for my-shop_a,/);
  assert.equal(code, 2);
});

Deno.test("a service that is added later does not start without its volume in Docker", async () => {
  const compose =
    'services: {db: {image: db, volumes: ["a:/a"]}, mail: {image: mail, volumes: ["b:/b"], profiles: [mail]}}\nvolumes: {a: {}, b: {}}';
  const present = ["my-shop_a"];
  const deployed = { name: "my-shop", status: "running", services: [{ name: "db" }] };
  await using shop = await setUp("Cannot connect to the Docker daemon", compose, present, [deployed]);
  for (const name of ["a", "b"]) await Deno.mkdir(`${shop.dir}/volumes/my_shop_${name}`, { recursive: true });
  assert.equal((await shop.up("--yes")).code, 0);
  const { code, err } = await shop.up("--yes", "--profile", "mail");
  assert.match(
    err,
    /data for my-shop_b, .*my_shop_b\/_data'? -c \. \| hypercore volume import my-shop_b".*--no-from-docker/,
  );
  assert.equal(code, 2);
  present.push("my-shop_b");
  assert.equal((await shop.up("--yes", "--profile", "mail")).code, 0);
});

Deno.test("an error of Docker does not count as a Docker without data", async () => {
  await using shop = await setUp("Error response from daemon: client version 1.41 is too old");
  const { code, err } = await shop.up("--yes");
  assert.match(err, /cannot tell whether it has data .*too old.*--no-from-docker/);
  assert.equal(code, 2);
  assert.equal((await shop.up("--no-from-docker")).code, 0);
});

Deno.test("a missing socket does not count as a missing container", async () => {
  await using shop = await setUp("failed to connect to the docker API: no such file or directory");
  const engine = DockerEngine.find({ environment: () => ({ PATH: shop.dir }), cwd: () => shop.dir })!;
  await assert.rejects(engine.inspect("container", ["db"]), /failed to connect/);
});

Deno.test("a user who may not ask Docker gets a warning, and no move", async () => {
  await using shop = await setUp("permission denied while trying to connect");
  // Root can read every directory, but not a file as one.
  await Deno.writeTextFile(`${shop.dir}/volumes`, "");
  assert.match((await shop.up()).err, /^warning: Docker may have data of this project.*permission denied/m);
  assert.match(
    (await shop.up("--from-docker")).err,
    /permission denied while trying to connect; run this command as root\n$/,
  );
  assert.match((await shop.up("--from-docker", "db")).err, /migrates a whole project/);
});

Deno.test("a directory of this machine is not migrated to an agent elsewhere", async () => {
  await using shop = await setUp("", 'services: {db: {image: db, volumes: ["/srv/uploads:/data"]}}');
  const { err } = await shop.up("--from-docker", "--api", "192.0.2.1:8000");
  assert.match(
    err,
    /it mounts \/srv\/uploads of this machine, and the agent at 192\.0\.2\.1:8000 may run on another machine/,
  );
});
