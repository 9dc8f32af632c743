/**
 * `make test-long NAME=clusters/allow_list`: Debian's nginx, which has one page only for private addresses, moves in from Docker, fails
 * over and returns. A visitor behind the LAN's router asks for that page all the time, at every address of the cluster.
 *
 * @module
 */
import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { SNAT_ADDRESS } from "../../../runtime/access/private_address.ts";
import { ADDRESS, failWithLogs } from "../../e2e/site/machines.ts";
import { isWhole, joinAddress, listOn, step } from "../../e2e/support/live_cluster.ts";
import { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { nginxImage } from "../../support/nginx.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { Machine } from "../../e2e/support/machine.ts";

const VISITOR = "203.0.113.10";
const ROUTER = 3;
const NODES = [0, 1, 2].map(TestLan.address);
const NODES_IPV6 = [1, 2, 3].map((n) => `[2001:db8:77::${n}]`);
/** Delay between the visitor's requests to one address, milliseconds. */
const PAUSE_MS = 200;

const COMPOSE = `services:
  nginx:
    image: test/nginx:1
    restart: always
    ports: ["80:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]`;
/** Like many, it listens only on IPv4. */
const NGINX_CONF = `user app; pid /tmp/pid; error_log stderr; events {}
http {
  access_log /dev/stdout combined if=$arg_id;
  server {
    listen 80;
    root /usr/share/nginx/html;
    location /private/ {
      alias /usr/share/nginx/html/;
      allow 10.0.0.0/8; allow 172.16.0.0/12; allow 192.168.0.0/16; allow 100.64.0.0/10; allow 127.0.0.0/8;
      deny all;
    }
  }
}`;

/** Returns the status of a request, or 0 if there is no response. The client outwaits most switches, since those have their own path. */
async function statusOf(client: TestHost, url: string): Promise<number> {
  const args = [
    "--silent",
    "--noproxy",
    "*",
    "--max-time",
    "10",
    "-o",
    "/dev/null",
    "-w",
    "%{http_code}",
    url,
  ];
  return Number((await client.runCommand({ program: "curl", args, timeoutMs: DEADLINE_MS })).stdout);
}

/** Keeps asking for the private page. */
class Intruder implements AsyncDisposable {
  /** Number of responses, by address and status. */
  readonly responses = new Map<string, number>();
  readonly #loops: Promise<void>[] = [];
  #isStopped = false;

  constructor(private readonly host: TestHost) {}

  askAt(addresses: readonly string[]): void {
    this.#loops.push(...addresses.map(async (address) => {
      while (!this.#isStopped) {
        const status = await statusOf(this.host, `http://${address}/private/`);
        const key = `${address} ${status}`;
        if (status !== 0) this.responses.set(key, (this.responses.get(key) ?? 0) + 1);
        await sleep(PAUSE_MS);
      }
    }));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isStopped = true;
    await Promise.all(this.#loops);
  }
}

Deno.test("nginx sees its visitors as in Docker, and keeps its private page from them", async (t) => {
  await using owned = new AsyncDisposableStack();
  const office = owned.adopt(await makeStateDir("hc-site-"), (dir) => Deno.remove(dir, { recursive: true }));
  const lan = owned.use(await TestLan.create(4));
  const router = lan.hosts[ROUTER];
  const outside = owned.use(await TestHost.create());
  const link = await outside.connect(router, { address: VISITOR, peerAddress: "203.0.113.1" });
  await outside.addIpv6(router, { ...link, address: "2001:db8:1::10", peerAddress: "2001:db8:1::1" });
  await router.run("sysctl", "-w", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1");
  await router.run("ip", "address", "add", "2001:db8:77::4/64", "dev", "lan0", "nodad");
  const machines: Machine[] = [];
  const boot = async (index: number) => {
    await machines[index].boot();
    await machines[index].run(`ip address add 2001:db8:77::${index + 1}/64 dev lan0 nodad
      ip route add default via ${TestLan.address(ROUTER)}; ip -6 route add default via 2001:db8:77::4`);
  };
  for (const index of NODES.keys()) {
    machines.push(
      owned.use(
        await Machine.create({
          lan,
          index,
          office,
          flags: [`--floating-address=${ADDRESS}`, "--failback-after=5s"],
        }),
      ),
    );
    await boot(index);
  }
  const [n1, n2, n3] = machines;
  const intruder = owned.use(new Intruder(outside));
  const next = (what: string, action: () => Promise<void>) =>
    step(t, what, async () => {
      await action().catch((cause) => failWithLogs(cause, office));
      assert.deepEqual([...intruder.responses].filter(([key]) => !key.endsWith(" 403")), []);
    });

  let logs = () => n1.attempt("cd site; docker compose logs");
  /** Waits until nginx logs `source` for the visitor at an address, and checks who gets the private page there. */
  const untilLogged = async (address: string, source: string) => {
    const path = `/?id=${crypto.randomUUID()}`;
    let line: string | undefined;
    await until(() => `nginx logs ${source} at ${address}: ${line}`, async () => {
      if (await statusOf(outside, `http://${address}${path}`) !== 200) return false;
      line = (await logs()).out.split("\n").findLast((each) => each.includes(path));
      return line?.includes(`${source} - - `);
    }, 2 * DEADLINE_MS);
    assert.equal(await statusOf(outside, `http://${address}/private/`), 403);
    if (!NODES_IPV6.includes(address)) {
      assert.equal(await statusOf(router, `http://${address}/private/`), 200);
    }
  };
  /** Waits until nginx runs on one of `hosts`, and checks all addresses of the `live` machines. */
  const untilSettled = async (hosts: Machine[], live = machines) => {
    const host = await until("nginx runs there", async () => {
      const [only, ...more] = (await listOn(n2.agent)).filter(({ status }) => status === "running");
      return more.length === 0 && hosts.find(({ agent }) => agent.name === only?.node);
    }, 2 * DEADLINE_MS);
    await untilLogged(ADDRESS, VISITOR);
    for (const machine of live) {
      const index = machines.indexOf(machine);
      await untilLogged(NODES[index], machine === host ? VISITOR : SNAT_ADDRESS);
      await untilLogged(NODES_IPV6[index], SNAT_ADDRESS);
    }
    const { out } = await n2.attempt("hypercore check --all");
    assert.match(out, /^Detail: "site": at port 80, .* addresses of IPv6 clients/m);
    assert.doesNotMatch(out, /^Warning: .*: at port /m);
  };

  await next("Docker runs nginx on the first of three nodes", async () => {
    const docker = await n1.installDocker();
    await docker.load(await nginxImage(), "test/nginx:1");
    await Deno.writeTextFile(`${office}/compose.yaml`, COMPOSE);
    await Deno.writeTextFile(`${office}/nginx.conf`, NGINX_CONF);
    await n1.run("mkdir site; cd site; cp $OFFICE/compose.yaml $OFFICE/nginx.conf .; docker compose up -d");
    await n1.agent.run();
    const join = await joinAddress(n1.agent, { uses: 2 });
    for (const { agent } of [n2, n3]) {
      agent.flags = [...agent.flags, "--join", join];
      await agent.run();
    }
    await isWhole(machines.map(({ agent }) => agent));
    await untilLogged(ADDRESS, VISITOR);
  });

  await next("it moves in, and stays on its machine", async () => {
    intruder.askAt([ADDRESS, ...NODES, ...NODES_IPV6.slice(1)]);
    await n1.run("cd site; hypercore up -d --from-docker --copies 2 --yes");
    // Until now this was Docker's own relay, which has a private address.
    intruder.askAt([NODES_IPV6[0]]);
    logs = () => n2.attempt("hypercore logs site/nginx");
    await untilSettled([n1]);
  });

  await next("it restarts, and so do the agents", async () => {
    await n1.run("cd site; hypercore restart");
    await untilLogged(NODES[2], SNAT_ADDRESS);
    for (const { agent } of [n3, n1]) {
      await agent.end("SIGTERM");
      await agent.run();
      await isWhole(machines.map(({ agent }) => agent));
    }
    await untilSettled([n1]);
  });

  await next("it fails over, and the address follows", async () => {
    await n1.cutPower();
    await untilSettled([n2, n3], [n2, n3]);
  });

  await next("both return to the repaired machine", async () => {
    await boot(0);
    await n1.agent.run();
    await untilSettled([n1]);
  });

  await next("check names the port while the two are apart, and its remedy helps", async () => {
    // A cordoned node keeps its workloads, but not the address.
    await n1.run("hypercore node cordon n1");
    await untilLogged(ADDRESS, SNAT_ADDRESS);
    const warning =
      /^Warning: "site": at port 80, .* its clients.*\n.*make (\w+) its home node with "([^"]+)"/m;
    const [, node, remedy] = await until(
      "check warns",
      async () => warning.exec((await n2.attempt("hypercore check")).out),
    );
    await machines.find(({ agent }) => agent.name === node)!.run(remedy);
    await untilLogged(ADDRESS, VISITOR);
  });

  console.log(intruder.responses);
  assert.equal(intruder.responses.size, 1 + NODES.length + NODES_IPV6.length);
});
