// The way in with three agents and a client on one LAN: floating addresses, and DNS records in BIND by the program of docs/guides/domains.md.
import assert from "node:assert/strict";
import { debianLayer } from "../support/debian_layer.ts";
import { codeBlocks } from "../support/documents.ts";
import type { TestHost } from "../support/host.ts";
import { busyboxImage } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { localRequest } from "../support/local_request.ts";
import { until } from "../support/until.ts";
import { listedMembers } from "../e2e/support/listed.ts";
import { LiveAgent } from "../e2e/support/live_agent.ts";
import { isWhole, joinAddress, step } from "../e2e/support/live_cluster.ts";

const [IPV4, IPV6, FORMER] = ["10.77.0.100", "fd77::100", "10.77.0.99"];
const CLIENT = 3;
const DOMAIN = "shop.example.org";

/** Echoes at the published port 7 of TCP and UDP on each node, and at port 8 on n3. Port 9 keeps n3 from attracting the addresses. */
const COMPOSE = `
services:
  echo:
    image: test/socat:1
    command: [sh, -c, "/usr/bin/socat UDP4-RECVFROM:7,fork PIPE & exec /usr/bin/socat TCP4-LISTEN:7,fork,reuseaddr PIPE"]
    stop_signal: SIGKILL
    deploy: { mode: global }
    ports: ["7:7", "7:7/udp"]
  far:
    image: test/socat:1
    command: [/usr/bin/socat, "TCP4-LISTEN:8,fork,reuseaddr", PIPE]
    stop_signal: SIGKILL
    deploy: { placement: { constraints: [node.hostname == n3] } }
    ports: ["8:8"]
  counterweight:
    image: test/socat:1
    stop_signal: SIGKILL
    deploy: { mode: global, placement: { constraints: [node.hostname != n3] } }
    ports: ["9:8080"]
`;

/** Starts BIND with a zone that a key may update. Returns the documented program with that server and key. */
async function startNameServer(host: TestHost, { dir, stack }: { dir: string; stack: AsyncDisposableStack }) {
  const server = TestLan.address(CLIENT), program = `${dir}/entry`;
  await Deno.writeTextFile(`${dir}/dns.key`, (await host.run("tsig-keygen", "entry")).stdout);
  await Deno.writeTextFile(
    `${dir}/zone`,
    `$TTL 30\n@ SOA ns1 root 1 60 60 600 30\n@ NS ns1\nns1 A ${server}\n`,
  );
  await Deno.writeTextFile(
    `${dir}/named.conf`,
    `include "${dir}/dns.key"; controls { };
    options { directory "${dir}"; pid-file none; session-keyfile none; recursion no; dnssec-validation no; };
    zone "example.org" { type primary; file "zone"; allow-update { key entry; }; };`,
  );
  // A copy, because AppArmor confines the installed program to the system's folders.
  await Deno.copyFile("/usr/sbin/named", `${dir}/named`);
  const named = host.spawn(`${dir}/named`, ["-f", "-n", "1", "-c", `${dir}/named.conf`], { stdin: "null" });
  stack.defer(async () => (named.kill(), void await named.status));
  const { text } = codeBlocks("docs/guides/domains.md").find(({ text }) => text.includes("| nsupdate"))!;
  const script = text.replace("ns1.example.org", server).replace("/etc/hypercore", dir);
  await Deno.writeTextFile(program, script, { mode: 0o755 });
  const records = async (name = DOMAIN) => {
    const args = ["+short", "+tries=1", `@${server}`, name];
    const { stdout } = await host.runCommand({ program: "dig", args, timeoutMs: 60_000 });
    return stdout.trim().split("\n").sort().join();
  };
  await until("the name server answers", async () => await records("ns1.example.org") === server);
  return { program, script, records };
}

Deno.test("clients reach the cluster at one address or name, whichever node fails", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const lan = stack.use(await TestLan.create(4)), client = lan.hosts[CLIENT];
  for (const [i, host] of lan.hosts.entries()) {
    await host.run("ip", "address", "add", `fd77::${i + 1}/64`, "dev", "lan0", "nodad");
  }
  const dns = await startNameServer(client, { dir, stack });
  await client.run(
    ..."openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web".split(" ") as [
      string,
    ],
    ...[
      "-addext",
      "subjectAltName=DNS:*.example.com",
      "-keyout",
      `${dir}/key.pem`,
      "-out",
      `${dir}/cert.pem`,
    ],
  );
  const agents: LiveAgent[] = [];
  for (const i of [0, 1, 2]) {
    agents.push(stack.use(await LiveAgent.prepare({ host: lan.hosts[i], name: `n${i + 1}` })));
  }
  const [n1] = agents;
  const flags = [
    ...["--floating-address", IPV4, "--floating-address", IPV6, "--entry-command", dns.program],
    ...["--cluster-tls-cert", `${dir}/cert.pem`, "--cluster-tls-key", `${dir}/key.pem`],
  ];

  const has = async ({ host }: LiveAgent, address = IPV4) =>
    (await host.run("ip", "address", "show", "to", address)).stdout !== "";
  /** Waits until exactly one of these agents has both addresses, and all say so. */
  const holderAmong = (among: readonly LiveAgent[]) =>
    until("one node holds both addresses", async () => {
      const having = [];
      for (const agent of among) if (await has(agent) || await has(agent, IPV6)) having.push(agent);
      if (having.length !== 1) return undefined;
      for (const agent of among) {
        const listed = (await listedMembers(agent)).flatMap(({ name, entry = [] }) =>
          entry.filter(({ subject, isHolder }) => isHolder && subject !== "command").map(() => name)
        );
        if (listed.join() !== `${having[0].name},${having[0].name}`) return undefined;
      }
      return having[0];
    });
  const others = (agent: LiveAgent) => agents.filter((each) => each !== agent);
  const recordsAre = (live: readonly LiveAgent[]) => {
    const expected = live.map((agent) => TestLan.address(agents.indexOf(agent))).join();
    return until(`the records are ${expected}`, async () => await dns.records() === expected);
  };
  const echo = async (from: TestHost, target: string) =>
    (await from.runCommand({
      program: "socat",
      args: ["-t", "3", "-", target],
      stdin: "hi",
      timeoutMs: 60_000,
    })).stdout;
  const page = async (from: TestHost, address: string) =>
    (await localRequest(from, { address, port: 80, headers: { host: "web.example.com" }, timeoutMs: 3_000 }))
      .text;
  const serves = async (from = client) => {
    for (const address of [IPV4, IPV6]) {
      const host = address === IPV6 ? `[${address}]` : address;
      await until(
        `TCP at ${address}`,
        async () => await echo(from, `TCP:${host}:7,connect-timeout=3`) === "hi",
      );
      await until(`HTTP at ${address}`, async () => await page(from, address) === "page");
    }
  };

  /** Opens a connection to a published port, and waits for an echo. */
  const connect = async (port: number) => {
    const options = { stdin: "piped", stdout: "piped", stderr: "piped" } as const;
    const socat = client.spawn("timeout", ["120", "socat", "-d", "-", `TCP:${IPV4}:${port}`], options);
    const input = socat.stdin.getWriter(), output = socat.stdout.getReader();
    const send = () => input.write(Uint8Array.of(1));
    await send();
    await output.read();
    output.releaseLock();
    const isReset = async () => {
      assert.match(new TextDecoder().decode((await socat.output()).stderr), /reset by peer/);
      await input.close().catch(() => {});
    };
    return { send, isReset };
  };

  await step(t, "a setting that cannot work gets one error, and changes nothing", async () => {
    await Deno.writeTextFile(`${dir}/failing`, "#!/bin/sh\necho no such zone >&2\nexit 3\n", { mode: 0o755 });
    for (
      const [flag, value, reason] of [
        [
          "--floating-address",
          TestLan.address(CLIENT),
          /another machine has it \(MAC address 02:00:00:00:00:03\)/,
        ],
        ["--floating-address", "192.0.2.100", /in no network of this machine \(10.77.0.1\/24\)/],
        ["--entry-command", `${dir}/failing`, /check\S+ exited with code 3: no such zone/],
      ] as const
    ) {
      n1.flags = [flag, value];
      const { code, err } = await n1.runToEnd();
      assert.match(err, reason);
      assert.deepEqual([code, err.trim().split("\n").length], [1, 1], err);
      await assert.rejects(Deno.stat(n1.dataDir), Deno.errors.NotFound);
    }
  });

  await step(t, "a conflict keeps a node from starting only if the address is new to it", async () => {
    n1.flags = ["--floating-address", FORMER];
    await n1.run();
    await until("it has the address", () => has(n1, FORMER));
    await n1.end("SIGTERM");
    n1.flags = flags;
    await n1.run();
    await holderAmong([n1]);
    assert.equal(await has(n1, FORMER), false);
    const install = await n1.cli(["install", "--dry-run", "--floating-address", TestLan.address(CLIENT)]);
    assert.match(install.err, /^hypercore: Cannot use the floating address .*: another machine has it .*\n$/);
    await n1.end("SIGTERM");
    assert.match((await n1.host.run("ip", "address", "show", "to", IPV4)).stdout, /valid_lft \d{10}sec/);
    await n1.host.run("ip", "address", "delete", `${IPV4}/32`, "dev", "lan0");
    await client.run("ip", "address", "add", `${IPV4}/32`, "dev", "lan0");
    n1.flags = [...flags, "--floating-address", TestLan.address(CLIENT)];
    assert.match((await n1.runToEnd()).err, /10.77.0.4\S+ another machine has it/);
    n1.flags = flags;
    await n1.run();
    await until(
      "check reports it",
      async () => /^Critical: Ingress .* on n1, another machine has it/m.test((await n1.cli(["check"])).out),
    );
    assert.equal(await has(n1), false);
    await client.run("ip", "address", "delete", `${IPV4}/32`, "dev", "lan0");
  });

  await step(t, "the first node holds the addresses, and keeps them when others join", async () => {
    await holderAmong([n1]);
    const join = await joinAddress(n1, { uses: 2 });
    await Promise.all(others(n1).map((agent) => (agent.flags = [...flags, "--join", join], agent.run())));
    await isWhole(agents);
    assert.equal(await holderAmong(agents), n1);
    assert.match(
      await n1.ok("node", "list"),
      new RegExp(`^n1\\* .* 10.77.0.1:7946 +alive +${IPV4},${IPV6},command `, "m"),
    );
    await recordsAre(agents);
    assert.match(
      (await n1.cli(["check", "--all"])).out,
      /^Detail: Ingress 10.77.0.100: n1 holds it; n2, n3 can take over\.$/m,
    );
  });

  await step(t, "ports, HTTP and HTTPS answer clients, nodes and workloads there", async () => {
    const layers = [await debianLayer({ programs: ["/usr/bin/socat"] })];
    await n1.load(busyboxImage({ layers, text: "page" }), "test/socat:1");
    await Deno.writeTextFile(`${dir}/compose.yaml`, COMPOSE);
    await n1.ok("deploy", "--file", `${dir}/compose.yaml`, "--project-name", "site");
    await n1.spawn(
      ...["--name", "web", "--image-ref", "test/socat:1", "--ports", "80:8080,8443:8080"],
      ...["--constraint", "node.name=n3"],
    );
    for (const host of [client, n1.host, agents[1].host]) await serves(host);
    for (const host of [IPV4, `[${IPV6}]`]) {
      assert.equal(await echo(client, `UDP:${host}:7`), "hi", `UDP at ${host}`);
      const https = ["--cacert", `${dir}/cert.pem`, "--resolve", `web.example.com:8443:${host}`];
      assert.equal(
        (await client.run("curl", "-sS", ...https, "https://web.example.com:8443")).stdout,
        "page",
      );
    }
    const replicas = (await n1.list()).filter(({ name }) => name !== "web");
    for (const { id } of replicas) {
      const run = (script: string) => n1.cli(["exec", String(id), "sh", "-c", script]);
      assert.equal((await run(`echo hi | /usr/bin/socat -t 9 - TCP:${IPV4}:7`)).out, "hi\n");
      assert.equal((await run(`wget -qO- --header "Host: web.example.com" ${IPV4}`)).out, "page");
      for (const port of [7946, 7947, 8000]) {
        const { err } = await run(`/usr/bin/socat - TCP:${IPV4}:${port},connect-timeout=1 </dev/null`);
        assert.match(err, /timed out|refused/, `port ${port}`);
      }
    }
  });

  await step(t, "a cordon hands over, ends idle connections, and removes the record", async () => {
    const idle = [await connect(7), await connect(8)];
    const serverEnds = async () => {
      const ids = (await n1.list()).map(({ id }) => String(id));
      return (await Promise.all(ids.map((id) => n1.ok("exec", id, "busybox", "netstat", "-tn")))).join()
        .match(/:[78] .*ESTABLISHED/g) ?? [];
    };
    assert.equal((await serverEnds()).length, 2);
    await n1.ok("node", "cordon", "n1");
    assert.equal(await has(n1), false);
    for (const connection of idle) await connection.isReset();
    await until("the servers have closed their ends", async () => (await serverEnds()).length === 0);
    const holder = await holderAmong(agents);
    assert.equal(await echo(client, `UDP:[${IPV6}]:7`), "hi", "the first datagram to the new holder");
    await recordsAre(others(n1));
    await n1.ok("node", "uncordon", "n1");
    await recordsAre(agents);
    assert.equal(await holderAmong(agents), holder);
  });

  await step(t, "a stopped agent keeps the addresses until its proxy is ended", async () => {
    const first = await holderAmong(agents);
    await first.end("SIGTERM");
    await until(
      "check says so",
      async () =>
        (await n1.cli(["check", "--all"])).out.includes(`${first.name} keeps it while its agent restarts`),
    );
    await serves();
    assert.deepEqual(
      await Promise.all(agents.map((each) => has(each))),
      agents.map((each) => each === first),
    );
    first.flags = [...flags, "--stop-workloads"];
    assert.equal((await first.runToEnd()).code, 0);
    first.flags = flags;
    assert.equal(await has(first), false);
    const second = await holderAmong(others(first));
    await first.run();
    await recordsAre(agents);
    assert.equal(await holderAmong(agents), second);
    await serves();
  });

  await step(t, "HTTP reaches a workload whose own agent is stopped", async () => {
    await agents[2].end("SIGTERM");
    await serves();
    await agents[2].run();
    await recordsAre(agents);
    await serves();
  });

  await step(t, "a frozen agent loses the addresses, also after it continues", async () => {
    const first = await holderAmong(agents);
    first.signal("SIGSTOP");
    const second = await holderAmong(others(first)).finally(() => first.signal("SIGCONT"));
    assert.equal(await holderAmong(agents), second);
    await serves();
  });

  await step(t, "a dead node's connections are reset, and its record goes and returns", async () => {
    const first = await holderAmong(agents), index = agents.indexOf(first);
    const open = await connect(7);
    await lan.unplug([index]);
    await open.send();
    const second = await holderAmong(others(first));
    await open.isReset();
    await recordsAre(others(first));
    await until("the node that is cut off drops the address", async () => !await has(first));
    await lan.plug([index]);
    await recordsAre(agents);
    assert.equal(await holderAmong(agents), second);
    await serves();
  });
});
