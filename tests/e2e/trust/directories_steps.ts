import assert from "node:assert/strict";
import { IMAGE, type Steps } from "./trust_cluster.ts";

export const steps: Steps = async (test, { agents: [n1], allowedDirectory }) => {
  const directory = `${allowedDirectory}/folders`;
  await Deno.mkdir(`${directory}/inner`, { recursive: true });
  const mounting = (source: string) => [
    ...["--image", IMAGE, "--node", "n1"],
    ...["--mount", `type=bind,source=${source},target=/folder,pinned=false`],
  ];
  const id = await n1.spawn(...mounting(directory), "--userns", "host");
  const shell = (script: string) => n1.cli(["exec", id, "sh", "-ec", script]);

  await test.step("a workload leaves no setuid file that a local user can run", async () => {
    assert.equal((await shell("cp /bin/busybox /folder/program; chmod 755 /folder/program")).code, 0);
    assert.match((await shell("chmod 4755 /folder/program")).err, /not permitted/);
    assert.equal((await Deno.stat(`${directory}/program`)).mode! & 0o7777, 0o755);
    const unconfined = await n1.cli([
      "spawn",
      ...mounting(directory),
      "--security-opt",
      "seccomp=unconfined",
    ]);
    assert.match(unconfined.err, /could leave setuid files there; make it readonly, or mount/);
    const admin = await n1.cli(["spawn", ...mounting(`${directory},readonly`), "--cap-add", "SYS_ADMIN"]);
    assert.match(admin.err, /with SYS_ADMIN the workload could leave setuid files there; mount/);
    // A workload owns its /etc/hosts, which is a file of the node.
    assert.equal((await Deno.stat(`${n1.dataDir}/containers/${id}`)).mode! & 0o077, 0);
  });

  await test.step("a workload shares its user ids with none that lacks its setuid filter", async () => {
    const file = `${n1.dir}/pair/compose.yaml`,
      deploy = { placement: { constraints: ["node.hostname==n1"] } };
    const box = { image: IMAGE, command: "sleep 999", stop_grace_period: "0s", deploy };
    const writer = { ...box, volumes: [`${directory}:/a`, "sockets:/b"], network_mode: "service:vpn" };
    const services = {
      vpn: box,
      first: writer,
      second: writer,
      db: { ...box, volumes: ["sockets:/b"] },
      host: { ...box, userns_mode: "host" },
    };
    await Deno.mkdir(`${n1.dir}/pair`);
    await Deno.writeTextFile(file, JSON.stringify({ services, volumes: { sockets: {} } }));
    await n1.ok("up", "-f", file, "--yes");
    const probe = "touch /tmp/empty; chmod u+s /tmp/empty 2>&1; cat /proc/self/uid_map";
    const [vpn, first, second, db, host] = await Promise.all(
      Object.keys(services).map((name) => n1.ok("exec", `pair/${name}`, "sh", "-c", probe)),
    );
    assert.deepEqual([first, second], [vpn, vpn]);
    assert.deepEqual([vpn, host, db].map((text) => text.includes("not permitted")), [true, true, false]);
    assert.ok(!vpn.includes(db));
    await n1.ok("-f", file, "down", "--volumes", "--yes");
  });

  await test.step("a workload cannot redirect the directory of another one by a link", async () => {
    const other = await n1.spawn(...mounting(`${directory}/inner`));
    assert.equal((await shell("mv /folder/inner /folder/moved; ln -s /etc /folder/inner")).code, 0);
    assert.match(
      (await n1.cli(["spawn", ...mounting(`${directory}/inner`)])).err,
      /inner" is a symbolic link/,
    );
    assert.match((await n1.cli(["restart", other])).err, /inner" is a symbolic link/);
    await n1.ok("stop", other);
  });

  await test.step("root allows a directory of its own node without a restart, and takes that back", async () => {
    const path = `${n1.dir}/later`;
    const run = (node: string) =>
      n1.cli(["run", "--rm", "--node", node, "--volume", `${path}:/a`, IMAGE, "touch", "/a/b"]);
    const refusal = new RegExp(`run this on the node: sudo hypercore node allow ${path}\\b`);
    assert.match(
      await n1.ok("node", "allow", "--data-dir", n1.dataDir, path),
      /later +all workloads +node allow or deploy\n.* agent setting\n/,
    );
    assert.match((await run("n2")).err, refusal);
    assert.equal((await run("n1")).code, 0);
    await Deno.stat(`${path}/b`);
    assert.equal((await n1.cli(["node", "disallow", "--data-dir", n1.dataDir, path])).code, 0);
    assert.match((await run("n1")).err, refusal);
  });

  await test.step("a directory that a deploy has allowed serves only its application", async () => {
    const path = `${n1.dir}/diary-pages`, file = `${n1.dir}/diary/compose.yaml`;
    const web = { image: IMAGE, volumes: [`${path}:/a`], stop_grace_period: "0s" };
    await Deno.mkdir(`${n1.dir}/diary`);
    await Deno.writeTextFile(file, JSON.stringify({ services: { web } }));
    await n1.ok("up", "-f", file, "--yes");
    await n1.ok("-f", file, "run", "--rm", "--yes", "web", "touch", "/a/page");
    await n1.ok("restart", "diary");
    assert.equal(await n1.ok("exec", "diary/web", "ls", "/a"), "page\n");
    assert.match((await n1.cli(["spawn", ...mounting(path)])).err, /does not allow it/);
    await n1.ok("remove", "diary");
    await n1.ok("node", "disallow", "--data-dir", n1.dataDir, path);
  });
  await n1.ok("stop", id);
};
