import assert from "node:assert/strict";
import { PROXY_VARIABLES } from "../../../runtime/lib/proxy_settings.ts";
import { TestHost } from "../../support/host.ts";
import { ownEtcFiles } from "../../support/machine_names.ts";
import { Pebble } from "../../support/pebble.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { invocation } from "../../e2e/support/deno_args.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";

const [NODE, GATE] = ["10.6.0.1", "10.6.0.2"];
/** Address of the ACME server, to which the node has no route. */
const FAR = "198.51.100.1";
const PASSWORD = "s3cret";
const PROXY = `http://ann:${PASSWORD}@${GATE}:3128`;
/** Names that only the proxy resolves. */
const HOSTS = `127.0.0.1 registry.outside.test token.outside.test www.outside.test\n${NODE} n1\n`;

/** Creates a certificate authority in `$0/authorities`, and a certificate for the servers. */
const CERTIFICATES =
  `cd $0; mkdir authorities; new="openssl req -x509 -days 2 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
$new -subj /CN=company -keyout ca.key -out authorities/company.crt; openssl rehash authorities
$new -subj /CN=server -keyout key.pem -out cert.pem -CA authorities/company.crt -CAkey ca.key \
  -addext basicConstraints=CA:FALSE -addext 'subjectAltName=DNS:*.outside.test,IP:${GATE}'`;
const INSTALL_AUTHORITY =
  `mount -t tmpfs tmpfs /etc/ssl/certs; mount --bind $0/authorities /usr/local/share/ca-certificates
update-ca-certificates --certsconf /dev/null --hooksdir /nonexistent`;
const DNS_COMMAND = `#!/bin/sh
[ "$1" != present ] || exec curl -fsS -d '{"host": "'$2'", "value": "'$3'"}' http://${FAR}:8055/set-txt\n`;

/** Starts tinyproxy, and the servers of outside_servers.ts behind it. Their files are in `dir`. */
async function startOutside(outside: TestHost, dir: string): Promise<{ reference: string; key: string }> {
  await outside.run("sh", "-ec", CERTIFICATES, dir);
  await outside.run("ip", "address", "add", FAR, "dev", "lo");
  await ownEtcFiles(outside, { dir, files: { hosts: HOSTS } });
  await Deno.writeTextFile(
    `${dir}/tinyproxy.conf`,
    `Port 3128\nBasicAuth ann ${PASSWORD}\nLogLevel Connect\nLogFile "${dir}/proxy.log"\n`,
  );
  outside.spawn("tinyproxy", ["-d", "-c", `${dir}/tinyproxy.conf`], { stdin: "null" });
  const servers = new URL("./outside_servers.ts", import.meta.url).pathname;
  outside.spawn(Deno.execPath(), ["run", "-A", "--no-check", servers, dir], { stdin: "null" });
  await until("the proxy listens", async () => (await outside.run("ss", "-Hltn")).stdout.includes(":3128"));
  return JSON.parse(
    await until("the servers run", () => Deno.readTextFile(`${dir}/image.json`).catch(() => "")),
  );
}

Deno.test("a node reaches the outside through a proxy, and trusts its company's authority", async (t) => {
  await using host = await TestHost.create({ ownMounts: true });
  await using outside = await TestHost.create({ ownMounts: true });
  await host.connect(outside, { address: NODE, peerAddress: GATE, isDefault: false });
  await using pebble = await Pebble.create({ address: FAR });
  await using agent = await LiveAgent.prepare({ host });
  const { dir } = agent, read = (name: string) => Deno.readTextFile(`${dir}/${name}`).catch(() => "");
  const image = await startOutside(outside, dir);
  await pebble.run(outside);
  await host.run("sh", "-ec", INSTALL_AUTHORITY, dir);
  await Deno.writeTextFile(`${dir}/dns`, DNS_COMMAND, { mode: 0o755 });
  agent.flags = [
    ...[...pebble.flags, "--acme-dns-command", `${dir}/dns`, "--cluster-base-url", "apps.example.org"],
    ...["--grpc-bind-addr", "0.0.0.0:8000", "--http-bind-addr", "0.0.0.0:8001"],
    ...["--beacon-endpoint", "https://www.outside.test"],
  ];
  const start = (...variables: string[]) => {
    const unset = [...PROXY_VARIABLES, "SSL_CERT_FILE", "SSL_CERT_DIR"].flatMap((name) => ["-u", name]);
    agent.wrapper = ["env", ...unset, "DENO_NO_UPDATE_CHECK=1", ...variables];
    return agent.run();
  };
  /** Runs a program on the node with only these variables, and those that Deno needs. */
  const run = ([program, args]: [string, string[]], env: Record<string, string>) => {
    const cache = ["HOME", "DENO_DIR"].filter((name) => Deno.env.has(name)).map((
      name,
    ) => [name, Deno.env.get(name)]);
    return host.runCommand({
      program,
      args,
      env: { ...Object.fromEntries(cache), DENO_NO_UPDATE_CHECK: "1", ...env },
      timeoutMs: DEADLINE_MS,
    });
  };
  const list = (api: string, env: Record<string, string>) =>
    run(invocation(["list", "--api", `https://${api}`]), env);
  /** Reports whether a command trusts the certificate of the servers, which have no API. */
  const isTrusted = async (env: Record<string, string>) => {
    await Deno.writeTextFile(`${dir}/requests`, "");
    await list("www.outside.test", env);
    return (await read("requests")).includes("/List");
  };
  const setWebhook = async (url: string) =>
    assert.equal((await agent.cli(["webhook", "set"], { stdin: url })).err, "");
  await start(`HTTPS_PROXY=${PROXY}`, `HTTP_PROXY=${PROXY}`, "NO_PROXY=*.lan,10.6.0.0/24");

  await t.step("images, their tokens and signatures, but not health checks or workloads", async () => {
    const permissions = { required_signatures: { "**": { release: image.key } } };
    await Deno.writeTextFile(
      `${dir}/signed.json`,
      JSON.stringify({ name: "signed", mode: "enforce", permissions }),
    );
    const flags = [
      "--policy",
      `${dir}/signed.json`,
      "--volume",
      "data:/data",
      "--ports",
      "8080:8080",
      "--health-http",
      "/",
      "--health-interval",
      "1s",
    ];
    const id = await agent.spawn(image.reference, "--mem", "64", ...flags);
    await until("it is healthy", async () => /\bhealthy/.test(await agent.ok("list")));
    assert.doesNotMatch(await agent.ok("exec", id, "env"), /proxy/i);
  });

  await t.step("certificates, the DNS program, the beacon registry and webhooks", async () => {
    await setWebhook("https://www.outside.test/hook");
    await setWebhook(`https://${GATE}/direct`);
    await until("it has a certificate", () => pebble.issued());
    await until("it has registered", async () => (await read("requests")).includes("/register\n"));
  });

  await t.step("offsite backups", async () => {
    await agent.ok("backup", "offsite", "set", "rest:https://www.outside.test/restic/");
    await agent.ok("backup", "offsite", "backup");
  });

  await t.step("commands for a remote agent, and apt", async () => {
    const api = "n1:8000",
      token = (await agent.ok("token", "create", "ann", "--role", "read")).trim();
    const listed = await list(api, { HYPERCORE_TOKEN: token, https_proxy: PROXY });
    assert.match(listed.stdout + listed.stderr, /running/);
    assert.ok(await isTrusted({ HTTPS_PROXY: PROXY }));
    const refused = await list(api, { HTTPS_PROXY: PROXY.replace("ann", "bob") });
    assert.match(
      refused.stderr,
      /the proxy 10.6.0.2:3128 cannot connect to that address \(status 40[17]\); .* NO_PROXY/,
    );
    assert.ok(!refused.stderr.includes(PASSWORD));
    await Deno.writeTextFile(`${dir}/apt.conf`, 'Dir::Etc::Parts "/nonexistent"; APT::Sandbox::User "root";');
    const script = `
      import { aptOutput } from "${import.meta.resolve("../../../cli/commands/install/apt.ts")}";
      import { runCommand as run } from "${import.meta.resolve("../../../runtime/lib/command.ts")}";
      await aptOutput({ run }, ["/usr/lib/apt/apt-helper", "download-file", "https://www.outside.test/deb", "${dir}/deb"]);`;
    const { stderr } = await run([Deno.execPath(), ["eval", script]], {
      HTTPS_PROXY: PROXY,
      APT_CONFIG: `${dir}/apt.conf`,
    });
    assert.equal(await read("deb"), "ok", stderr);
  });

  await t.step("with lower-case variables and SSL_CERT_DIR, also in restic's sandbox", async () => {
    await agent.end("SIGTERM");
    await host.run("umount", "/etc/ssl/certs");
    const env = { https_proxy: PROXY, SSL_CERT_DIR: `${dir}/authorities` };
    await start(...Object.entries(env).map((pair) => pair.join("=")));
    await setWebhook("https://www.outside.test/hook");
    await agent.ok("backup", "offsite", "restore", "data", "--as", "restored");
    assert.deepEqual([await isTrusted({ https_proxy: PROXY }), await isTrusted(env)], [false, true]);
  });

  await t.step("nothing else has passed the proxy, and the log has no password", async () => {
    const hosts = (await read("proxy.log")).matchAll(/Request \(.*\): \w+ (?:http:\/\/)?([^:/ ]+)/g);
    const expected = [FAR, "n1", ...["registry", "token", "www"].map((name) => `${name}.outside.test`)];
    assert.deepEqual([...new Set(hosts.map(([, name]) => name))].sort(), expected);
    const log = await Deno.readTextFile(agent.logFile);
    assert.ok(log.includes(`proxy=${GATE}:3128`) && !log.includes(PASSWORD), log);
  });
});
