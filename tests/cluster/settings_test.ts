import assert from "node:assert/strict";
import {
  type RecoveredRecordsOptions,
  recoverRecords,
  savedRecords,
} from "../../agent/operations/offsite/saved_records.ts";
import { CertificateRecords } from "../../agent/network/certificates/certificate_records.ts";
import { pem } from "../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../agent/cluster/peer/make_certificate.ts";
import type { SettingValues } from "../../agent/config.ts";
import { FakeProxy } from "../../agent/workloads/testing.ts";
import { type CliWorld, runCli } from "../../cli/testing/run_cli.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { fake } from "../support/fake.ts";
import { until } from "../support/until.ts";
import {
  isolate,
  NO_IMAGES,
  startNodes,
  type TestNode,
  type TestNodeOptions,
  untilRecordsAgree,
} from "./nodes.ts";

const LOCAL = "the-token-of-this-test";
const BALANCER = "192.0.2.0/24";
const DAY_MS = 86_400_000;

/** Runs a command on a node. Its output has both streams. */
async function run(
  { running }: TestNode,
  command: string,
  { token = LOCAL, ...world }: CliWorld & { token?: string } = {},
) {
  const api = `http://127.0.0.1:${running.apiAddress.port}`;
  const { code, out, err } = await runCli([...command.split(" "), "--api", api, "--token", token], world);
  return { code, output: err + out };
}

/** Like {@linkcode run}, for a command that must succeed. Returns its output. */
async function ok(...args: Parameters<typeof run>): Promise<string> {
  const { code, output } = await run(...args);
  assert.equal(code, 0, output);
  return output;
}

/** Returns a new token with these flags. */
async function tokenOf(node: TestNode, flags: string): Promise<{ token: string }> {
  return {
    token: JSON.parse((await ok(node, `token create ${flags} --json`)).replace(/^note: .*/gm, "")).token,
  };
}

/** The fakes of a node that show which settings it has applied. */
class Machine {
  readonly proxy = new FakeProxy();
  mirrors = {};

  options(config: TestNodeOptions["config"] = {}, cluster: TestNodeOptions["cluster"] = {}): TestNodeOptions {
    const images = { ...NO_IMAGES, useMirrors: (mirrors: object) => this.mirrors = mirrors };
    const parts = { token: LOCAL, proxy: this.proxy, images };
    return { isEnrolled: true, config, cluster: { key: new Uint8Array(32), ...cluster }, parts };
  }
}

Deno.test("the cluster's settings hold on all nodes, until their writer is revoked", async (t) => {
  await using stack = new AsyncDisposableStack();
  const machines = {
    n1: new Machine(),
    n2: new Machine(),
    n3: new Machine(),
    n4: new Machine(),
    n5: new Machine(),
  };
  const start = async (
    name: keyof typeof machines,
    { settings = {}, through }: { settings?: SettingValues; through?: TestNode } = {},
  ) => {
    const [joinToken, address] = through
      ? JSON.parse(await ok(through, "node join-token create --json")).join.split("@")
      : [];
    const options = machines[name].options({ settings }, through && { joinToken, joins: [address] });
    return stack.use(await startNodes([name], () => options)).nodes[0];
  };
  const n1 = await start("n1");
  const n2 = await start("n2", { through: n1, settings: { "cluster-base-url": ["localhost"] } });
  const n3 = await start("n3", { through: n1, settings: { hsts: ["1h"] } });
  await until(
    "all know each other",
    () =>
      [n1, n2, n3].every(({ running }) =>
        running.cluster.core.nodes().filter(({ header }) => header).length === 3
      ),
  );
  const sites = (name: keyof typeof machines) => machines[name].proxy.siteSettings;
  const finding = async () =>
    JSON.parse((await run(n2, "check --json")).output).findings.find(({ topic }: { topic: string }) =>
      topic === "settings"
    )?.text;
  await ok(n2, "spawn --image web:1 --name web --ports 80:8080 --node n2");
  await ok(n2, "spawn --image web:1 --name shop --ports 80:8080 --domain shop.example.org --node n2");

  await t.step("a change is applied on all nodes when the command ends", async () => {
    assert.equal(
      await ok(n1, `settings set trusted-proxy ${BALANCER},::1`),
      `trusted-proxy is ${BALANCER} ::1\n`,
    );
    await ok(n1, "settings set cluster-base-url Apps.example.org");
    await ok(n2, "settings set registry-mirror docker.io=https://a.test docker.io=https://b.test");
    for (const name of ["n1", "n2", "n3"] as const) {
      assert.deepEqual(
        [sites(name).baseDomain, sites(name).trustedProxies],
        ["apps.example.org", [
          BALANCER,
          "::1",
        ]],
      );
      assert.deepEqual(machines[name].mirrors, { "docker.io": ["https://a.test", "https://b.test"] });
    }
    await until(
      "the URLs have changed",
      async () => (await ok(n3, "list --json")).includes("http://web.apps.example.org"),
    );
    assert.equal(await ok(n3, "settings unset registry-mirror"), "registry-mirror is not set\n");
    assert.deepEqual(machines.n1.mirrors, {});
  });

  await t.step("a node's flag wins, and check names the node unless the values are equal", async () => {
    assert.match(await finding(), /: --hsts on n3$/);
    assert.equal(await ok(n1, "settings set hsts 60m"), "hsts is 1h\n");
    assert.equal(await finding(), undefined);
    assert.match(
      await ok(n1, "settings set hsts 365d"),
      /^warning: the agent's own --hsts overrides this setting on n3;/,
    );
    assert.deepEqual([sites("n2").hstsSeconds, sites("n3").hstsSeconds], [365 * 86_400, 3_600]);
    assert.match(await finding(), /: --hsts on n3$/);
    assert.match(await ok(n2, "settings"), /^hsts +365d +overridden by an agent flag on n3$/m);
  });

  await t.step("a wrong value, a path of a machine and a lower role change nothing", async () => {
    await ok(n2, "settings set acme-eab ann:c2VjcmV0");
    const before = await ok(n2, "settings");
    const refusals: [string, RegExp][] = [
      ["acme-dns-command /bin/sh", /the settings of the cluster are acme, .*belong to one agent/],
      ["acme http://ca.test", /nor the https:\/\/ URL/],
      ["hsts 1d 2d", /it takes one value/],
      ["trusted-proxy 10.0.0.0/8 lb", /"lb" is not an IP network/],
      [`trusted-proxy ${Array.from({ length: 257 }, (_, n) => `::${n}`)}`, /at most 256 values/],
      [
        "registry-mirror docker.io=http://mirror.test",
        /plain HTTP to mirror.test cannot be allowed for the whole cluster/,
      ],
      ["registry-mirror docker.io=https://ann:pw@mirror.test", /must not contain a password/],
      ["cluster-base-url example.org", /a workload has the domain "shop.example.org"/],
    ];
    for (const [args, reason] of refusals) {
      const { code, output } = await run(n2, `settings set ${args}`);
      assert(code !== 0 && reason.test(output), output);
    }
    const [operator, scoped] = [
      await tokenOf(n2, "op --role operate"),
      await tokenOf(n2, "ci --role operate --scope shop"),
    ];
    assert.match((await run(n2, "settings unset hsts", operator)).output, /needs the role "admin"/);
    for (const command of ["settings", "settings unset hsts"]) {
      assert.notEqual((await run(n2, command, scoped)).code, 0);
    }
    assert.equal(await ok(n2, "settings", operator), before);
    assert.match(before, /^acme-eab +ann:…/m);
    assert.doesNotMatch(before + await ok(n2, "audit --json"), /c2VjcmV0/);
  });

  await t.step("a node that joins never serves as if no proxy were trusted", async () => {
    const { proxy } = machines.n4, applied: unknown[] = [], set = proxy.setSiteSettings.bind(proxy);
    proxy.setSiteSettings = (settings) => (applied.push(settings.trustedProxies), set(settings));
    await using _joined = await start("n4", { through: n2 });
    await until(
      "it has the settings",
      () => sites("n4").hstsSeconds && sites("n4").trustedProxies !== "unknown",
    );
    assert.deepEqual(
      new Set(applied.map(String)).difference(new Set(["unknown"])),
      new Set([`${BALANCER},::1`]),
    );
  });

  await t.step("a revocation suspends them, and visitors keep their certificates and names", async () => {
    const key = makeKey(),
      [notBefore, notAfter] = [-DAY_MS, 90 * DAY_MS].map((ms) => new Date(Date.now() + ms));
    const chain = pem(
      "CERTIFICATE",
      makeCertificate({ key, names: ["shop.example.org"], notBefore, notAfter }),
    );
    await new CertificateRecords(n1.running.records).putCertificate("shop.example.org", { chain, key });
    // A node that had the authority before the certificate would try to order one.
    await untilRecordsAgree([n1, n2, n3]);
    assert.match(await ok(n1, "settings set acme https://127.0.0.1:1/directory"), /not confirmed by n4/);
    await untilRecordsAgree([n1, n2, n3]);
    assert.match(await ok(n3, "certificates"), /^shop.example.org .* ok$/m);
    isolate(n1, [n2, n3]);
    assert.match((await run(n2, "node revoke n1")).output, /setting\/trusted-proxy: 192\.0\.2\.0/);
    await untilRecordsAgree([n2, n3]);
    await until("the proxy has the certificate", () => machines.n2.proxy.certificates.length === 1);
    assert.deepEqual(sites("n2"), {
      baseDomain: "localhost",
      suspendedBaseDomain: "apps.example.org",
      areUrlsPublic: true,
      e2bHosts: undefined,
      hstsSeconds: undefined,
      trustedProxies: "unknown",
    });
    assert.match(await ok(n3, "certificates"), /not renewed: the setting acme is quarantined/);
    assert.match(await ok(n3, "settings"), /^hsts +365d +quarantined/m);
  });

  await t.step("a recovery keeps the new cluster's settings, and the others stay suspended", async () => {
    const n5 = await start("n5");
    assert.deepEqual(sites("n5").trustedProxies, []);
    await ok(n5, "settings set hsts 1d");
    const saved = savedRecords(n2.running.records).filter(({ key }) => key.startsWith("setting/"));
    await recoverRecords(saved, fake<RecoveredRecordsOptions>({ records: n5.running.records }));
    assert.deepEqual([sites("n5").hstsSeconds, sites("n5").trustedProxies], [86_400, "unknown"]);
    assert.match(await ok(n5, "settings"), /^acme-eab +ann:… +-$/m);
    await ok(n5, `node confirm ${n1.identity.nodeId} setting/trusted-proxy`);
    assert.deepEqual(sites("n5").trustedProxies, [BALANCER, "::1"]);
  });

  await t.step("the trusted proxies cannot be discarded, but replaced", async () => {
    assert.match(
      (await run(n2, "node discard n1")).output,
      /Cannot discard "setting\/trusted-proxy".*settings set/,
    );
    await ok(n2, "node confirm n1 setting/acme");
    assert.match(await ok(n2, "certificates"), /^shop.example.org .* ok$/m);
    await ok(n2, "settings set trusted-proxy 198.51.100.7");
    await ok(n2, "node discard n1");
    await untilRecordsAgree([n2, n3]);
    assert.deepEqual(
      [sites("n3").trustedProxies, sites("n3").suspendedBaseDomain],
      [["198.51.100.7"], undefined],
    );
  });
});

Deno.test("the first up with a domain offers HTTPS, whose terms --yes does not accept", async () => {
  await using stack = new AsyncDisposableStack();
  const cwd = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const options = new Machine().options();
  const { nodes: [n1] } = stack.use(await startNodes(["n1"], () => options));
  n1.engine.onExec = withoutShell();
  // tests/long/tutorial/ accepts the terms, with a stand-in for the authority.
  let count = 0;
  const up = (domain: string, { answer = "y", flags = "", token = LOCAL, terminal = true } = {}) => {
    const web = {
      "image": "web:1",
      "ports": ["8080"],
      "healthcheck": { test: ["CMD", "true"] },
      "x-hypercore": { domains: [domain] },
    };
    Deno.writeTextFileSync(
      `${cwd}/compose.yaml`,
      JSON.stringify({ name: `shop-${++count}`, services: { web } }),
    );
    const stdin = ReadableStream.from([new TextEncoder().encode(`${answer}\n`)]);
    return run(n1, `up${flags}`, { cwd, stdin, terminal, token, env: { XDG_STATE_HOME: cwd } });
  };
  const outcome = async (...args: Parameters<typeof up>) => {
    const { code, output } = await up(...args);
    assert.equal(code, 0, output);
    return [/Accept these terms/.test(output) && "asked", /note: there is no HTTPS/.test(output) && "noted"]
      .filter(Boolean);
  };
  assert.deepEqual(await outcome("shop.test"), []);
  assert.deepEqual(await outcome("z.example.org", { flags: " --dry-run" }), []);
  assert.deepEqual(await outcome("a.example.org", { flags: " --yes" }), ["noted"]);
  assert.deepEqual(await outcome("b.example.org", { terminal: false }), ["noted"]);
  assert.deepEqual(await outcome("c.example.org", await tokenOf(n1, "op --role operate")), ["noted"]);
  const scoped = await tokenOf(n1, "ci --role operate --scope shop-* --image web --domain d.example.org");
  assert.deepEqual(await outcome("d.example.org", scoped), []);
  assert.deepEqual(await outcome("e.example.org", { answer: "n" }), ["asked", "noted"]);
  count--;
  assert.deepEqual(await outcome("e.example.org", { flags: " --yes" }), [], "the domain is not new");
  assert.match(await ok(n1, "settings"), /^acme +- /m);
  assert.match(await ok(n1, "certificates"), /no HTTPS: no certificate authority is set/);
});

Deno.test("a node that joins has the first node's base URL and respawn", async (t) => {
  await using stack = new AsyncDisposableStack();
  const machines = new Map<TestNode, Machine>();
  const start = async (name: string, settings: SettingValues, through?: TestNode) => {
    const [joinToken, address] = through
      ? JSON.parse(await ok(through, "node join-token create --json")).join.split("@")
      : [];
    const machine = new Machine();
    const options = machine.options(
      { settings },
      { respawn: true, ...through && { joinToken, joins: [address] } },
    );
    const [node] = stack.use(await startNodes([name], () => options)).nodes;
    machines.set(node, machine);
    return node;
  };
  const n1 = await start("n1", { "cluster-base-url": ["localhost"], "respawn-on-node-failure": ["false"] });
  const n2 = await start("n2", {}, n1);
  const n3 = await start("n3", { "cluster-base-url": ["own.test"], "respawn-on-node-failure": ["true"] }, n1);
  await untilRecordsAgree([n1, n2, n3]);
  const sites = () =>
    Array.from(
      machines.values(),
      ({ proxy }) => [proxy.siteSettings.baseDomain, proxy.siteSettings.areUrlsPublic],
    );
  const untilRespawning = (names: string) =>
    until(
      `n1 knows that ${names} respawn`,
      () =>
        [...n1.running.cluster.membership.members().values()].filter(({ tags }) => tags.respawn === "1")
          .map(({ name }) => name).sort().join() === names,
    );

  await t.step("its own flags win, and check names it", async () => {
    await untilRespawning("n3");
    assert.deepEqual(sites(), [["localhost", false], ["localhost", false], ["own.test", true]]);
    assert.match(await ok(n2, "node info"), /^respawn +only replicas/m);
    await until(
      "check names n3",
      async () =>
        /: --cluster-base-url on n3; --respawn-on-node-failure on n3"/.test(
          (await run(n2, "check --json")).output,
        ),
    );
  });

  await t.step("a setting wins over the first node's flag, until it is unset", async () => {
    assert.match(await ok(n2, "settings set respawn-on-node-failure true"), /overrides this setting on n1;/);
    await untilRespawning("n2,n3");
    assert.match(await ok(n2, "node info"), /^respawn +all workloads/m);
    await ok(n2, "settings unset respawn-on-node-failure");
    await untilRespawning("n3");
  });

  await t.step("localhost outlasts the revocation of the first node", async () => {
    isolate(n1, [n2, n3]);
    assert.match((await run(n2, "node revoke n1")).output, /first-node\/respawn-on-node-failure: false/);
    assert.deepEqual(sites()[1], ["localhost", false]);
  });
});
