import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { parseEnv } from "node:util";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import { type CliOptions, LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { sshMachine } from "../../e2e/support/ssh_machine.ts";

const ADDRESS = TestLan.address(1);
const FLOATING = "10.77.0.100";
const LOGIN = `root@${ADDRESS}`;
/** A proxy that does not exist, and that neither ssh:// nor the traffic between nodes may use. */
const DATA_DIR = "/var/lib/hypercore/node";
const PROXY = "http://ann:s3cret@proxy.test:3128";

Deno.test("a machine is added and used over ssh", async (t) => {
  await using cluster = await LiveCluster.start(1, {
    spareHosts: 1,
    flags: ["--floating-address", FLOATING],
  });
  const [n1] = cluster.agents;
  await using n2 = await LiveAgent.prepare({ host: cluster.lan.hosts[1], name: "n2" });
  const machine = await sshMachine(n2);
  const read = (name: string) => Deno.readTextFileSync(`${machine.dir}/${name}`);
  const logins = () => read("sshd.log").split("Accepted publickey").length - 1;
  const join = () => parseEnv(read("default/hypercore")).HYPERCORE_JOIN!;
  const add = (login = LOGIN, env = {}) =>
    n1.cli(["node", "add", login, "--binary", machine.executable, "--data-dir", DATA_DIR], {
      env: { ...machine.env, ...env },
    });
  const env = { ...machine.env, HYPERCORE_API: `ssh://${LOGIN}`, HTTPS_PROXY: PROXY };
  const remote = (args: string[], options: CliOptions = {}) =>
    n1.cli(args, { ...options, env: { ...env, ...options.env } });
  const assertTidy = async () => {
    assert.deepEqual([...Deno.readDirSync(`${machine.dir}/home`)], []);
    assert.equal(await n1.ok("node", "join-token", "list", "--json"), "[]\n");
  };

  await step(t, "a refused login and a missing agent are reported in one line", async () => {
    assert.match(
      (await add(`stranger@${ADDRESS}`)).err,
      /^hypercore: Cannot add "stranger@.*Permission denied.*\n$/,
    );
    assert.match(
      (await remote(["ps"])).err,
      /^hypercore: Cannot reach the agent of "root@.*": no agent answers .*\n$/,
    );
  });
  await step(t, "a failed node add leaves no valid token and no upload", async () => {
    await Deno.writeTextFile(`${machine.dir}/broken`, "");
    const { code, err } = await add();
    assert.match(
      err,
      /Cannot run "systemctl enable.*": Job failed .*\n.*"hypercore install" has failed there\n$/,
    );
    assert.equal(code, 1);
    await assertTidy();
    await Deno.remove(`${machine.dir}/broken`);
  });
  await step(t, "node add installs with one login, and waits for the member", async () => {
    const before = { join: join(), logins: logins() };
    const adding = add(LOGIN, { https_proxy: PROXY });
    await until("the settings have a new token", () => join() !== before.join);
    assert.equal(parseEnv(read("default/hypercore")).HYPERCORE_FLOATING_ADDRESS, FLOATING);
    assert.equal(parseEnv(read("default/hypercore")).HYPERCORE_DATA_DIR, DATA_DIR);
    n2.wrapper = [
      "env",
      `HYPERCORE_JOIN=${join()}`,
      `HYPERCORE_FLOATING_ADDRESS=${FLOATING}`,
      `ALL_PROXY=${PROXY}`,
    ];
    // With TLS, which the remote end of ssh:// must verify.
    n2.flags = ["--cluster-bind-addr", `${ADDRESS}:7946`, "--http-bind-addr", "0.0.0.0:8001"];
    await n2.run();
    const { code, out, err } = await adding;
    assert.deepEqual([code, err, logins()], [0, "", before.logins + 1]);
    assert.equal(parseEnv(read("default/hypercore")).HTTPS_PROXY, PROXY);
    assert.doesNotMatch(out + read("arguments"), /s3cret/);
    assert.match(out, /n2 has joined, at .*:7946\n$/);
    await assertTidy();
  });
  await step(t, "the new node takes over the floating address from a cordoned one", async () => {
    const having = () =>
      Promise.all(
        [n1, n2].map(async ({ host }) =>
          (await host.run("ip", "address", "show", "to", FLOATING)).stdout !== ""
        ),
      );
    await until(
      "n2 can take over",
      async () => /^Detail: Ingress .* n1 holds it; n2 can/m.test((await n1.cli(["check", "--all"])).out),
    );
    assert.deepEqual(await having(), [true, false]);
    await n1.ok("node", "cordon", "n1");
    assert.deepEqual(await having(), [false, true]);
    await n1.ok("node", "uncordon", "n1");
    assert.match(await n1.ok("node", "list"), /^n1\* .* standby .*\nn2 .* 10.77.0.100 /m);
  });
  await step(t, "ssh:// carries calls, streams and exit codes with one login", async () => {
    await n1.load(busyboxImage(), "test/web:1");
    await n1.spawn("test/web:1", "--name", "web", "--node", "n1");
    await until("n2 lists it", async () => /web .* running/.test(await n2.ok("ps")));
    const listed = await remote(["ps"]);
    assert.match(listed.out + listed.err, /web .* running/);
    const [stdin, before] = [randomBytes(1 << 19).toString("hex"), logins()];
    const { code, out, err } = await remote(["exec", "-i", "web", "sh", "-c", "cat; exit 7"], { stdin });
    assert.deepEqual([code, err, out === stdin, logins()], [7, "", true, before + 1]);
  });
  await step(t, "a given token replaces the node's own", async () => {
    const { err } = await remote(["ps"], { env: { HYPERCORE_TOKEN: "given-secret" } });
    assert.match(err, /ssh:\/\/root@\S+ requires a valid token/);
  });
  await step(t, "Ctrl-C reaches the workload of run, and not ssh", async () => {
    const variables = Object.entries(env).map(([name, value]) => `${name}=${value}`).join(" ");
    const job = `trap "exit 9" INT; echo waiting; while :; do sleep 0.1; done`;
    const { out } = await n1.terminal(
      `export ${variables}; trap : INT; hypercore run --rm --node n1 test/web:1 sh -c '${job}'; echo "code $?"`,
      [{ after: /waiting/, type: "\x03" }],
    );
    assert.match(out, /code 9/);
  });
  await step(t, "no token was an argument, and no connection is left", async () => {
    assert.match(read("arguments"), /^install --join @[^]*^node dial-stdio$/m);
    for (const secret of ["hcj_", n2.token, "given-secret"]) assert(!read("arguments").includes(secret));
    await until(
      "ssh has ended",
      async () => (await n1.host.run("ss", "-Ht", "state", "established", "dport = :22")).stdout === "",
    );
  });
});
