import { TestHost } from "../../support/host.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import type { Layout } from "./table.ts";

const NAME_SERVER = new URL("../../support/name_server.ts", import.meta.url).pathname;
/** Addresses of the host outside. */
const OUTSIDE = { ipv4: "203.0.113.10", ipv6: "2001:db8:ff::10" };
/** Makes IPv6 addresses usable at once, and undoes the forwarding that a new namespace inherits from the machine. */
const DEFAULTS = "sysctl -qw net.ipv6.conf.default.accept_dad=0 net.ipv4.ip_forward=0";

/** The hosts of a {@linkcode Layout}. Disposal removes them. */
export interface Provider extends AsyncDisposable {
  router: TestHost;
  /** A host on the internet: the client, and the name server of the machines. */
  outside: TestHost;
  machines: TestHost[];
}

/** Builds a layout from network namespaces. */
export async function buildProvider(layout: Layout): Promise<Provider> {
  await using stack = new AsyncDisposableStack();
  const dir = await makeStateDir("hc-layout-");
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const router = stack.use(await TestHost.create()), outside = stack.use(await TestHost.create());
  await sh(router, DEFAULTS, "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1");
  for (const [index, name] of ["far", ...layout.interfaces].entries()) {
    await sh(router, `ip link add ${name} address 02:00:00:00:0${index}:fe up type bridge`);
  }
  await sh(router, "ip address add 203.0.113.1/24 dev far; ip address add 2001:db8:ff::1/64 dev far");
  await sh(outside, DEFAULTS);
  await plug(outside, { router, name: "far" });
  await sh(
    outside,
    `ip address add ${OUTSIDE.ipv4}/24 dev far; ip route add default via 203.0.113.1`,
    `ip address add ${OUTSIDE.ipv6}/64 dev far; ip route add default via 2001:db8:ff::1`,
  );
  const nameServer = layout.isIpv6Only ? OUTSIDE.ipv6 : OUTSIDE.ipv4;
  outside.spawn(Deno.execPath(), ["run", "-A", "--no-check", NAME_SERVER, nameServer], { stdin: "null" });
  await Deno.writeTextFile(`${dir}/resolv.conf`, `nameserver ${nameServer}\n`);

  await sh(router, layout.router);
  const machines: TestHost[] = [];
  for (const n of [1, 2, 3]) {
    const machine = stack.use(await TestHost.create({ ownMounts: true }));
    machines.push(machine);
    await sh(machine, DEFAULTS, `mount --bind ${dir}/resolv.conf /etc/resolv.conf`);
    for (const name of layout.interfaces) await plug(machine, { router, name });
    await sh(router, `n=${n}`, layout.routerPerMachine ?? "");
    await sh(machine, `n=${n}`, layout.machine);
  }
  return Object.assign(stack.move(), { router, outside, machines });
}

/** Connects a host to the router's bridge `name`, by an interface of the same name. */
async function plug(host: TestHost, { router, name }: { router: TestHost; name: string }): Promise<void> {
  const port = `${name}${host.name.slice(2)}`;
  await sh(router, `ip link add ${port} up master ${name} type veth peer name ${name} netns ${host.name}`);
  await sh(host, `ip link set ${name} up`);
}

async function sh(host: TestHost, ...lines: string[]): Promise<void> {
  await host.run("sh", "-ec", lines.join("\n"));
}
