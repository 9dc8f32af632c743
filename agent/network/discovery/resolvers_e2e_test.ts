import assert from "node:assert/strict";
import { NAME_SERVER_PORT } from "../../../runtime/lib/hosts.ts";
import { serve, Site } from "../../../runtime/network/testing.ts";
import { until } from "../../../tests/support/until.ts";
import { MemberNames } from "../../proxy/names/member_names.ts";
import { Directory } from "./directory.ts";
import { replica, SELF } from "./testing.ts";

/** Number of replicas whose addresses fit into no datagram, even with EDNS. */
const MANY = 100;

const NAME_SERVER = `
  import { openProxy } from "${import.meta.resolve("../../proxy/mod.ts")}";
  import { silentLog } from "${import.meta.resolve("../../../runtime/lib/log.ts")}";
  const proxy = await openProxy({ bindHosts: [], workers: 1, nameServer: Deno.args[0], log: silentLog });
  await proxy.setNames(JSON.parse(Deno.args[1]));`;

const BIND_UDP_53 = 'import socket; socket.socket(type=socket.SOCK_DGRAM).bind(("", 53))';
const PUBLISH_53 = `table ip other { chain publish { type nat hook prerouting priority dstnat;
  fib daddr type local meta l4proto { tcp, udp } th dport 53 dnat to 192.0.2.53; }; }`;

/** Does with c-ares what tests/support/lookup.c does. */
const ARES = `
import pycares, select, socket, sys
channel, name = pycares.Channel(), sys.argv[1]
if name[0].isdigit():
    channel.gethostbyaddr(name, lambda host, _: print(host.name))
else:
    channel.getaddrinfo(name, None, lambda found, _: [print(node.addr[0].decode()) for node in found.nodes])
while any(sockets := channel.getsock()):
    readable, writable, _ = select.select(*sockets, [], 1)
    channel.process_fd(*(ready[0] if ready else pycares.ARES_SOCKET_BAD for ready in (readable, writable)))`;

const nginxConf = (dir: string) => `
  daemon off; master_process off; pid ${dir}/nginx.pid; events {}
  http {
    access_log off;
    resolver 127.0.0.11;
    server {
      listen 80;
      location /kept { proxy_pass http://web:8080; proxy_next_upstream off; }
      location /asked { proxy_pass http://$arg_name:8080; }
    }
  }`;

Deno.test("real resolvers find the members of a private network", async (t) => {
  await using site = await Site.create();
  await using stack = new AsyncDisposableStack();
  const { dir, host } = site, networks = site.networks();
  await networks.host.ensureHost();
  const [client, old, next] = await Promise.all(
    ["client", "old", "next"].map((name) =>
      networks.attachments.attach(site.id(name), { hasUserNamespace: true })
    ),
  );
  const web = replica("shop/web.1", { address: old.address });
  const absent = (service: string, length: number) =>
    Array.from(
      { length },
      (_, i) =>
        replica(`shop/${service}.${i + 2}`, {
          id: `${service}${i}`,
          address: "",
          nodeId: "n2",
          status: "down",
        }),
    );
  const own = replica("shop/many.1", { address: client.address });
  const members = [own, ...absent("many", MANY - 1), web, ...absent("web", 2)];
  const directory = new Directory({ selfId: SELF, members, addresses: [] });
  await networks.host.setPrivateNetworks(directory.rules());
  const clients = [{ id: own.id, address: client.address, hasNetworks: true, dns: [], isInternal: true }];

  const start = ([program, ...args]: string[]) =>
    stack.adopt(host.spawn(program, args), async (child) => {
      child.kill("SIGKILL");
      await child.status;
    });
  const run = async ([program, ...args]: string[]) => {
    const { code, stdout, stderr } = await host.run(program, ...args);
    assert.equal(code, 0, `${args.at(-1)}: ${stderr}`);
    return stdout.trim().split("\n");
  };
  const mount = `mount --bind ${dir}/resolv.conf /etc/resolv.conf && exec "$@"`;
  const inClient = ["nsenter", `--net=${client.netnsPath}`, "unshare", "--mount", "sh", "-c", mount, "sh"];
  start([
    Deno.execPath(),
    "eval",
    NAME_SERVER,
    networks.host.gateway,
    JSON.stringify({ clients, directory: directory.state }),
  ]);
  const source = new URL("../../../tests/support/lookup.c", import.meta.url).pathname;
  for (const compiler of ["gcc", "musl-gcc"]) await run([compiler, "-o", `${dir}/${compiler}`, source]);
  await until(
    "the name server listens",
    async () => (await run(["ss", "-Hltn"])).join().includes(`:${NAME_SERVER_PORT}`),
  );

  // All lookups work although, as with Docker, another program has port 53 on all addresses and translates its packets.
  stack.use(await serve(host.netnsPath, 53));
  await run(["/usr/bin/python3", "-c", BIND_UDP_53]);
  await run(["nft", PUBLISH_53]);

  const resolvers = {
    glibc: [`${dir}/gcc`],
    musl: [`${dir}/musl-gcc`],
    "c-ares": ["/usr/bin/python3", "-c", ARES],
  };
  for (const [resolver, command] of Object.entries(resolvers)) {
    await t.step(`${resolver} gets all replicas, its own address first, and names of addresses`, async () => {
      const lookup = (name: string) => run([...inClient, ...command, name]);
      for (const server of [`${networks.host.gateway}\noptions edns0`, "127.0.0.11"]) {
        await Deno.writeTextFile(`${dir}/resolv.conf`, `search internal\nnameserver ${server}\n`);
        assert.deepEqual(
          (await lookup("web")).sort(),
          new MemberNames(directory.state).resolve(client.address, "web")!.data.toSorted(),
        );
        const many = await lookup("many");
        assert.equal(many[0], client.address);
        // Before version 1.2.4, musl does not ask again over TCP.
        assert.ok(new Set(many).size >= (resolver === "musl" ? 30 : MANY), `${many.length} addresses`);
        const [name] = await lookup(old.address);
        assert.deepEqual(await lookup(name), [old.address]);
      }
    });
  }

  await t.step(
    "nginx asks 127.0.0.11, and the addresses that it keeps outlast an update to fewer replicas",
    async () => {
      await Deno.writeTextFile(`${dir}/nginx.conf`, nginxConf(dir));
      start([...inClient, "nginx", "-e", "stderr", "-c", `${dir}/nginx.conf`]);
      await until(
        "nginx listens",
        async () => (await run([...inClient, "ss", "-Hltn"])).join().includes(":80"),
      );
      const get = (path: string) => run([...inClient, "curl", "-fsS", `http://127.0.0.1/${path}`]);
      for (const { netnsPath } of [client, next]) stack.use(await serve(netnsPath));
      await get("asked?name=many");
      const updated = [own, replica("shop/web.1", { address: next.address, revision: "2-b" })];
      await networks.host.setPrivateNetworks(new Directory({ ...directory.state, members: updated }).rules());
      for (const path of ["kept", "kept", "kept", "asked?name=web"]) {
        assert.ok((await get(path))[0].endsWith(client.address), path);
      }
    },
  );
});
