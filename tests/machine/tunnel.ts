import assert from "node:assert/strict";
import { ADDRESS, type Machine } from "./machine.ts";

/** The second node shares the machine's kernel. It has a network namespace, whose cable ends at the machine's interface `cable`. */
const SECOND = { address: "10.78.0.2", router: "10.78.0.1", dir: "/var/lib/second" };
const ENTER = "nsenter --net=/run/netns/second";
const ON_SECOND = `${ENTER} env HYPERCORE_DATA_DIR=${SECOND.dir}`;
const SECOND_AGENT =
  `hypercore agent --node-name second --state-dir ${SECOND.dir}/state --containerd-ns second`;
const SPAWN = "spawn busybox:1 --cpu 0.1 --mem 32 --network across";
/** Sends a line per second to each client of port 9000. */
const CLOCK = "nc -ll -p 9000 -e sh -c 'while echo tick; do sleep 1; done'";

/** Returns the packages that {@linkcode TUNNEL_STEPS} need in a machine's mirror, besides ufw. */
export function tunnelPackages(suite: string): string[] {
  return ["docker.io", "tcpdump", ...suite === "bookworm" ? [] : ["docker-cli"]];
}

/** Steps with two nodes and the kernel's WireGuard. They leave the machine as a lone node. */
export const TUNNEL_STEPS: Record<string, (machine: Machine) => Promise<void>> = {
  async "WireGuard: a second node joins beside Docker and ufw"(machine) {
    await machine.run(`apt-get install --no-install-recommends ufw ${tunnelPackages(machine.suite).join(" ")}
      systemctl start docker; ufw allow 22/tcp; ufw --force enable
      ip netns add second; ip link add cable type veth peer name eth0 netns second
      ip address add ${SECOND.router}/24 dev cable; ip link set cable up
      ${ENTER} sh -ec 'ip link set lo up; ip link set eth0 up
        ip address add ${SECOND.address}/24 dev eth0; ip route add default via ${SECOND.router}'`);
    assert.match(await machine.run("iptables -S FORWARD"), /^-P FORWARD DROP(?=[^]*DOCKER)(?=[^]*ufw)/);
    await machine.run((await machine.run("hypercore install")).match(/ufw allow 794.*/g)!.join("\n"));
    const { join } = JSON.parse(await machine.run("hypercore node join-token create --json"));
    // It reaches the registry through the machine, and gets the mirror's settings from the installed service.
    await machine.run(`ufw route allow in on cable out on eth0
      nft 'table ip second { chain out { type nat hook postrouting priority srcnat; iifname "cable" oifname "eth0" masquerade; }; }'
      systemd-run --unit second -p Type=notify -p TimeoutStartSec=600 -p Delegate=yes -p KillMode=process -p CacheDirectory=hypercore \\
        ${ON_SECOND} $(systemctl show --value -p Environment hypercore) ${SECOND_AGENT} \\
        --cluster-bind-addr ${SECOND.address}:7946 --join ${join}`);
    await prints(machine, "hypercore node list", /^second .* wireguard, MTU 1420$/m);
    for (const enter of ["", ENTER]) {
      assert.match(await machine.run(`${enter} ip link show type wireguard`), /hc-tunnel/);
    }
  },

  async "WireGuard: a private network spans the nodes, and a capture shows no payload"(machine) {
    await machine.run(`hypercore ${SPAWN} --name near --node vm --publish 8085:8080 --publish 8085:9/udp
      ${ON_SECOND} hypercore ${SPAWN} --name far --node second --publish 8086:8080 --publish 8086:9/udp
      for link in cable hc-tunnel; do
        systemd-run --unit capture-$link tcpdump -i $link -U -Z root --immediate-mode -w /tmp/$link.pcap
        until [ -e /tmp/$link.pcap ]; do sleep 1; done
      done`);
    await areConnected(machine);
    await prints(machine, "tcpdump -Anr /tmp/hc-tunnel.pcap", /private-words[^]*Hello/);
    const outside = await machine.run("systemctl stop 'capture-*'; tcpdump -Anr /tmp/cable.pcap");
    assert.match(outside, /\.7947: UDP/);
    assert.doesNotMatch(outside, /private-words|Hello/);
  },

  async "WireGuard: each node serves the other's published port, if ufw allows it"(machine) {
    await prints(machine, `curl -sm 20 http://${SECOND.address}:8085/`, /^Hello/);
    await prints(machine, `curl -sm 20 http://${ADDRESS}:8086/`, /^Hello/);
    assert.equal(await machine.curl(8086, "-m", "10"), undefined);
    await machine.run("ufw allow 8086/tcp");
    assert.match(await machine.page(8086), /^Hello/);
  },

  async "WireGuard: a client's first datagram reaches a published port, also a large one"(machine) {
    for (const [name, port] of [["near", 8085], ["far", 8086]]) {
      // The second counter is that of datagrams for ports on which nothing listens.
      const received = async () =>
        Number(/^Udp: \d+ (\d+)/m.exec(await machine.run(`hypercore exec ${name} cat /proc/net/snmp`))![1]);
      await machine.run(`ufw allow ${port}/udp`);
      const before = await received();
      await machine.until(`${name} receives it`, async () => {
        const send = `dd if=/dev/zero bs=20000 count=1 >/dev/udp/${ADDRESS}/${port}`;
        await machine.runCommand({ program: "bash", args: ["-c", send], timeoutMs: 60_000 });
        return await received() > before;
      });
    }
  },

  async "WireGuard: the tunnel outlives the agent, and restarts of Docker and ufw"(machine) {
    const index = "cat /sys/class/net/hc-tunnel/ifindex";
    const before = await machine.run(`${index}; systemctl stop hypercore`);
    assert.match(await machine.page(8086), /^Hello/);
    await machine.run("systemctl start hypercore; systemctl restart docker; ufw reload");
    await areConnected(machine);
    assert.equal(await machine.run(index), before);
  },

  async "WireGuard: a connection and a download outlast an upgrade of both agents"(machine) {
    await machine.run(
      `${ON_SECOND} hypercore ${SPAWN} --name clock --node second --publish 8087:9000 -- ${CLOCK}; ufw allow 8087/tcp`,
    );
    await prints(machine, "hypercore exec near timeout 10 nc clock 9000", /tick/);
    await machine.run("hypercore exec near sh -c 'setsid nc clock 9000 >/tmp/ticks 2>&1 &'");
    const download = machine.spawn("curl", ["-sN", "--http0.9", `http://${ADDRESS}:8087/`], {
      stdout: "piped",
    });
    let downloaded = 0;
    const reading = download.stdout.pipeTo(
      new WritableStream({ write: ({ length }) => void (downloaded += length) }),
    );
    const sizes = async () => [
      Number(await machine.run("hypercore exec near stat -c %s /tmp/ticks")),
      downloaded,
    ];
    const bothGrow = async () => {
      const before = await sizes();
      await machine.until(
        "both receive more",
        async () => (await sizes()).every((size, at) => size > before[at]),
      );
    };
    await bothGrow();
    // An earlier step may have installed the next version already.
    const suffix = /-next/.test(await machine.run("hypercore node info")) ? "" : "-next";
    await machine.run(
      `hypercore upgrade --binary /opt/hypercore/hypercore${suffix}; systemctl restart second`,
    );
    await prints(machine, "hypercore node list", new RegExp(`( alive +hypercore +[\\d.]+${suffix} [^]*){2}`));
    await bothGrow();
    download.kill();
    await reading;
    await machine.run("hypercore stop --grace 0 clock");
  },

  async "WireGuard: a connection from the other node wakes a workload"(machine) {
    await machine.run(`hypercore ${SPAWN} --name nap --node vm --sleep-after 5s --stop-timeout 0`);
    await prints(machine, `${ON_SECOND} hypercore list`, /sleeping/);
    assert.match(await machine.run("hypercore exec far wget -qO- nap:8080"), /^Hello/);
    await machine.run("hypercore stop --grace 0 nap");
  },

  async "WireGuard: the tunnel ends with the revocation of the only peer"(machine) {
    await machine.run(`hypercore stop --grace 0 near; hypercore stop --grace 0 far
      systemctl stop second; hypercore node revoke second`);
    await machine.until(
      "it is gone",
      async () => !/hc-tunnel|unreachable/.test(await machine.run("ip link; ip route")),
    );
    // The second node's proxy outlives its agent, and would keep the namespace with its tunnel.
    await machine.run(`${ON_SECOND} ${SECOND_AGENT} --stop-workloads`);
    await machine.run(
      `for name in $(${ENTER} ip netns list-id | grep -o 'hc-[^)]*'); do ip netns delete $name; done
      ip netns delete second; nft delete table ip second; ufw disable
      systemctl disable --now docker.socket docker.service`,
    );
  },
};

async function areConnected(machine: Machine): Promise<void> {
  for (const [from, to] of [["near", "far"], ["far", "near"]]) {
    await prints(
      machine,
      `hypercore exec ${from} timeout 20 wget -qO- '${to}:8080/?private-words'`,
      /^Hello/,
    );
  }
}

/** Repeats a command until its output matches. */
function prints(machine: Machine, command: string, expected: RegExp): Promise<boolean> {
  return machine.until(
    `${command} prints ${expected}`,
    async () => expected.test(await machine.run(`${command} || true`)),
  );
}
