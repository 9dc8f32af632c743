import assert from "node:assert/strict";
import { runCommand } from "../../../runtime/lib/command.ts";
import { PROXY_USER } from "../../../runtime/lib/processes.ts";
import { DEADLINE_MS } from "../../support/until.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

const CAP_NET_BIND_SERVICE = "0000000000000400";

export const steps: Steps = async (test, trust) => {
  const { agents: [n1, n2], cluster, neighbor } = trust, [pid] = await n2.proxyPids();
  /** Returns the words that a script prints as the proxy's user, in the given namespaces of the proxy. */
  const asProxy = async (namespaces: string[], script: string) => {
    const args = ["-t", pid, ...namespaces, "-S", PROXY_USER, "-G", PROXY_USER, "sh", "-c", script].map(
      String,
    );
    return (await runCommand({ program: "nsenter", args, timeoutMs: DEADLINE_MS })).stdout.match(/\S+/g);
  };

  await test.step("the proxy has its own user, one capability, and nothing of the agent's", () => {
    for (const { name } of Deno.readDirSync(`/proc/${pid}/task`)) {
      const status = Deno.readTextFileSync(`/proc/${pid}/task/${name}/status`);
      const values = (field: string) => [...new Set(status.match(new RegExp(`(?<=^${field}:.*)\\w+`, "gm")))];
      assert.deepEqual(
        ["[UG]id", "Groups", "Cap...", "NoNewPrivs"].map(values),
        [[`${PROXY_USER}`], [], [CAP_NET_BIND_SERVICE], ["1"]],
      );
    }
    assert.equal(parseInt(Deno.readTextFileSync(`/proc/${pid}/coredump_filter`), 16), 0);
    const variables = Deno.readTextFileSync(`/proc/${pid}/environ`).split("\0");
    const harmless = /^$|^(PATH|(OLD)?PWD|SHLVL|NO_COLOR|DENO_DIR|DENO_NO_UPDATE_CHECK)=/;
    assert.deepEqual(variables.filter((each) => !harmless.test(each)), []);
  });

  await test.step("the proxy's user can read no token, no key and no volume", async () => {
    const id = await n1.spawn("--image", IMAGE, "--node", "n2", "--volume", "unseen:/data");
    await n1.ok("exec", id, "sh", "-c", "echo x >/data/for-all; chmod -R a+rwX /data");
    const files =
      "find / ( -path /proc -o -path /dev/null -o -path /usr -o -path /bin -o -path /lib* ) -prune -o -type f -print";
    const seen = await asProxy(["-m", "-p"], `set -f; ${files.replace(/[()]/g, "'$&'")}`);
    assert.deepEqual(seen?.filter((file) => !/^\/proxy(_worker)?\.js$/.test(file)), ["/hypercore"]);
    const open = await asProxy(["-m", "-p"], "echo /proc/[0-9]*");
    assert.equal(open?.length, 2, "it sees only itself and this shell");
    const descriptors = (await n2.host.run("sh", "-c", `readlink /proc/${pid}/fd/*; :`)).stdout.match(
      /^\/.*/gm,
    );
    assert.deepEqual(descriptors?.filter((path) => !/^\/dev\/null$|\/errors$/.test(path)), []);

    // Also without its empty root directory, and if all may enter the directory above the node's.
    const { mode } = await Deno.stat(n2.dir);
    await Deno.chmod(n2.dir, 0o755);
    const names = ["token", "*.pem", "*key*", "*secret*", "identity*", "for-all"];
    const find = [
      n2.dataDir,
      "-type",
      "f",
      "(",
      ...names.flatMap((name) => ["-name", name, "-o"]),
      "-false",
      ")",
    ];
    const secrets = (await n2.host.run("find", ...find)).stdout.trim().split("\n");
    for (const name of ["/token", "/peer.pem", "/for-all"]) {
      assert.ok(secrets.some((path) => path.endsWith(name)), name);
    }
    const readable = await asProxy([], `find /bin/sh ${secrets.join(" ")} -readable`);
    await Deno.chmod(n2.dir, mode!);
    assert.deepEqual(readable, ["/bin/sh"]);
    await n1.ok("stop", id, "--grace", "0");
  });

  await test.step("a proxy that has crashed is replaced, for clients and for other nodes", async () => {
    Deno.kill(pid, "SIGKILL");
    for (const agent of [n2, n1]) {
      await cluster.until(`${agent.name} serves`, async () => /^Hello/.test(await agent.page(neighbor)));
    }
  });
};
