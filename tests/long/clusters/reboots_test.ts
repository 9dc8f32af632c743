/** Part of `make test-long NAME=clusters`: the script of docs/guides/maintenance.md reboots three real agents. */
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { fakeSystemd } from "../../e2e/support/fake_systemd.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { busyboxImage } from "../../support/images.ts";
import { HIDE_DOCKER } from "./hide_docker.ts";

const GUIDE = new URL("../../../docs/guides/maintenance.md", import.meta.url);
const WEB = {
  image: "test/box:1",
  init: true,
  restart: "always",
  healthcheck: { test: "true", start_interval: "200ms" },
  volumes: ["./data:/data"],
};
/** An `ssh` that passes its arguments to the test, and reads back an exit code and one word of output. */
const SSH = `exec 3>&1 >&2; ssh() { echo "$*" >&3; read -r code out; echo "$out"; return "$code"; }`;
const CHECK_MS = 240_000;

/** A node whose machine the script can reboot. */
class Machine {
  #boots = 0;
  #rebooting: Promise<void> = Promise.resolve();

  constructor(
    readonly agent: LiveAgent,
    readonly setSystemState: (state: "running" | "stopping") => Promise<void>,
  ) {}

  /** Runs a command of the script. Returns the line for {@linkcode SSH}. */
  async run(command: string): Promise<string> {
    if (command.endsWith("boot_id")) return `0 ${this.#boots}`;
    if (command === "systemctl reboot") {
      this.#rebooting = this.#reboot();
      return "255";
    }
    const { code, out, err } = await this.agent.cli(command.split(" ").slice(1), { deadlineMs: CHECK_MS });
    console.log(`${this.agent.name}: ${err}${out}`);
    await this.#rebooting;
    return String(code);
  }

  async #reboot(): Promise<void> {
    await this.setSystemState("stopping");
    await this.agent.end("SIGTERM");
    await this.agent.killMachine();
    await this.agent.loseState();
    await this.setSystemState("running");
    // As on a real machine, ssh works before the agent does.
    this.#boots++;
    await this.agent.run();
  }
}

Deno.test("the guide's script reboots all nodes, and the project is back at its home", async () => {
  await using stack = new AsyncDisposableStack();
  // Only a failback without the wait can happen in time.
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan", "--failback-after", "1h"] });
  const [n1] = cluster.agents;
  const machines = new Map<string, Machine>();
  for (const agent of cluster.agents) {
    await agent.host.run("sh", "-c", "mount -t tmpfs -o mode=755 tmpfs /srv");
    await agent.host.run("bash", "-ec", HIDE_DOCKER);
    machines.set(agent.name, new Machine(agent, await fakeSystemd(agent, stack)));
    await agent.end("SIGTERM");
    await agent.run();
  }
  await cluster.isWhole();
  await n1.load(busyboxImage(), "test/box:1");
  const deployed = await n1.terminal(`set -e; mkdir -p /srv/shop/data; cd /srv/shop
    echo '${
      JSON.stringify({ services: { web: WEB } })
    }' >compose.yaml; hypercore up --copies 2 --yes </dev/null`);
  assert.equal(deployed.code, 0, deployed.out);
  await n1.ok("exec", "shop/web", "sh", "-c", "echo unsynced >/data/rows");

  const [, script] = /```sh\n(set -e\n[^`]*)```/.exec(await Deno.readTextFile(GUIDE))!;
  const shell = new Deno.Command("bash", {
    args: ["-c", `${SSH}\n${script}`],
    stdin: "piped",
    stdout: "piped",
  })
    .spawn();
  const replies = shell.stdin.getWriter();
  for await (const line of createInterface(Readable.from(shell.stdout))) {
    const [, node, command] = /root@(\S+) (.*)/.exec(line)!;
    await replies.write(new TextEncoder().encode(`${await machines.get(node)!.run(command)}\n`));
  }
  await replies.close();
  assert.equal((await shell.status).code, 0);

  assert.match(await Deno.readTextFile(n1.logFile), /workload handed over/);
  assert.equal((await n1.terminal("cat /srv/shop/data/rows")).out.trim(), "unsynced");
  assert.equal(await n1.ok("exec", "shop/web", "cat", "/data/rows"), "unsynced\n");
});
