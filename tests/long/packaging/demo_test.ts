import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { codeBlocks } from "../../support/documents.ts";
import { TestHost } from "../../support/host.ts";
import { until } from "../../support/until.ts";

const ROOT = join(dirname(fileURLToPath(import.meta.url)), "../../..");

/** The application that the demo deploys. */
const GUESTBOOK = "http://10.88.77.1:8081/";
const REPLICAS = ["guestbook/db.1", "guestbook/web.1", "guestbook/web.2"];

interface Result {
  code: number;
  out: string;
  err: string;
}

/** A demo with its own network, files, names and node addresses. */
class Demo implements AsyncDisposable {
  readonly id = Array.from(crypto.getRandomValues(new Uint8Array(5)), (byte) => (byte % 36).toString(36))
    .join("");
  readonly dir = `/var/lib/hypercore-demo-${this.id}`;

  private constructor(readonly host: TestHost) {}

  static async create(): Promise<Demo> {
    return new Demo(await TestHost.create());
  }

  make(target: string): Promise<Result> {
    return this.command("make", ["--no-print-directory", "-C", ROOT, target]);
  }

  /** Runs the command line on a node of the demo. */
  hc(node: number, ...args: string[]): Promise<Result> {
    return this.command(`${this.dir}/hc`, [String(node), ...args]);
  }

  /** Returns the names of the workloads that a node lists. */
  async names(node: number): Promise<string[]> {
    const workloads: { name: string }[] = JSON.parse((await this.hc(node, "list", "--json")).out);
    return workloads.map(({ name }) => name).sort();
  }

  async command(program: string, args: string[]): Promise<Result> {
    const output = await new Deno.Command("nsenter", {
      args: [`--net=${this.host.netnsPath}`, program, ...args],
      stdin: "null",
      env: { HYPERCORE_DEMO_DIR: this.dir, HYPERCORE_DEMO_ID: this.id },
    }).output();
    const text = (bytes: Uint8Array) => new TextDecoder().decode(bytes);
    return { code: output.code, out: text(output.stdout), err: text(output.stderr) };
  }

  /** Returns everything that the demo could leave behind, by kind. */
  async traces(): Promise<Record<string, string>> {
    const out = async (program: string, ...args: string[]) => (await this.command(program, args)).out.trim();
    const files = `${this.dir} /sys/fs/cgroup/*/hc${this.id}-* /run/netns/hc${this.id}-*`;
    return {
      files: await out("sh", "-c", `ls -d ${files} 2>/dev/null`),
      processes: this.#processes().join("\n"),
      mounts: await out("sh", "-c", `grep -F ${this.dir} /proc/self/mountinfo`),
      loops: await out("sh", "-c", `losetup --list | grep -F ${this.dir}`),
      links: await out("ip", "-br", "link"),
      tables: await out("nft", "list", "tables"),
      forwarding: await out("cat", "/proc/sys/net/ipv4/ip_forward"),
    };
  }

  /** Returns command lines that contain the demo's directory or containerd namespace. */
  #processes(): string[] {
    return [...Deno.readDirSync("/proc")].filter(({ name }) => /^[0-9]+$/.test(name)).flatMap(({ name }) => {
      try {
        const words = Deno.readTextFileSync(`/proc/${name}/cmdline`).replaceAll("\0", " ");
        return words.includes(this.dir) || words.includes(`hc${this.id}-n`) ? [words] : [];
      } catch {
        return []; // the process has ended
      }
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.make("demo-stop");
    await this.host[Symbol.asyncDispose]();
  }
}

Deno.test("make demo, the command line on it, and demo-stop", async (t) => {
  await using demo = await Demo.create();
  const before = await demo.traces();

  await t.step("the demo neither takes over nor removes the files of others", async () => {
    await Deno.mkdir(`${demo.dir}/cache/photos`, { recursive: true });
    assert.match((await demo.make("demo")).err, /cache exists and belongs to no demo/);
    assert.equal((await demo.make("demo-stop")).code, 0);
    for (const path of ["cache/photos", "cache", ""]) await Deno.remove(`${demo.dir}/${path}`);
  });
  await t.step("make demo refuses a network that another interface uses", async () => {
    await demo.command("ip", ["link", "add", "taken", "type", "bridge"]);
    await demo.command("ip", ["link", "set", "taken", "up"]);
    for (const what of [["address", "add", "10.88.77.9/32"], ["route", "add", "10.88.77.128/25"]]) {
      await demo.command("ip", [...what, "dev", "taken"]);
      const { code, err } = await demo.make("demo");
      assert.notEqual(code, 0);
      assert.match(err, /the interface taken uses 10\.88\.77\.0\/24: set HYPERCORE_DEMO_NET/);
      await demo.command("ip", [what[0], "delete", what[2], "dev", "taken"]);
    }
    await demo.command("ip", ["link", "delete", "taken"]);
    assert.deepEqual(await demo.traces(), before);
  });
  await t.step(
    "make demo shows three nodes and the failure of one",
    async () => {
      const { code, out, err } = await demo.make("demo");
      assert.equal(code, 0, out + err);
      assert.equal(out.match(/^Hello from a container that Hypercore runs/gm)?.length, 6, out);
      assert.match(out, /^Hello from a sandbox\.$/m);
      assert.match(out, /it runs elsewhere, under the same id and URL/);
      assert.match(out, /the entry is still there:\nWritten at /);
      const quoted = codeBlocks("README.md").find(({ language }) => language === "text")!.text;
      assert(out.replace(/\d+/g, "N").includes(quoted.replace(/\d+/g, "N")), `the README misquotes:\n${out}`);
      const page = await demo.command("curl", ["-s", "--data-urlencode", "text=I was here", "-L", GUESTBOOK]);
      assert.match(page.out, /<li>I was here.*2 entries/s);
      // A self-extracting build is unpacked into the demo's directory.
      const executable = await Deno.open(join(ROOT, "hypercore"));
      const head = new Uint8Array(2);
      await executable.read(head);
      executable.close();
      if (new TextDecoder().decode(head) === "#!") await Deno.stat(`${demo.dir}/cache`);
    },
  );
  await t.step("make demo can be repeated", async () => {
    const { code, out, err } = await demo.make("demo");
    assert.equal(code, 0, out + err);
    for (const node of [1, 2, 3]) assert.deepEqual(await demo.names(node), ["demo", ...REPLICAS]);
  });
  await t.step("inspect shows the workload, by name, on any node", async () => {
    for (const node of [1, 2, 3]) {
      const workload = JSON.parse((await demo.hc(node, "inspect", "demo", "--json")).out);
      assert.equal(workload.status, "running");
      assert.match(workload.address, /^(192\.168\.127|10\.(4[89]|5\d|6[0-3])\.\d+)\.\d+$/);
    }
  });
  await t.step("exec returns output and exit code from any node", async () => {
    for (const node of [1, 2, 3]) {
      const script = "echo out; echo err >&2; exit 7";
      const echo = await demo.hc(node, "exec", "demo", "/bin/busybox", "sh", "-c", script);
      assert.deepEqual(echo, { code: 7, out: "out\n", err: "err\n" });
      assert.equal((await demo.hc(node, "exec", "demo", "/nonexistent")).code, 127);
      assert.equal((await demo.hc(node, "exec", "demo", "/www")).code, 126);
    }
    assert.equal((await demo.hc(1, "exec", "nobody", "true")).code, 125);
  });
  await t.step("cp writes a file of the workload to this machine", async () => {
    const file = `${demo.dir}/n1/copied`;
    const { code, err } = await demo.hc(2, "cp", "demo:/www/index.html", file);
    assert.equal(code, 0, err);
    assert.match(await Deno.readTextFile(file), /^Hello from a container/);
  });
  await t.step("a missing image is reported in one line and changes nothing", async () => {
    const taken = await demo.hc(1, "spawn", "--image-ref", "nope.invalid/x:1");
    assert.equal(taken.code, 1);
    assert.equal(taken.err.trim().split("\n").length, 1);
    assert.deepEqual(await demo.names(2), ["demo", ...REPLICAS]);
  });
  await t.step("stop removes a workload, and a second stop reports that it is missing", async () => {
    assert.equal((await demo.hc(2, "stop", "demo")).code, 0);
    await until("node 2 has heard of it", async () => {
      return (await demo.names(2)).length === REPLICAS.length;
    });
    assert.equal((await demo.hc(2, "stop", "demo")).code, 1);
  });
  await t.step("make demo-stop leaves nothing behind and is idempotent", async () => {
    // Without their cables, the nodes have no majority, and the database's writes wait.
    for (const node of [1, 2]) {
      await demo.command("ip", ["-n", `hc${demo.id}-${node}`, "link", "set", "lan0", "down"]);
    }
    for (let round = 0; round < 2; round++) {
      const { code, out, err } = await demo.make("demo-stop");
      assert.equal(code, 0, out + err);
      assert.deepEqual(await demo.traces(), before);
    }
  });
});
