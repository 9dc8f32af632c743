import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { TOKEN_FILE } from "../../cli/client/mod.ts";
import { type CliWorld, runCli } from "../../cli/testing/run_cli.ts";
import { Allowlist } from "../../runtime/access/allowlist.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { parseMountTable } from "../../runtime/volumes/mount_table.ts";
import { SourceDisks } from "../../runtime/volumes/source_disks.ts";
import { until } from "../support/until.ts";
import { startNodes } from "./nodes.ts";

Deno.test("root's project on a node gets its real paths", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  // The other node sees the same files, and would mount them.
  const { nodes } = stack.use(
    await startNodes(
      ["n1", "n2"],
      (name) => name === "n2" ? { config: { allowedMounts: [dir] } } : { config: { failbackMs: 1 } },
    ),
  );
  const [home] = nodes;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const env = {
    HOME: "/home/ann",
    HYPERCORE_API: `127.0.0.1:${home.running.apiAddress.port}`,
    HYPERCORE_DATA_DIR: home.dataDir,
  };
  const root: CliWorld = { env, files: { [`${home.dataDir}/${TOKEN_FILE}`]: "root" } };
  /** Runs a command in the latest project, and returns its output, in which `~` is the test's folder. */
  const cli = async (line: string, { code = 0, more = {} } = {}) => {
    const world = { ...root, env: { ...env, ...more } };
    const result = await runCli(line.split(" "), world);
    // Only what ~ means is remembered, so that each step asks for its own consent.
    const homes = Object.entries(world.files!).filter(([path]) => path.includes("/hypercore/home/"));
    Object.assign(root.files!, Object.fromEntries(homes));
    assert.equal(result.code, code, result.out + result.err);
    return (result.out + result.err).replaceAll(dir, "~");
  };
  /** Writes a project, which has the file app.conf, and enters it. */
  const project = (name: string, given: Record<string, object>) => {
    const services = Object.fromEntries(
      Object.entries(given).map((
        [key, keys],
      ) => [key, { image: `${key}:1`, healthcheck: { test: ["CMD", "true"] }, ...keys }]),
    );
    root.cwd = `${dir}/${name}`;
    Deno.mkdirSync(root.cwd, { recursive: true });
    Deno.writeTextFileSync(`${root.cwd}/app.conf`, "12345");
    Deno.writeTextFileSync(`${root.cwd}/compose.yaml`, JSON.stringify({ services, volumes: { rows: {} } }));
  };
  const instances = (prefix: string) =>
    home.running.cluster.core.list().filter(({ workload }) => {
      const { replica, job } = workload.sourceRequest!;
      return (replica ? `${replica.application}-${replica.service}` : `${job!.application}-job`).startsWith(
        prefix,
      );
    });
  /** Returns the node and the sources of the mounts of each workload whose `APPLICATION-SERVICE` begins so. */
  const placed = (prefix: string) =>
    instances(prefix).map(({ nodeName, workload }) =>
      [nodeName, ...workload.sourceRequest!.mounts.map(({ source }) => source.replace(dir, "~"))].join(" ")
    ).sort();
  const allowed = () => new Allowlist(home).list().stored.map((entry) => entry.replace(dir, "~"));
  const db = { volumes: ["./db:/data"], restart: "no" };

  await step("a dry run or a refusal creates and allows nothing", async () => {
    project("shop", { db });
    assert.match(await cli("up --dry-run"), /^ {2}\.\/db +db +rw +new +stays on this machine$/m);
    project("shop", { db, huge: { mem_reservation: "900g", mem_limit: "900g" } });
    await cli("up", { code: 1 });
    project("shop", { db: { ...db, deploy: { placement: { constraints: ["node.hostname == n2"] } } } });
    assert.match(
      await cli("up", { code: 1 }),
      /~\/shop\/db, which only n1 has, but the service must be able to run on other nodes/,
    );
    assert.deepEqual([existsSync(`${dir}/shop/db`), allowed()], [false, []]);
  });

  await step("a first deploy without root or in a pipeline needs a choice, which is remembered", async () => {
    project("blog", { db });
    const pipeline = { more: { CI: "true" } };
    assert.match(await cli("up --token other", { code: 2 }), /only root can mount; use sudo.*--no-in-place/);
    assert.match(await cli("up", { ...pipeline, code: 2 }), /CI is set.*--in-place.*--no-in-place/);
    await cli("up --no-in-place", pipeline);
    await cli("up", pipeline);
    assert.match(placed("blog").join(), /^n\d blog\.db$/);
    assert(!existsSync(`${dir}/blog/db`));
    project("wiki", { db });
    await cli("up --in-place", pipeline);
    await cli("down");
    await cli("up", pipeline);
    assert.deepEqual(placed("wiki"), ["n1 ~/wiki/db"]);
  });

  await step("services run at home without a question, unless they ask for several nodes", async () => {
    const conf = "./app.conf:/app.conf:ro";
    project("shop", {
      db,
      web: { volumes: [conf] },
      pool: { volumes: [conf], deploy: { replicas: 2 } },
      probe: { volumes: ["./state:/state"], deploy: { mode: "global" } },
    });
    const plan = await cli("up");
    assert.match(
      plan,
      /^ {2}\.\/app\.conf +web,pool +ro +5 ?B +stays on this machine; other nodes get a copy$/m,
    );
    assert.doesNotMatch(plan, /^!/m);
    assert.deepEqual(["db", "web", "pool"].flatMap((name) => placed(`shop-${name}`)), [
      "n1 ~/shop/db",
      "n1 ~/shop/app.conf",
      "n1",
      "n2",
    ]);
    assert.equal(new Set(placed("shop-probe").map((each) => each.split(" ")[1])).size, 2);
    assert(!existsSync(`${dir}/shop/state`));
    const ids = () => instances("shop").map(({ workload }) => workload.id).sort();
    const before = ids();
    assert.doesNotMatch(await cli("up"), /app\.conf/);
    assert.deepEqual(ids(), before);
  });

  await step(
    "only a small read-only path lets its service leave, with a copy, until the home is well",
    async () => {
      const given: string[] = [];
      for (const { name, engine } of nodes) {
        const create = engine.create.bind(engine);
        engine.create = (container, options) => {
          given.push(`${name}: ${container.mounts?.length} mounts, ${container.files?.length} files`);
          return create(container, options);
        };
      }
      await cli("node drain n1 --min-uptime 0s", { code: 1 });
      assert.doesNotMatch(await cli("restart web"), /has kept its copy/);
      await cli("node uncordon n1");
      await until(
        "it is back",
        () => given.at(-1)!.startsWith("n1") && placed("shop-web").join() === "n1 ~/shop/app.conf",
      );
      assert.deepEqual([...new Set(given)], ["n2: 0 mounts, 1 files", "n1: 1 mounts, 0 files"]);
      assert.match(await cli("move db --to n2", { code: 1 }), /~\/shop\/db/);
    },
  );

  await step("the same Compose file cannot write the same path under another name", async () => {
    for (const command of ["up", "run -d db"]) {
      const code = command === "up" ? 1 : 125;
      assert.match(
        await cli(`-p second ${command}`, { code }),
        /"shop" comes from the same Compose file, and writes to ~\/shop\/db/,
      );
    }
    assert.deepEqual(placed("second"), []);
  });

  await step("a service waits for a missing path, which only up creates", async () => {
    const state = () => instances("shop-db")[0].workload.status;
    await cli("stop db");
    Deno.renameSync(`${dir}/shop/db`, `${dir}/shop/db.old`);
    assert.match(await cli("start db", { code: 1 }), /"~\/shop\/db": it does not exist/);
    assert(!existsSync(`${dir}/shop/db`));
    await cli("up");
    await until("it runs", () => state() === "running");
  });

  await step("a stopped service does not start beneath an unmounted disk", async () => {
    await cli("stop db");
    Deno.writeTextFileSync(`${dir}/shop/db/old-rows`, "from before the disk");
    const table = parseMountTable(`2 1 8:17 / ${dir}/shop/db rw - ext4 /dev/sdb1 rw`);
    await new SourceDisks(home.dataDir).record([`${dir}/shop/db`], table);
    assert.match(await cli("up --yes", { code: 2 }), /^! ~\/shop\/db was on a file system at ~\/shop\/db;/m);
    assert.match(await cli("start db", { code: 1 }), /its file system is not mounted at ~\/shop\/db/);
    const { code, err } = await runCli(["up"], {
      ...root,
      terminal: true,
      stdin: new Blob(["y\n"]).stream(),
    });
    assert.equal(code, 0, err);
    await until("it runs", () => instances("shop-db")[0].workload.status === "running");
    await cli("up");
  });

  await step("a waiting service starts once root says that its files have left the disk", async () => {
    await cli("stop db");
    const table = parseMountTable(`2 1 8:17 / ${dir}/shop/db rw - ext4 /dev/sdb1 rw`);
    await new SourceDisks(home.dataDir).observe([`${dir}/shop/db`], table);
    assert.match(await cli("start db", { code: 1 }), /on n1: hypercore node forget-disk ~\/shop\/db/);
    assert.match(await cli("node forget-disk db"), /no longer wait for a file system at ~\/shop\/db\./);
    await cli("start db");
    assert.match(await cli("node forget-disk db", { code: 1 }), /waits for no unmounted file system/);
  });

  await step("run mounts a relative path beside the service's volume", async () => {
    project("mail", { store: { volumes: ["rows:/rows"] } });
    await cli("up");
    await cli("run -d -v ./backup:/backup store");
    assert.deepEqual(placed("mail-job"), ["n1 mail_rows ~/mail/backup"]);
    assert.match(
      await cli("run --token other -v ./backup:/backup store", { code: 125 }),
      /only "run" by root/,
    );
  });

  await step("neither --scale nor an inactive profile turns a real path into a copy", async () => {
    const reader = { volumes: ["./app.conf:/app.conf:ro"] };
    project("tls", { web: reader });
    await cli("up --scale web=2");
    assert.deepEqual(placed("tls-web"), ["n1 ~/tls/app.conf", "n1 ~/tls/app.conf"]);
    project("tls", {
      web: { ...reader, deploy: { replicas: 2 } },
      renew: { volumes: ["./app.conf:/app.conf"], profiles: ["renew"] },
    });
    await cli("--profile renew up");
    assert.match(await cli("up --dry-run"), /app\.conf .* stays on this machine\n[^]*^= web /m);
  });

  await step("a file outside the project is a home too, which a move overrules", async () => {
    project("news", { web: { volumes: ["../mail/app.conf:/app.conf:ro"] } });
    await cli("up --yes");
    assert.match(
      await cli("move web --to n2"),
      /stays away from its home node n1 until it is moved back or replaced/,
    );
    await cli("up --yes --force-recreate");
    await until("it is back", () => placed("news").join() === "n1 ~/mail/app.conf");
  });

  await step("after restart has followed a link, a rollback and other nodes get its target too", async () => {
    const renew = (name: string) => {
      Deno.writeTextFileSync(`${dir}/${name}.pem`, name);
      Deno.symlinkSync(`${name}.pem`, `${dir}/new.pem`);
      Deno.renameSync(`${dir}/new.pem`, `${dir}/live.pem`);
    };
    const web = { volumes: ["../live.pem:/live.pem:ro"] };
    renew("first");
    for (const version of ["1", "2"]) {
      project("certs", {
        web: { ...web, environment: { version } },
        pool: { ...web, deploy: { replicas: 2 } },
      });
      await cli("up --yes");
    }
    renew("second");
    assert.match(await cli("restart --yes"), /^warning: pool keeps its old copy of ~\/live.pem;/m);
    assert.match(await cli("up --dry-run"), /^= web +keep$/m);
    await cli("rollback certs");
    await until("it is rolled back", () => placed("certs-web").join() === "n1 ~/second.pem");

    // Release 0.4.0 has stored no paths on the node, and root's consent in the same form.
    Deno.removeSync(`${home.dataDir}/declared-paths/certs.json`);
    const state = `${dir}/state/hypercore/consent`;
    const allowed = [JSON.stringify([`folder ${dir}/live.pem:ro`, `${dir}/second.pem`])];
    Deno.mkdirSync(state, { recursive: true });
    Deno.writeTextFileSync(`${state}/certs.0.json`, "");
    root.files![`${state}/certs.0.json`] = JSON.stringify({ folder: root.cwd, allowed });
    renew("third");
    await cli("restart web --yes", { more: { XDG_STATE_HOME: `${dir}/state` } });
    assert.deepEqual(placed("certs-web"), ["n1 ~/third.pem"]);

    const { engine } = nodes[1];
    const create = engine.create.bind(engine);
    let copy = "";
    engine.create = (container, options) => {
      copy = JSON.stringify(container.files!.map(({ data }) => new TextDecoder().decode(data)));
      return create(container, options);
    };
    await cli("move web --to n2 --min-uptime 0s");
    assert.equal(copy, '["third"]');
    engine.create = create;

    // The path means nothing on another node, even if root has once allowed it there.
    const { dataDir, running } = nodes[1];
    root.files![`${dataDir}/${TOKEN_FILE}`] = "root";
    root.files![`${state}/certs.0.json`] = root.files![`${state}/certs.0.json`].replace("second", "third");
    renew("fourth");
    const more = {
      HYPERCORE_API: `127.0.0.1:${running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: dataDir,
      XDG_STATE_HOME: `${dir}/state`,
    };
    assert.doesNotMatch(await cli("restart web --yes", { more }), /fourth/);
    await cli("down");
  });

  await step("host-gateway keeps a service at home, until a constraint chooses its nodes", async () => {
    const web = { extra_hosts: ["host:host-gateway"], restart: "always" };
    project("tied", { web });
    await cli("up --yes");
    const reason = /stays on n1, because it uses host-gateway[^]*deploy.placement.constraints/;
    assert.match(await cli("move web --to n2", { code: 1 }), reason);
    assert.match((await runCli(["check", "tied"], root)).out.replaceAll(/\s+/g, " "), reason);
    project("tied", { web: { ...web, deploy: { placement: { constraints: ["node.hostname != n1"] } } } });
    await cli("up --yes");
    await until("it has left", () => placed("tied").join() === "n2");
  });

  const sudo = { more: { HOME: `${dir}/root`, SUDO_USER: "ann" } };
  const forgetHomes = () => {
    root.files = Object.fromEntries(
      Object.entries(root.files!).filter(([path]) => !path.includes("/hypercore/home/")),
    );
  };
  const accounts = ["root", "ann", "bob"].map((name, id) => `${name}:x:${id}:${id}::${dir}/${name}:/bin/sh`);

  await step("under sudo, ~ is the home directory of the user, and stays that for others", async () => {
    root.files!["/etc/passwd"] = accounts.join("\n");
    Deno.mkdirSync(`${dir}/ann`);
    Deno.writeTextFileSync(`${dir}/ann/notes.env`, "MODE=ann");
    project("notes", { db: { volumes: ["~/data:/data", "${HOME}/logs:/logs"], env_file: "~/notes.env" } });
    assert.match(await cli("up", { ...sudo, code: 2 }), /~\/ann\/notes\.env/);
    assert.doesNotMatch(await cli("up --yes", sudo), /still mean/);
    assert.deepEqual(placed("notes"), ["n1 ~/ann/data ~/ann/logs"]);
    for (const more of [{ HOME: `${dir}/root` }, { ...sudo.more, SUDO_USER: "bob" }]) {
      await cli("down", { more });
      forgetHomes();
      assert.match(await cli("config", { more }), /source: ~\/ann\/data/);
      await cli("up --yes", { more });
      assert.deepEqual(placed("notes"), ["n1 ~/ann/data ~/ann/logs"]);
    }
  });

  await step("under sudo, ~ stays root's for an application that 0.4.0 has given that", async () => {
    const asRoot = { more: { HOME: `${dir}/root` } };
    project("older", { db: { volumes: ["~/older:/data"] } });
    await cli("up --yes", asRoot);
    forgetHomes();
    assert.match(await cli("up --yes", sudo), /still mean ~\/root for "older", and not ~\/ann/);
    assert.deepEqual(placed("older"), ["n1 ~/root/older"]);
    project("older", { db: { volumes: ["~/older:/data", "./logs:/logs"] } });
    await cli("up --yes", asRoot);
    // Only ann has this file, which must not give the service her empty ~/older.
    project("older", { db: { volumes: ["~/older:/data", "./logs:/logs"], env_file: "~/notes.env" } });
    assert.match(await cli("up --yes", { ...sudo, code: 2 }), /notes\.env.*; ~ still means ~\/root/);
    forgetHomes();
    assert.match(await cli("up --yes", { ...sudo, code: 2 }), /notes\.env.*; ~ still means ~\/root/);
    project("plain", { web: { environment: { DIRECTORY: "${HOME}" } } });
    await cli("up --yes", asRoot);
    forgetHomes();
    assert.match(await cli("config", sudo), /DIRECTORY: ~\/root/);
  });

  await step("an application without bind mounts keeps its ${HOME} too", async () => {
    project("bare", { web: { environment: { DIRECTORY: "${HOME}" } } });
    await cli("up --yes", sudo);
    assert.match(await cli("config", { more: { HOME: `${dir}/root` } }), /DIRECTORY: ~\/ann/);
  });

  await step("down sets aside only an anonymous volume that is listed inside a bind mount", async () => {
    const volumes = ["./src:/app", "/app/modules", "/cache", "rows:/rows", "/rows/inner"];
    project("site", { web: { volumes }, db });
    const modules = "site.web..app.modules";
    const listed = async () => {
      const all: { name: string; id: string }[] = JSON.parse(await cli("volume list --json"));
      return new Map(all.filter(({ name }) => name.startsWith("site")).map(({ name, id }) => [name, id]));
    };
    await cli("up");
    const before = await listed();
    Deno.mkdirSync(`${home.dataDir}/volumes/${modules}/data/old`, { recursive: true });
    for (const line of ["stop", "rm -f db"]) await cli(line);
    assert.deepEqual(await listed(), before);
    const report = await cli("down");
    assert(!report.includes(`kept volume ${modules} `));
    const [, keptAs] = /"hypercore volume remove (.+)"/.exec(report)!;
    await cli("up");
    const renewed = [...await listed()].filter(([name, id]) => before.get(name) !== id).map(([name]) => name);
    assert.deepEqual(renewed.sort(), [modules, keptAs]);
    assert(existsSync(`${home.dataDir}/volumes/${keptAs}/data/old`));
    assert(!existsSync(`${home.dataDir}/volumes/${modules}/data/old`));
    assert.doesNotMatch((await runCli(["check"], root)).out, /^warning .*previous/m);
    assert.match(await cli("rm -sf web"), /volume remove site\S+previous/);
    await cli("up web");
    assert.doesNotMatch(await cli("down --volumes"), /filled from the image/);
    assert((await listed()).has(keptAs));
    assert.match(await cli("remove --purge site --yes"), /set-aside volume +site\S+previous/);
    assert.equal((await listed()).size, 0);
  });

  await step("Firecracker, which mounts no path, gets a copy of a small one", async () => {
    const settings = { runtime: "vm", "x-hypercore": { provider: "firecracker" } };
    project("vm", { web: { ...settings, volumes: ["./app.conf:/app.conf:ro"] } });
    assert.match((await runCli(["up", "--dry-run"], root)).out, /app\.conf .* uploaded with each deploy/);
  });

  await step("a clone gets neither the application nor its files", async () => {
    project("clones/shop", { db });
    assert.match(await cli("up --yes", { code: 1 }), /its project directory is ~\/shop on n1/);
    assert.deepEqual([placed("shop-db"), existsSync(`${root.cwd}/db`)], [["n1 ~/shop/db"], false]);
  });
});
