import assert from "node:assert/strict";
import { runCli } from "./testing/run_cli.ts";

Deno.test("invalid input exits with 2 and one line that names flag and value", async () => {
  for (
    const [args, message] of [
      [["spawn", "--image", "a", "--ports", "0:80"], /--ports.*"0" is not a port/],
      [["spawn", "--image", "a", "--ports", "80:1,80:2"], /--ports.*80 is listed twice/],
      [["spawn", "--image", "a", "--cpu", "0"], /--cpu.*"0" is not a CPU count/],
      [["spawn", "--image", "a", "--mem", "-5"], /--mem.*"-5" is not a memory size/],
      [["spawn", "--image", "a", "--env", "NO PE"], /--env.*"NO PE" is not the name/],
      [["spawn", "--image", "a", "--image-ref", "b"], /--image and --image-ref name two images/],
      [["spawn", "--image", "a", "--provider", "docker"], /--provider: "docker" is not one of/],
      [["spawn"], /which image\?/],
      [["stop", "../../etc/shadow"], /id: "..\/..\/etc\/shadow" is not a workload's id or name/],
      [["stop"], /which workload\?/],
      [["list", "--api", "ftp://x"], /--api: "ftp:\/\/x" is not an http, https or ssh URL/],
      [["list", "--api", "x"], /--api: "x" is not host:port/],
      [["attach", "w", "--detach-keys", "ctrl-"], /--detach-keys: "ctrl-" is not a key/],
      [["list", "--nope"], /unknown option '--nope'/],
      [["spawn", "a", "--port", "80:80"], /unknown option '--port'; did you mean --ports\?/],
      [["frobnicate"], /unknown command "frobnicate"; see --help/],
      [["lsit"], /unknown command "lsit"; did you mean list\?/],
      [["pss"], /unknown command "pss"; did you mean ps\?/],
      [["delete", "web"], /unknown command "delete"; did you mean remove\?/],
      [["volume", "move", "data"], /did you mean "hypercore move ID --to NODE"/],
      [["keys", "rotate"], /did you mean gossip keys\?/],
      [["down"], /which application\?/],
      [["rm"], /remove what\?/],
      [["kill", "-s", "LOUD", "web"], /--signal: "LOUD" is not a signal/],
      [["stop", "--timeout", "soon", "web"], /--grace: "soon" is not a time/],
      [["spawn", "a", "-d", "-e", "A=1", "-v", "d:/d", "--cpus", "1", "--memory", "x"], /--mem: "x"/],
      [["port-forward", "db", "1:70000"], /"1:70000" is not PORT or LOCAL:PORT/],
      [["image", "pul"], /unknown command "pul"; did you mean pull\?/],
      [["agent", "--join", "a b"], /--join.*"a b" is not an address to join/],
      [["cluster", "10.0.0.1:79460"], /"10\.0\.0\.1:79460" has a port outside 1 to 65535/],
      [["agent", "--join", "c2hvcnQ=@n1"], /--join.*the gossip key has 5 bytes/],
      [["agent", "--join", "hcj_short@n1"], /--join.*the join token is not complete/],
      [["node", "join-token", "create", "--uses", "0"], /--uses.*"0" is not a whole number from 1/],
      [["node", "join-token", "create", "--ttl", "1ms"], /--ttl.*not between 1000ms and/],
      [["agent", "--join", "TOKEN@n1"], /--join.*"hypercore node join-token create"/],
      [["install", "--dry-run", "--prefix", "usr"], /--prefix: "usr" must be an absolute path/],
      [["agent", "--encrypt", "!"], /--encrypt: the gossip key is not base64/],
      [["agent", "--tag", "hc=2"], /--tag: "hc" is reserved for the agent/],
      [["agent", "--beacon-price", "-1"], /--beacon-price.*"-1" is not a number from 0/],
      [["agent", "--beacon-reputation", "1.1"], /--beacon-reputation.*"1\.1" is not a number from 0 to 1/],
      [["agent", "--beacon-endpoint", "ftp://x"], /--beacon-endpoint.*"ftp:\/\/x" must begin with http/],
      [["agent", "--tag", "arch=arm64"], /--tag: "arch" is reserved for the agent/],
      [["list", "--api-pin", "sha256//x"], /--api-pin.*"sha256\/\/x" is not a pin/],
      [
        ["agent", "--cluster-tls-cert", "c.pem"],
        /--cluster-tls-cert and --cluster-tls-key must be given together/,
      ],
      [["agent", "--data-dir", "x"], /--data-dir: "x" is not an absolute path/],
      [["agent", "--subnet", "10.0.0.1/24"], /--subnet.*bits set beyond/],
      [["agent", "--proof-interval", "60"], /--proof-interval.*"60" is not a time such as/],
      [["agent", "--proof-interval", "1ms"], /--proof-interval.*not between 100ms and 24h/],
      [["agent", "--identity-key", "x"], /--identity-key: "x" is not an absolute path/],
      [["agent", "--log-level", "loud"], /--log-level.*Allowed choices/],
    ] as [string[], RegExp][]
  ) {
    const { code, err, out } = await runCli(args);
    assert.deepEqual([code, out], [2, ""], `${args}: ${err}`);
    assert.match(err.split("\n")[0], message);
    assert.match(err, /^hypercore: /);
  }
});

Deno.test("an invalid value is repeated once, and a secret one not at all", async () => {
  for (
    const [args, message] of [
      [["spawn", "a", "--mem", "lots"], /^hypercore: --mem: "lots" is not a memory size/],
      [["logs", "w", "-n", "x"], /^hypercore: --tail: "x" is not a whole number/],
      [["scale", "shop=2"], /^hypercore: "shop=2" is not APP\/SERVICE=N$/m],
      [["agent", "--join", "c2hvcnQ=@n1"], /^hypercore: --join: the gossip key has 5 bytes/],
      [["completion", "tcsh"], /'tcsh' .* Allowed choices are bash, zsh, fish/],
    ] as [string[], RegExp][]
  ) {
    assert.match((await runCli(args)).err, message);
  }
});

Deno.test("flags override the environment, which overrides the file", async () => {
  const files = { "/c.toml": 'api = "127.0.0.1:3"\ntoken = "x"\nlog-level = "warn"\n' };
  const asked = async (args: string[], env: Record<string, string> = {}) =>
    /answers at ([^;]*);/.exec((await runCli(["list", ...args], { env, files })).err)?.[1];
  const env = { HYPERCORE_API: "127.0.0.1:2" };
  assert.equal(await asked(["--config", "/c.toml", "--api", "127.0.0.1:1"], env), "127.0.0.1:1");
  assert.equal(await asked(["--config", "/c.toml"], env), "127.0.0.1:2");
  assert.equal(await asked(["--config", "/c.toml"]), "127.0.0.1:3");
  assert.equal(await asked([], { HYPERCORE_CONFIG: "/c.toml" }), "127.0.0.1:3");
});

Deno.test("errors in a configuration file name file and key", async () => {
  const read = async (text: string, args = ["agent"]) =>
    await runCli([...args, "--config", "/c.toml"], { files: { "/c.toml": text } });
  for (
    const [text, message] of [
      ["nope = 1", /\/c\.toml: unknown key "nope"/],
      ['subnet = "x"', /\/c\.toml: subnet: "x" is not an IPv4 network/],
      ["insecure = 5", /\/c\.toml: insecure: "5" is neither true nor false/],
      ["data-dir = [1, 2]", /\/c\.toml: data-dir: takes one value/],
      ["tag = { a = 1 }", /\/c\.toml: tag: takes a string/],
      ["= 1", /\/c\.toml:1: Invalid TOML/],
      ['log-level = "loud"', /\/c\.toml: log-level: /],
    ] as [string, RegExp][]
  ) {
    const { code, err } = await read(text);
    assert.equal(code, 2, err);
    assert.match(err, message);
  }
  assert.match((await runCli(["list", "--config", "/none"])).err, /Cannot read the configuration "\/none"/);
  const env = await runCli(["agent"], { env: { HYPERCORE_SUBNET: "x" } });
  assert.match(env.err, /^hypercore: HYPERCORE_SUBNET: "x" is not an IPv4 network/);
});

Deno.test("help and version exit with 0, no command with 2", async () => {
  assert.equal((await runCli(["--help"])).code, 0);
  assert.equal((await runCli(["help", "spawn"])).code, 0);
  assert.match((await runCli(["spawn", "--help"])).out, /--image-ref/);
  assert.match((await runCli(["--version"])).out, /^hypercore \d+\.\d+\.\d+\n/);
  assert.match((await runCli(["version", "--short"])).out, /^\d+\.\d+\.\d+\n$/);
  assert.equal(JSON.parse((await runCli(["version", "--json"])).out).build, "source");
  assert.equal((await runCli([])).code, 2);
});

Deno.test("every flag of the upstream program is accepted", async () => {
  const help = async (...command: string[]) => (await runCli([...command, "--help"])).out;
  const agent = await help("cluster");
  for (
    const flag of [
      "containerd-socket",
      "containerd-ns",
      "grpc-bind-addr",
      "http-bind-addr",
      "cluster-bind-addr",
      "cluster-base-url",
      "cluster-tls-cert",
      "cluster-tls-key",
      "cluster-policy",
      "respawn-on-node-failure",
    ]
  ) {
    assert.ok(agent.includes(`--${flag}`), flag);
  }
  const spawn = await help("cluster", "spawn");
  for (
    const flag of ["grpc-bind-addr", "cpu", "mem", "image-ref", "ports", "env", "policy", "hac", "provider"]
  ) {
    assert.ok(spawn.includes(`--${flag}`), flag);
  }
});

Deno.test("ls and rm are list and remove everywhere", async () => {
  for (const group of ["image", "token", "node join-token", "volume", "secret", "context"]) {
    assert.match((await runCli([...group.split(" "), "--help"])).out, /list, ls .*remove, rm /s);
  }
});
