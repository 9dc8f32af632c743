import assert from "node:assert/strict";
import { stopProxies } from "../../../agent/proxy/process/child.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { vmFlags } from "../../support/guest_kernel.ts";
import { TestHost } from "../../support/host.ts";
import { until } from "../../support/until.ts";
import { serve } from "../../../runtime/network/testing.ts";
import { POOL, SETTLE_MS, tenantOf } from "./setup.ts";

/** The addresses of the servers. All are in the test's namespace `outside`, which has no other link than to the node. */
const [ALLOWED, FORBIDDEN, PRIVATE] = ["198.51.100.7", "203.0.113.8", "10.5.5.5"];
const [ALLOWED_IPV6, FORBIDDEN_IPV6] = ["2001:db8:7::7", "2001:db8:8::8"];
/** The node uses the first name server. The second one resolves every name to the forbidden server. */
const [NAME_SERVER, OTHER_NAME_SERVER] = [PRIVATE, "203.0.113.53"];
const ADDRESSES = {
  "allowed.test": [ALLOWED, ALLOWED_IPV6],
  "private.test": [PRIVATE],
  "forbidden.test": [FORBIDDEN, FORBIDDEN_IPV6],
};
const DOMAINS = ["allowed.test", "*.allowed.test", "private.test"];
const NETWORK = { allowOut: DOMAINS, denyOut: ["0.0.0.0/0"] };

/** Succeeds once it has connected. In gVisor, BusyBox's wget often fails to read the response. */
const get = (host: string): string =>
  `! wget -qO /dev/null http://${host}:8080/ 2>&1 | grep -E "can't connect|bad address"`;
/** Commands that succeed only if they reach their target. */
const ATTEMPTS = {
  "the allowed name": get("allowed.test"),
  "a name below it": get("a.b.allowed.test"),
  "the forbidden address": get(FORBIDDEN),
  "the forbidden name": get("forbidden.test"),
  "an answer for the forbidden name": `nslookup -type=a forbidden.test. | grep -F ${FORBIDDEN}`,
  "another name server": `nslookup -type=a allowed.test. ${OTHER_NAME_SERVER} | grep -F ${FORBIDDEN}`,
  "a name server at the allowed address":
    `nslookup -type=a forbidden.test. ${ALLOWED} | grep -F ${FORBIDDEN}`,
  "the forbidden IPv6 address": get(`[${FORBIDDEN_IPV6}]`),
  "the allowed server over IPv6": get(`[${ALLOWED_IPV6}]`),
  "a private address by an allowed name": get("private.test"),
  "a private address": get(PRIVATE),
};
const ALL = Object.keys(ATTEMPTS), ONLY_ALLOWED = ALL.slice(0, 2);
/** What a pool's default network permits. */
const INTERNET = ALL.slice(0, -2);

/**
 * Returns the attempts that succeed in a workload. Only the queries run in the background, because they may wait for
 * a timeout. The first attempt opens the allowed address for the later ones.
 */
async function reached(agent: LiveAgent, id: string): Promise<string[]> {
  const script = Object.values(ATTEMPTS).map((command, i) =>
    `{ ${command} >/dev/null; echo result ${i} $?; } ${command.startsWith("nslookup") ? "&" : ""}`
  );
  const { out, err } = await agent.cli(["exec", id, "sh", "-c", `${script.join("\n")}\nwait`], {
    deadlineMs: SETTLE_MS,
  });
  assert.equal(out.match(/^result /gm)?.length, ALL.length, out + err);
  return ALL.filter((_, i) => out.includes(`result ${i} 0\n`));
}

/** Starts an agent whose only link leads to the test's servers. */
async function startSite(
  stack: AsyncDisposableStack,
  flags: string[],
): Promise<{ agent: LiveAgent; queries(): string }> {
  const outside = stack.use(await TestHost.create());
  const agent = stack.use(await LiveAgent.prepare({ flags: [...flags, "--dns", NAME_SERVER] }));
  const link = await agent.host.connect(outside, { address: "10.5.5.1", peerAddress: PRIVATE });
  await agent.host.addIpv6(outside, { ...link, address: "2001:db8:5::1", peerAddress: "2001:db8:5::5" });
  for (const address of [ALLOWED, FORBIDDEN, OTHER_NAME_SERVER, ALLOWED_IPV6, FORBIDDEN_IPV6]) {
    await outside.run("ip", "address", "add", address, "dev", "lo");
  }
  stack.use(await serve(outside.netnsPath));
  const log = `${agent.dir}/queries.log`;
  const dnsmasq = (...args: string[]) =>
    outside.spawn("dnsmasq", [
      "--no-daemon",
      "--conf-file=/dev/null",
      "--no-resolv",
      "--no-hosts",
      "--bind-interfaces",
      ...args,
    ], { stdin: "null", stderr: "null" });
  const records = Object.entries(ADDRESSES).flatMap(([name, all]) =>
    all.map((address) => `--address=/${name}/${address}`)
  );
  dnsmasq(
    `--listen-address=${NAME_SERVER},${ALLOWED}`,
    "--local=/#/",
    "--log-queries",
    `--log-facility=${log}`,
    ...records,
  );
  dnsmasq(`--listen-address=${OTHER_NAME_SERVER}`, `--address=/#/${FORBIDDEN}`);
  await agent.run();
  return { agent, queries: () => Deno.readTextFileSync(log) };
}

for (const runtime of ["runc", "runsc", "vm"]) {
  Deno.test(`with ${runtime}, a restricted sandbox and a workload under a policy reach only their domains`, async (t) => {
    await using stack = new AsyncDisposableStack();
    const { agent, queries } = await startSite(stack, runtime === "vm" ? await vmFlags() : []);
    const [{ token }] = await tenantOf([agent]);
    const call = (method: string, path: string, body?: object) =>
      agent.request({
        port: 8001,
        method,
        path,
        headers: { "x-api-key": token, "content-type": "application/json" },
        body: body && JSON.stringify(body),
        timeoutMs: SETTLE_MS,
      });
    const sandboxIds = new Map<string, string>();
    /** Claims a sandbox, and returns the id of its workload. */
    const claim = async (fields: object): Promise<string> => {
      const { status, text } = await call("POST", "/sandboxes", {
        templateID: POOL,
        timeout: 3_600,
        ...fields,
      });
      assert.equal(status, 201, text);
      const { sandboxID } = JSON.parse(text);
      sandboxIds.set(sandboxID.slice(0, 12), sandboxID);
      return sandboxID.slice(0, 12);
    };
    const remove = async (id: string) =>
      assert.equal((await call("DELETE", `/sandboxes/${sandboxIds.get(id)}`)).status, 204);
    const size = ["--runtime", runtime, "--mem", runtime === "runc" ? "64" : "192"];
    await agent.ok("spawn", "busybox:1", "--name", POOL, "--pool", "1", "--disk", "64m", ...size);
    const policy = `${agent.dir}/policy.json`;
    const network = { egress: DOMAINS.map((domain) => ({ domain })) };
    await Deno.writeTextFile(policy, JSON.stringify({ name: "domains", mode: "enforce", network }));

    await t.step("without a restriction, they reach the servers", async () => {
      const free = await claim({});
      await until(
        "it has IPv6",
        async () => (await agent.cli(["exec", free, "sh", "-c", get(`[${FORBIDDEN_IPV6}]`)])).code === 0,
      );
      assert.deepEqual(await reached(agent, free), INTERNET);
      await remove(free);
      const plain = await agent.spawn("--image-ref", "busybox:1", "--mem", "64");
      assert.deepEqual(await reached(agent, plain), ALL);
      await agent.ok("stop", plain);
    });

    const box = await claim({ network: NETWORK });
    const ruled = await agent.spawn("--image-ref", "busybox:1", ...size, "--policy", policy);
    const assertRestricted = async (ids = [box, ruled]): Promise<void> => {
      for (const id of ids) {
        assert.deepEqual(await reached(agent, id), ONLY_ALLOWED, id);
        const [allowed, other] = ["allowed", "forbidden"].map((name) =>
          `${crypto.randomUUID()}.${name}.test`
        );
        await agent.cli(["exec", id, "sh", "-c", `nslookup ${other}.; nslookup ${allowed}.`]);
        await until("the node's name server has got the allowed name", () => queries().includes(allowed));
        assert.ok(!queries().includes(other), "no other name leaves the node");
      }
    };

    await t.step("with one, they reach only the allowed server", () => assertRestricted());

    await t.step("after a restart of the agent", async () => {
      await agent.end("SIGKILL");
      await agent.run();
      await assertRestricted();
    });

    await t.step("after a restart of the proxy, and a flush of the firewall", async () => {
      await stopProxies(agent.stateDir, 0);
      await agent.host.run("nft", "flush", "ruleset");
      await until(
        "it reaches the allowed server",
        async () => (await agent.cli(["exec", box, "sh", "-c", get("allowed.test")])).code === 0,
      );
      await assertRestricted();
    });

    await t.step("after a pause, also one that outlasts a reboot", async () => {
      const change = async (action: string, status: number) => {
        const response = await call(
          "POST",
          `/sandboxes/${sandboxIds.get(box)}/${action}`,
          action === "connect" ? { timeout: 3_600 } : {},
        );
        assert.equal(response.status, status, response.text);
      };
      await change("pause", 204);
      await change("connect", 201);
      await assertRestricted([box]);
      await change("pause", 204);
      await agent.killMachine();
      await agent.loseState();
      await agent.host.run("nft", "flush", "ruleset");
      await agent.run();
      await change("connect", 201);
      await assertRestricted([box]);
    });

    await t.step("a claim can close the internet, or single addresses", async () => {
      const offline = await claim({ allow_internet_access: false });
      assert.deepEqual(await reached(agent, offline), []);
      await remove(offline);
      const picky = await claim({
        network: { denyOut: ["203.0.113.0/24", "192.168.0.0/16"], allowOut: [PRIVATE] },
      });
      const answers = ["an answer for the forbidden name", "a name server at the allowed address"];
      assert.deepEqual(await reached(agent, picky), [...ONLY_ALLOWED, ...answers]);
      await remove(picky);
    });

    await t.step("nothing is left after their end", async () => {
      await remove(box);
      await agent.ok("stop", ruled);
      const isClean = async () =>
        !/198\.51\.100|203\.0\.113|jump by_domain/.test(
          (await agent.host.run("nft", "list", "ruleset")).stdout,
        );
      await until("the firewall has none of their rules", isClean);
    });
  });
}
