import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { existsSync } from "node:fs";
import { sentImage } from "../../agent/spec/mounted_images.ts";
import { TOKEN_FILE } from "../../cli/client/mod.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { NodeFolderService } from "../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { clientOf, startNodes } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";

Deno.test("the Compose file at home is the truth", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const { nodes: [node] } = stack.use(await startNodes(["n1"], () => ({ parts: { token: ROOT } })));
  node.engine.onExec = withoutShell();
  const api = `127.0.0.1:${node.running.apiAddress.port}`;
  const files = { [`${node.dataDir}/${TOKEN_FILE}`]: ROOT };
  /** Runs a command, by default as root, and returns its output. In both, `~` is the test's folder. */
  const cli = async (line: string, { folder = "shop", token = "", answer = "", fails = false } = {}) => {
    const { code, out, err } = await runCli(line.replaceAll("~", dir).split(" "), {
      env: {
        HOME: "/home/ann",
        HYPERCORE_API: api,
        HYPERCORE_DATA_DIR: node.dataDir,
        ...token && { HYPERCORE_TOKEN: token },
      },
      files,
      cwd: `${dir}/${folder}`,
      ...answer && { terminal: true, stdin: new Blob([`${answer}\n`]).stream() },
    });
    assert.equal(code !== 0, fails, out + err);
    return (out + err).replaceAll(dir, "~");
  };
  const refused = async (line: string, reason: RegExp, options: Parameters<typeof cli>[1] = {}) =>
    assert.match(await cli(line, { ...options, fails: true }), reason);
  /** Calls the agent past the checks of the command. Returns the body of the answer. */
  const call = async (method: string, { token, ...request }: { token: string } & Record<string, unknown>) => {
    const headers = { "content-type": "application/json", authorization: `Bearer ${token}` };
    const body = JSON.stringify(request).replaceAll("~", dir);
    return await (await fetch(`http://${api}/hypercore.v1.${method}`, { method: "POST", headers, body }))
      .text();
  };
  const write = (directory: string, service: object, top: object = {}) => {
    const web = {
      image: "web:1",
      healthcheck: { test: ["CMD", "true"], start_interval: "100ms" },
      ...service,
    };
    Deno.mkdirSync(`${dir}/${directory}`, { recursive: true });
    Deno.writeTextFileSync(`${dir}/${directory}/compose.yaml`, JSON.stringify({ ...top, services: { web } }));
  };
  const application = (name: string, ...mounts: object[]) => ({
    name,
    services: [{ name: "web", template: { imageRef: "web:1", mounts } }],
  });
  const tokenOf = async (role: string): Promise<string> =>
    JSON.parse(await call("TokenService/Create", { token: ROOT, name: role, role })).token;
  const admin = { token: await tokenOf("admin") };
  const operator = { token: await tokenOf("operate") };
  const data = { volumes: ["./data:/data"] };

  await step("a project never overlaps a folder that is open to all", async () => {
    write("shop", { volumes: ["./data:/data", "./private:/private"] });
    await cli("node allow ~:ro");
    await refused("up -d", /every workload may mount ~, .* node disallow ~$/m);
    assert.ok(!existsSync(`${dir}/shop/data`));
    await cli("node disallow ~");
    await cli("up -d");
    for (const path of ["~", "~/shop/.git:ro"]) {
      await refused(`node allow ${path}`, /access the project ~\/shop/);
    }
    write("shop", data);
    await cli("up -d");
  });

  await step("no token gets the paths of a first deploy that is still building", async () => {
    const reservation = { application: "early", isReserved: true };
    assert.match(await call("AppService/ReservePaths", { ...admin, ...reservation }), /only root/);
    await call("AppService/ReservePaths", { token: ROOT, ...reservation });
    const early = application("early", { type: "bind", source: "~/early", target: "/app", readOnly: true });
    assert.match(await call("AppService/Deploy", { ...operator, application: early }), /mounts more/);
    assert.match(
      await call("AppService/GetFolders", { token: ROOT, application: "shop" }),
      /has_?reserved_?paths":true/i,
    );
  });

  await step("only root at home deploys a project with real paths", async () => {
    write("clone/shop", data);
    for (const line of ["up -d --yes", "run --yes web"]) {
      await refused(line, /its project directory is ~\/shop on n1/, { folder: "clone/shop" });
      await refused(line, /its project directory is ~\/shop on n1/, admin);
    }
    assert.ok(!existsSync(`${dir}/clone/shop/data`));
    for (const method of ["AppService/Deploy", "AppService/Run"]) {
      for (const [token, folder] of [[admin.token, "~/shop"], [ROOT, "~/clone/shop"]]) {
        const forged = { ...application("shop"), home: { folder } };
        assert.match(await call(method, { token, application: forged }), /its project directory is/);
      }
    }
    assert.match(
      await call("AppService/GetProject", { ...admin, application: "shop", homeFolder: "~" }),
      /only root/,
    );
  });

  await step("no token mounts more of a project than root's deployment does", async () => {
    await refused("rollback shop", /web:\/private mounts more/, admin);
    await cli("node allow app:other:~:ro");
    for (
      const source of ["~", "~/x/../shop/.env", "/proc/self/root~/shop", "shop.srv--node-20270101-000000"]
    ) {
      const type = source.includes("~") ? "bind" : "volume";
      const other = application("other", { type, source, target: "/a", readOnly: true });
      assert.match(await call("AppService/Deploy", { ...admin, application: other }), /mounts more/);
      await refused(`spawn web:1 --volume ${source}:/a:ro`, /tokens cannot access/, admin);
    }
    const volumes = [{ path: "~/later", volume: "later.mine" }];
    const planted = { ...application("later"), folders: { volumes } };
    assert.match(await call("AppService/Deploy", { ...admin, application: planted }), /only root/);
    const request = {
      imageRef: "web:1",
      files: [{ record: `content/shop/${"0".repeat(32)}`, target: "/a" }],
    };
    assert.match(
      await call("ScheduleService/Create", { ...operator, cron: "* * * * *", request }),
      /tokens cannot access/,
    );
    await cli("node disallow app:other:~");
  });

  await step("no token uncovers a path that root's deployment hides under a mount", async () => {
    const masked = { folder: "masked" };
    const whole = { volumes: [`${dir}/masked:/app:ro`] };
    write("masked", whole);
    await cli("up -d --yes", masked);
    write("masked", { ...whole, tmpfs: ["/app/private"] });
    await cli("up -d --yes", masked);
    await refused("rollback masked 1", /web:\/app mounts more/, operator);
    await cli("update masked/web --image web:2", operator);
    await cli("rollback masked 1");
    await cli("down", masked);
  });

  await step("only an administrator runs a project's images outside their services", async () => {
    const reason = /it has files of the project .{1,2}shop.* role admin/;
    const build = "hypercore.internal/shop/web";
    await refused(`spawn ${build}`, reason, operator);
    await cli("spawn web:1 --name peek", operator);
    await refused(`update peek --image ${build}`, reason, operator);
    const source = `${sentImage("shop", "assets")}@sha256:${"0".repeat(64)}`;
    const request = { imageRef: "web:1", mounts: [{ type: "image", source, target: "/a", readOnly: true }] };
    assert.match(await call("ScheduleService/Create", { ...operator, cron: "* * * * *", request }), reason);
    await cli(`spawn ${build} --name build`, admin);
    for (const name of ["peek", "build"]) await cli(`remove ${name}`);
  });

  await step("no token gets a directory that root has withdrawn with --no-in-place", async () => {
    const copy = { folder: "copy" };
    Deno.mkdirSync(`${dir}/withdrawn`);
    const withDirectory = { volumes: [`${dir}/withdrawn:/marker`] };
    write("copy", withDirectory);
    await cli("up -d --yes --no-in-place", copy);
    await cli("update copy/web --image web:2", operator);
    write("copy", {});
    await cli("up -d --yes --no-in-place", { ...copy, answer: "y" });
    await refused("rollback copy", /web:\/marker mounts more/, admin);
    write("copy", withDirectory);
    await refused("up -d --yes", /web:\/marker mounts more/, { ...copy, ...admin });
    await cli("down", copy);
    await refused("up -d --yes", /web:\/marker mounts more/, { ...copy, ...admin });
  });

  await step("an operator does not enter root's job with a directory that no service mounts", async () => {
    const copy = { folder: "copy" };
    write("copy", {});
    await cli("up -d", copy);
    const job = (await cli("run -d --yes -v ~/withdrawn:/marker web", copy)).trim();
    await refused(`exec -T ${job} true`, /root's latest deployment does not mount it/, operator);
    await cli("down", copy);
  });

  await step("no token keeps a withdrawn directory by a rollback during root's rollout", async () => {
    const race = { folder: "race" };
    write("race", { volumes: [`${dir}/withdrawn:/marker:ro`] });
    await cli("up -d --yes --no-in-place", race);
    write("race", {});
    const [starting, mayStart] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    node.engine.onStep = () => {
      starting.resolve();
      return mayStart.promise;
    };
    const rollout = cli("deploy --yes --no-in-place", race);
    try {
      await Promise.race([starting.promise, rollout]);
      const headers = { authorization: `Bearer ${operator.token}` };
      const rollback = clientOf(node, AppService).rollback(
        { application: "race", revision: 1n },
        { headers },
      );
      await assert.rejects(rollback[Symbol.asyncIterator]().next(), /web:\/marker mounts more/);
    } finally {
      node.engine.onStep = undefined;
      mayStart.resolve();
      await Promise.allSettled([rollout]);
    }
    await rollout;
    await cli("down", race);
  });

  await step("no token plants an origin that would redirect a mount of root's next deploy", async () => {
    const managed = "wiki.srv.wiki--node";
    const origin = { kind: "docker", volume: "planted_data", dockerVolume: "shop_data" };
    const declared = { service: "web", volume: "planted_data" };
    for (
      const sources of [
        { copies: [{ ...origin, isShared: true }] },
        { copies: [{ ...origin, volume: managed }] },
        { declared: [{ ...declared, mount: { type: "volume", source: managed, target: "/a" } }] },
        { declared: [{ ...declared, mount: { type: "bind", source: "~/shop", target: "/a" } }] },
      ]
    ) {
      const planted = { ...application("planted"), sources };
      assert.match(await call("AppService/Deploy", { ...operator, application: planted }), /only root/);
    }
  });

  await step("no token begins a copy for an application with a home, or cancels root's", async () => {
    const apps = clientOf(node, AppService);
    const life = new AbortController();
    const begin = (
      application: string,
      { token, ...copy }: { token: string; kind: "node" | "docker"; volume: string },
    ) =>
      apps.beginCopy(
        { application, sources: { copies: [copy] } },
        { headers: { authorization: `Bearer ${token}` }, signal: life.signal },
      )[Symbol.asyncIterator]();
    const managed = { kind: "node" as const, volume: "first.srv.first--node" };
    const copying = begin("first", { token: ROOT, ...managed });
    const { copyId } = (await copying.next()).value;
    const ended = copying.next().catch(() => {});
    try {
      const cancel = { ...operator, application: "first", sources: { copyId, copies: [managed] } };
      assert.match(await call("AppService/CancelCopy", cancel), /only root/);
      await assert.rejects(
        begin("shop", { ...operator, kind: "docker", volume: "shop_new" }).next(),
        /its project directory is/,
      );
    } finally {
      life.abort();
      await ended;
    }
  });

  await step("a purge frees the name of a project for tokens only if root runs it", async () => {
    const gone = { folder: "gone" };
    write("gone", data);
    await cli("up -d", gone);
    await cli("down", gone);
    const deploy = () => call("AppService/Deploy", { ...operator, application: application("gone") });
    await cli("remove --purge --yes gone", admin);
    assert.match(await deploy(), /its project directory is/);
    await cli("remove --purge --yes gone");
    const bind = { type: "bind", source: "~/gone/data", target: "/data" };
    assert.match(
      await call("AppService/Deploy", { ...admin, application: application("gone", bind) }),
      /mounts more/,
    );
    write("gone", {});
    await cli("up -d", { ...gone, ...operator });
  });

  await step("no token claims an application for a workload or job", async () => {
    const replica = { application: "shop", service: "web", slot: 1 };
    const forged = { imageRef: "web:1", replica };
    const job = { name: "gone", services: [{ name: "web", template: forged }] };
    assert.match(await call("AppService/Run", { ...operator, application: job }), /or a replica/);
    const cluster = clientOf(node, ClusterService);
    const headers = { authorization: `Bearer ${operator.token}` };
    for (const request of [forged, { imageRef: "web:1", job: { application: "shop" } }]) {
      await assert.rejects(cluster.spawn(request, { headers }), /invalid_argument/);
    }
  });

  await step("no token copies a folder, not even one that root has mounted before", async () => {
    const directories = clientOf(node, NodeFolderService);
    const options = { headers: { authorization: `Bearer ${admin.token}` } };
    const request = { path: `${dir}/shop/private`, volume: "mine" };
    await assert.rejects(Array.fromAsync(directories.precopy(request, options)), /only root/);
    await assert.rejects(directories.catchUp(request, options), /only root/);
  });

  await step("root adopts no service that a token has left, also after a job", async () => {
    const mail = { folder: "mail" };
    const planted = application("mail", { type: "bind", source: "~/mail", target: "/a", readOnly: true });
    const services = [{ ...planted.services[0], name: "spy", isDisabled: true }];
    write("mail", {});
    await cli("up -d", mail);
    await call("AppService/Deploy", {
      ...operator,
      application: { ...planted, services },
      services: ["spy"],
    });
    await cli("run -d -v ~/mail/dump:/dump web", mail);
    write("mail", data);
    await refused("deploy web", /spy:\/a mounts more/, mail);
    await cli("up -d", mail);
  });

  await step("a missing env_file counts as read, also after an up with another Compose file", async () => {
    const mail = { folder: "mail" };
    write("mail", { ...data, env_file: [{ path: "data/local.env", required: false }] });
    await cli("up -d", mail);
    Deno.writeTextFileSync(`${dir}/mail/tools.yaml`, "services: {tool: {image: 'tool:1', scale: 0}}");
    await cli("--project-directory ~/mail -f tools.yaml up -d", mail);
    assert.match(await call("AppService/GetFolders", { ...admin, application: "mail" }), /data\/local\.env/);
  });

  await step("writing to a plain path is a host privilege, until root lifts that", async () => {
    for (
      const line of ["exec -T shop/web true", "cp shop/web:/data ~/copy", "update shop/web --image web:2"]
    ) {
      await refused(line, /counts as a host privilege.* --trust-tokens/, operator);
    }
    await cli("up -d --trust-tokens");
    await cli("update shop/web --image web:2", operator);
  });

  await step("run asks before it starts the image from before an update", async () => {
    await refused("run --yes web true", /the job runs web:1 on the data of web[^]*write web:2 into/);
    await refused("run web true", /nothing was changed/, { answer: "n" });
  });

  await step("up asks before it reverts the image of update, also after down", async () => {
    await refused("up -d --yes", /web would go back to web:1 from web:2[^]*write web:2 into/);
    await refused("up -d", /Cannot deploy "shop": the deploy would revert an image/);
    await cli("down");
    await refused("up -d --yes", /nothing was changed/, { answer: "n" });
    await refused("up -d --yes", /its project directory is/, admin);
    await cli("up -d", { answer: "y" });
  });

  await step("no token turns a workload into an application that is down", async () => {
    const request = {
      token: ROOT,
      name: "scoped",
      role: "operate",
      scope: "shop",
      images: ["docker.io/library/web"],
    };
    const scoped = { token: JSON.parse(await call("TokenService/Create", request)).token };
    assert.ok(scoped.token);
    await cli("down");
    await cli("spawn web:1 --name shop", scoped);
    for (const token of [scoped, admin]) {
      await refused(
        "update shop --image web:2",
        /its project directory is ~\/shop on n1; run this there as root$/m,
        token,
      );
    }
    assert.match(
      await call("AppService/List", { ...admin, application: "shop" }),
      /no application has this name/,
    );
    await cli("remove shop", scoped);
    await cli("up -d");
    await cli("scale shop/web=1", scoped);
  });

  await step("the home follows a renamed folder, and goes to another by root's choice", async () => {
    Deno.renameSync(`${dir}/shop`, `${dir}/renamed`);
    await cli("-p shop up -d", { folder: "renamed" });
    const clone = { folder: "clone/shop" };
    await refused("up -d", /is ~\/renamed on n1; .* --mount-data web:\/data=switch$/m, clone);
    await cli("up -d --mount-data web:/data=switch", clone);
    await refused("rollback shop", /would no longer have its files in ~\/clone\/shop/, clone);
  });

  await step("--yes grants nothing new to files that a service can write", async () => {
    const blog = { folder: "blog" };
    write("blog", { volumes: [".:/app"] });
    await cli("up -d --yes", blog);
    await cli("up -d --yes", blog);
    const outside = { volumes: ["../renamed:/more"] };
    for (const top of [{ name: "another" }, {}]) {
      write("blog", outside, top);
      for (const line of ["up -d --yes", "run --yes web"]) {
        await refused(line, /--yes does not grant new access/, blog);
      }
    }
    await cli("up -d --yes", { ...blog, answer: "y" });
  });

  await step("restart follows a workload's link only within what that workload can write", async () => {
    write("tls", { volumes: ["./certs:/certs", "./certs/live.pem:/live.pem:ro"] });
    const tls = { folder: "tls" };
    const link = (target: string) => {
      Deno.writeTextFileSync(`${dir}/tls/certs/${target}`, "marker");
      Deno.symlinkSync(target, `${dir}/tls/certs/new.pem`);
      Deno.renameSync(`${dir}/tls/certs/new.pem`, `${dir}/tls/certs/live.pem`);
    };
    const mounted = () =>
      node.running.cluster.core.replicas("tls").map(({ workload }) =>
        workload.sourceRequest!.mounts[1].source.replace(dir, "~")
      ).join();
    Deno.mkdirSync(`${dir}/tls/certs`, { recursive: true });
    link("1.pem");
    await cli("up -d", tls);
    link("2.pem");
    await cli("restart", { ...tls, ...admin });
    assert.equal(mounted(), "~/tls/certs/1.pem");
    const changes = [{ service: "web", mount: { type: "bind" }, path: "~/marker" }];
    assert.match(
      await call("AppService/ChangeSources", { ...admin, application: "tls", changes }),
      /only root/,
    );
    await cli("restart", tls);
    assert.equal(mounted(), "~/tls/certs/2.pem");
    // Tokens get the new target, because it is now that of root's deployment.
    await cli("restart", { ...tls, ...admin });
    for (const target of ["../.env.marker", "../../marker"]) {
      link(target);
      await refused("restart --yes", /a workload could have written ~\/tls\/certs\/live.pem.* --grant/, tls);
    }
    assert.equal(mounted(), "~/tls/certs/2.pem");
    assert.doesNotMatch(Deno.readTextFileSync(`${node.dataDir}/allowed`), /marker/);
    await cli("restart", { ...tls, answer: "y" });
    assert.equal(mounted(), "~/marker");
    link("3.pem");
    Deno.removeSync(`${dir}/tls/certs/3.pem`);
    await refused("restart", /now leads to ~\/tls\/certs\/3.pem. The new target does not exist/, tls);
    await cli("down", tls);
  });

  await step("restart asks before it follows a link that a pull has changed in the project", async () => {
    write("pulled", { volumes: ["./conf:/conf:ro"] });
    const pulled = { folder: "pulled" };
    for (const name of ["pulled/first", "outside"]) Deno.mkdirSync(`${dir}/${name}`, { recursive: true });
    Deno.symlinkSync("first", `${dir}/pulled/conf`);
    await cli("up -d", pulled);
    Deno.removeSync(`${dir}/pulled/conf`);
    Deno.symlinkSync("../outside", `${dir}/pulled/conf`);
    await refused("restart", /needs your consent/, pulled);
    await cli("down", pulled);
  });

  await step("only an administrator handles the volume of a covered folder", async () => {
    const name = "wiki.srv.wiki--node";
    const here = { folder: "blog" };
    await cli(`spawn web:1 --name job --volume ${name}:/all`, here);
    await refused("exec -T job true", /tokens cannot access/, { ...here, ...operator });
    await refused("update job --image web:2", /job:\/all mounts more/, { ...here, ...operator });
    for (const line of [`export ${name}`, `restore ${name}`]) {
      await refused(`volume ${line}`, /role admin/, { ...here, ...operator });
    }
    Deno.mkdirSync(`${node.dataDir}/volumes/${name}/data`, { recursive: true });
    Deno.writeTextFileSync(`${node.dataDir}/volumes/${name}/data/.env`, "PIN=1234");
    const digest = createHash("sha256").update("PIN=0000").digest("hex").slice(0, 32);
    const template = {
      imageRef: "web:1",
      mounts: [{ type: "volume", source: name, subpath: ".env", target: "/a" }],
      files: [{ record: `content/guess/${digest}`, target: "/a" }],
    };
    const guess = {
      name: "guess",
      services: [{ name: "web", template }],
      contents: [{ digest, data: btoa("PIN=0000") }],
      sources: { localMounts: [{ service: "web", target: "/a", path: "a" }] },
    };
    // The refusal must not tell that the guess is wrong.
    assert.match(await call("AppService/Deploy", { ...operator, application: guess }), /mounts more/);
    assert.match(await call("VolumeService/SetAside", { ...operator, name }), /role admin/);
    assert.match(
      await call("BackupService/Restore", { ...admin, volume: "any", newName: name }),
      /managed directories/,
    );
    await refused(`volume import ${name}2`, /managed directories/, { ...here, ...admin });
  });

  await step("only an administrator replaces the stored files of a revision", async () => {
    const docs = { folder: "docs" };
    write("docs", {});
    await cli("up -d", docs);
    const stored = () => call("AppService/GetProject", { ...admin, application: "docs" });
    const before = await stored();
    write("docs", {}, { "x-by": "token" });
    await cli("up -d", { ...docs, ...operator });
    assert.equal(await stored(), before);
    await cli("up -d", { ...docs, ...admin });
    assert.notEqual(await stored(), before);
  });
});
