/** What the programs of a machine see of a covered folder, whatever happens to its volume: a part of `make test-long NAME=mirrors`. */
import assert from "node:assert/strict";
import { RootAccess } from "../../../agent/node/root_access.ts";
import { FAILS, OpenShell, shell } from "../../../runtime/managed_directories/testing.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { BASE_IMAGE, loadBaseImage } from "../../faults/confirmed_writes.ts";
import { vmFlags } from "../../support/guest_kernel.ts";

const VOLUME = "site.web--files";
const COMPOSE = `name: site
services:
  web:
    image: ${BASE_IMAGE}
    command: [sh, -c, "trap exit TERM; while :; do sleep 0.2; done"]
    restart: always
    volumes: [{ type: volume, source: files, target: /data }]
volumes: { files: { name: ${VOLUME} } }
`;

Deno.test("a covered folder is live or fails, and loses no write of its machine", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan", ...await vmFlags()] });
  const { agents, lan } = cluster,
    [home] = agents,
    path = `${home.dir}/srv/data`,
    file = `${home.dir}/compose.yaml`;
  await using _mutable = { [Symbol.asyncDispose]: async () => void await shell('chattr -i "$1"', path) };
  await using user = new OpenShell((options) => home.host.spawn("bash", [], options));
  const inside = async (script: string) => {
    const { out, err } = await home.cli(["exec", "site/web", "--", "sh", "-c", `cd /data; ${script}`]);
    return (out + err).trim();
  };
  const notes = () => user.run(`xargs <${path}/notes`);
  const untilNotes = (text: string) =>
    cluster.until(`the path has "${text}"`, async () => await notes() === text);
  const untilFails = () => cluster.until("the path fails", async () => FAILS.test(await notes()));
  const move = (to: string) => home.ok("move", "site/web", "--to", to, "--min-uptime", "1s");
  await shell('mkdir -p "$1"; echo old >"$1/notes"', path);
  await Deno.writeTextFile(file, COMPOSE);
  await loadBaseImage(home);
  await home.ok("up", "--detach", "--yes", "--file", file);
  if ((await home.list())[0].node !== home.name) await move(home.name);

  await step(
    t,
    "root's consent shows the live files, whose setuid bits have no effect",
    async () => {
      await inside("echo 1 >notes; busybox chown 33:33 notes; busybox chmod u+s notes");
      await new RootAccess(home.dataDir, "site").allowManagedDirectories([{ path, volume: VOLUME }]);
      const { text } = await home.call("hypercore.v1.CoverService/Settle", { application: "site" });
      assert.equal(JSON.parse(text).covers[0].state, "live", text);
      assert.equal(await user.run(`stat -c '%u:%g %a' ${path}/notes`), "33:33 4644");
      assert.match(await user.run(`findmnt -no OPTIONS ${path} | tail -n 1`), /nosuid,nodev/);
    },
  );

  await step(t, "a plain volume leaves only once no file is open for writing", async () => {
    await user.run(`cd ${path}; exec 3>>notes; echo 2 >&3`);
    await assert.rejects(move("n2"), /: bash \(pid \d+\) is still writing there/);
    await user.run("exec 3>&-");
    await move("n2");
    assert.match(await notes(), FAILS);
    assert.notEqual(await user.run("echo late >>notes"), "");
    await move(home.name);
    await untilNotes("1 2");
  });

  const restore = async () => {
    await home.ok("backup", "site");
    await user.run(`cd ${path}; echo mistake >>notes`);
    await home.ok("backup", "restore", "site", "--yes");
    await untilNotes("1 2");
    assert.match(await user.run("cat notes"), /No such file|Input\/output error/);
    assert.equal(await user.run("cd .; xargs <notes"), "1 2");
  };
  await step(t, "the path follows a restore", restore);

  await step(t, "the path follows a conversion to a mirror, and its restore", async () => {
    await home.ok("volume", "set", VOLUME, "--copies", "2");
    await untilNotes("1 2");
    await restore();
  });

  await step(t, "an open file blocks neither the move of a mirror nor its return", async () => {
    const [, mirror] = await untilInSync(cluster, { name: VOLUME, count: 3 });
    await user.run(`cd ${path}; exec 3>>notes; echo 3 >&3`);
    await move(mirror.name);
    assert.match(await notes(), FAILS);
    assert.match(await user.run("echo late >&3"), /Input\/output error/);
    await move(home.name);
    await untilNotes("1 2 3");
    assert.doesNotMatch(await Deno.readTextFile(home.logFile), /not be unmounted cleanly/);
  });

  await step(t, "the path outlasts the application and the agent", async () => {
    await untilInSync(cluster, { name: VOLUME, count: 3 });
    await user.run(`exec 3>>${path}/notes`);
    await home.ok("remove", "site", "--volumes");
    await home.end("SIGKILL");
    await home.run();
    assert.equal(await user.run(`echo 4 >&3; sync ${path}/notes`), "");
    assert.equal(await notes(), "1 2 3 4");
  });

  await step(t, "without an agent or a workload, the path fails when the lease ends", async () => {
    await home.end("SIGKILL");
    await lan.cut([0], [1, 2]);
    await untilFails();
    await cluster.until("the open file fails", async () => await user.run("echo late >&3") !== "");
    await lan.heal();
    await home.run();
    await untilNotes("1 2 3 4");
  });

  await step(t, "the path follows a conversion to a plain volume", async () => {
    await home.ok("volume", "set", VOLUME, "--copies", "1");
    await untilNotes("1 2 3 4");
  });
});
