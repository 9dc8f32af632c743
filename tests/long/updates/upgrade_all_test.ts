import assert from "node:assert/strict";
import { signalProcess } from "../../../runtime/lib/command.ts";
import { step } from "../../e2e/support/live_cluster.ts";
import { Load } from "../../e2e/support/load.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { CPU, InstalledNodes, PASSWORD } from "./installed_nodes.ts";

const IMAGE = "test/web:1";

Deno.test("one command upgrades three nodes under load, and no request fails", async (t) => {
  await using nodes = await InstalledNodes.start();
  const { cluster, restarts } = nodes, { agents } = cluster, [n1, n2, n3] = agents;
  const ended = async (child: Deno.ChildProcess) => {
    const { code, stdout, stderr } = await child.output();
    const [out, err] = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes));
    console.log(out + err);
    return { code, out, err };
  };
  const start = (directory: string, ...flags: string[]) =>
    nodes.startOnLaptop(["upgrade", "--all", "--binary", directory, "--ssh-user", "deploy", ...flags]);
  const upgrade = (directory: string, ...flags: string[]) => ended(start(directory, ...flags));
  /** Asserts the versions that the agents run and that dpkg knows, the restarts since the last call, and that no file is left. */
  const assertState = async (versions: string[], restarted: string[]) => {
    const infos = await Promise.all(agents.map((agent) => agent.call("hypercore.v1.NodeService/Info")));
    assert.deepEqual(infos.map(({ text }) => JSON.parse(text).version), versions);
    assert.deepEqual(restarts.splice(0), restarted);
    const { out } = await nodes.login(
      1,
      "dpkg --verify hypercore; dpkg-query -Wf '${Status} ${Version}' hypercore",
    );
    assert.equal(out, `install ok installed ${versions[1]}`);
    for (const index of agents.keys()) {
      const left = await nodes.login(index, "ls -A . ~deploy ~careful /usr/bin /usr/local/bin");
      assert.doesNotMatch(left.out, /^\.hypercore|^hypercore\./m);
    }
  };
  const good = await nodes.release({ name: "good", version: "2.0.0" });

  await n1.load(busyboxImage(), IMAGE);
  await n1.spawn(IMAGE, "--name", "plain", "--node", "n1", "--mem", "64", "--ports", "8080:8080");
  await n1.spawn(
    IMAGE,
    "--name",
    "notes",
    "--node",
    "n2",
    "--mem",
    "64",
    "--ports",
    "8080:8080",
    "--volume",
    "notes:/data:copies=2",
  );
  await untilInSync(cluster, { name: "notes", count: 3 });

  await step(t, "a missing file, a refused login and a stopped agent change nothing", async () => {
    assert.match((await upgrade(`${good}/hypercore-linux-${CPU}`)).err, /n2 needs the package/);
    assert.match((await upgrade(good, "--ssh-user", "stranger")).err, /"n2" on stranger@.*Permission denied/);
    assert.match((await upgrade(good, "--ssh-user", "careful")).err, /password is required; log in as root/);
    assert.match((await upgrade(good, "--dry-run")).out, /^n2 has 1.0.0 \(test\), and would get .*\.deb$/m);
    await n3.end("SIGTERM");
    assert.match((await upgrade(good)).err, /^hypercore: .*: n3 has a stopped agent; nothing was changed/m);
    await n3.run();
    await cluster.heal();
    await assertState(["1.0.0", "1.0.0", "1.0.0"], []);
  });

  for (const agent of agents) {
    for (const host of ["plain", "notes"]) {
      const isServed = async () => (await agent.request({ port: 8080, headers: { host } })).status === 200;
      await cluster.until(`${agent.name} serves ${host}`, isServed);
    }
  }
  const workloadIds = async () =>
    (await n1.list()).map(({ id, generation, restarts }) => [id, generation, restarts]).sort();
  const before = await workloadIds();
  await using load = new Load(agents.map(({ host }) => host), "plain", "notes");

  await step(t, "a broken executable is undone on the first node, and reaches no other", async () => {
    const { code, err } = await upgrade(
      await nodes.release({ name: "broken", version: "2.0.0", executable: "broken" }),
    );
    assert.match(err, /Cannot upgrade "n1": .*the previous agent runs again.* 0 of 3 nodes/);
    assert.equal(code, 1);
    await assertState(["1.0.0", "1.0.0", "1.0.0"], ["n1", "n1"]);
  });

  await step(t, "a broken package is undone, although the connection is lost meanwhile", async () => {
    nodes.duringRestart = async (name) => {
      if (name !== "n2") return;
      nodes.duringRestart = undefined;
      const { stdout } = await n2.host.run("ss", "-Htp", "state", "established", "sport = :22");
      for (const [, pid] of stdout.matchAll(/pid=(\d+)/g)) signalProcess(Number(pid), "SIGKILL");
    };
    const { err } = await upgrade(
      await nodes.release({ name: "bad-package", version: "2.0.0", package: "broken" }),
    );
    assert.match(
      err,
      /^lost contact[^]*Cannot upgrade "n2": .*previous agent runs again.* 1 of 3 nodes/m,
    );
    await assertState(["2.0.0", "1.0.0", "1.0.0"], ["n1", "n2", "n2"]);
  });

  await step(t, "a node whose new agent starts, but takes no workloads, is restored", async () => {
    const { err } = await upgrade(
      await nodes.release({ name: "useless", version: "2.0.0", package: "useless" }),
    );
    assert.match(err, /Cannot upgrade "n2": .*cannot run workloads.*; it was rolled back to 1.0.0 \(test\)/);
    await assertState(["2.0.0", "1.0.0", "1.0.0"], ["n2", "n2"]);
  });

  await step(t, "after Ctrl-C the present node is finished; sudo may ask for a password", async () => {
    const command = `PATH=${nodes.env.PATH} hypercore upgrade --all --binary ${good} --ssh-user careful`;
    const { out } = await n1.terminal(
      `trap : INT; ${command} --api ssh://root@${TestLan.address(0)}; echo "code $?"`,
      [
        { after: /password for sudo on careful@10.77.0.2: /, type: `${PASSWORD}\r` },
        { after: /password for sudo on careful@10.77.0.3: /, type: `${PASSWORD}\r` },
        { after: /upgrade n2 from/, type: "\x03" },
      ],
    );
    console.log(out);
    assert.match(
      out,
      /stopping after n2[^]*n2 is upgraded and healthy[^]*interrupted. 2 of 3 nodes[^]*code 130/,
    );
    assert(!out.includes(PASSWORD));
    await assertState(["2.0.0", "2.0.0", "1.0.0"], ["n2"]);
  });

  await step(t, "on a node, the command upgrades all three without a login to itself", async () => {
    const next = await nodes.release({ name: "next", version: "3.0.0" }), logins = nodes.logins(0);
    const { code, out, err } = await nodes.login(
      0,
      `/usr/local/bin/hypercore upgrade --all --binary ${next}`,
    );
    console.log(out + err);
    assert.match(out, /all nodes have hypercore 3.0.0 \(test\)\n$/);
    assert.deepEqual([code, nodes.logins(0)], [0, logins + 1]);
    assert.match((await upgrade(next)).out, /n2 has 3.0.0 \(test\) already[^]*all nodes have/);
    await assertState(["3.0.0", "3.0.0", "3.0.0"], ["n1", "n2", "n3"]);
  });

  await load.until(10);
  const { answered, failures } = await load.end();
  console.log(`${failures.length} of ${answered + failures.length} requests have failed`);
  assert.deepEqual(failures, []);
  assert.deepEqual(await workloadIds(), before);
});
