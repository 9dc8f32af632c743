import assert from "node:assert/strict";
import { RootAccess } from "../../agent/node/root_access.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { ManagedDirectoryStore } from "../../runtime/managed_directories/store.ts";
import { OpenShell, shell } from "../../runtime/managed_directories/testing.ts";
import { removeWithMounts } from "../support/containerd.ts";
import { until } from "../support/until.ts";
import { write } from "../support/write_file.ts";
import { startMountingNodes } from "./mounting_nodes.ts";

Deno.test("no edit gets lost in the old directory of a conversion", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const { nodes: [node] } = stack.use(await startMountingNodes(["n1", "n2"]));
  const cwd = `${stack.adopt(Deno.realPathSync(Deno.makeTempDirSync()), removeWithMounts)}/blog`;
  const root = new RootAccess(node.dataDir, "blog");
  stack.defer(() => root.endManagedDirectory(cwd));
  const cli = async (line: string, expectedCode = 0) => {
    const env = {
      HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: node.dataDir,
    };
    const files = { [`${node.dataDir}/token`]: "root" };
    const { code, out, err } = await runCli(line.split(" "), { env, cwd, files });
    assert.equal(code, expectedCode, out + err);
    return out + err;
  };
  const healthcheck = { test: ["CMD", "true"], start_interval: "100ms" };
  const db = { image: "db:1", healthcheck, volumes: ["./rows:/rows"] };
  write(`${cwd}/compose.yaml`, JSON.stringify({ services: { db } }));
  write(`${cwd}/notes/today`, "");
  await cli("up");
  const user = stack.use(new OpenShell());
  await user.run(`cd ${cwd}`);

  await step("the agent lifts the block of a command that has died", async () => {
    await root.allowManagedDirectories([{ path: cwd, volume: "blog.files" }]);
    {
      using _request = await root.requestWriteBlock(cwd);
      await node.call("hypercore.v1.CoverService/Settle", { application: "blog" });
      assert.match(await user.run("touch notes/today"), /not permitted/);
      assert.match(await user.run("touch new"), /not permitted/);
    }
    await until("it is lifted", async () => await user.run("touch new notes/today") === "");
  });

  await step("a file that is open for writing rejects the conversion", async () => {
    await user.run("exec 3>>notes/today");
    assert.match(
      await cli("up --backup every=1h --yes", 1),
      /bash \(pid \d+\) has a file there open for writing.* with ">" or "tee", name a file outside/,
    );
    assert.equal(await user.run("exec 3>&-; touch new"), "");
  });

  await step("a shell's edit is either in the volume, or fails", async () => {
    const confirmed = user.run(
      "n=0; while { echo >>notes/today; } 2>/dev/null; do let n++; sleep 0.01; done; echo $n",
    );
    const [, oldDirectory] = /the old directory is at (.*)/.exec(await cli("up --backup every=1h --yes"))!;
    assert.equal(Deno.readTextFileSync(`${cwd}/notes/today`).length, Number(await confirmed));
    assert.equal(await shell('rm -r "$1"', oldDirectory), "");
  });

  await step("the edits that a conversion has left behind are reported", async () => {
    const store = new ManagedDirectoryStore(node.dataDir);
    const [managed] = await store.list();
    write(`${managed.original}/draft`, "only here");
    await store.put({ ...managed, lateChanges: ["draft"], lateEdits: { files: 1, directories: 0 } });
    const settled = await node.call("hypercore.v1.CoverService/Settle", { application: "blog" });
    assert.match(JSON.stringify(settled), /1 file changed in/);
    const shown = await cli("apps blog");
    assert.match(shown, /1 file changed in .* such as "draft"/);
    assert.doesNotMatch(shown, /you can delete/);
  });
});
