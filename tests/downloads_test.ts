import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { dirname } from "node:path";

const ROOT = new URL("../", import.meta.url).pathname;

/** A copy of tools/ in a new folder, in which scripts leave a marker when they run. */
class Checkout implements Disposable {
  readonly dir = Deno.makeTempDirSync({ prefix: "hc-downloads-" });
  /** Text of a script that passes for Deno. */
  readonly marking = `#!/bin/sh\n: >${this.dir}/marker\necho deno ${this.pinned("deno_version")}\n`;

  constructor() {
    for (const name of ["env.sh", "setup.sh", "build.sh", "deno-flags"]) {
      this.write(`tools/${name}`, Deno.readTextFileSync(`${ROOT}tools/${name}`));
    }
    this.write("deno.json", "{}");
  }

  get hasRun(): boolean {
    return existsSync(`${this.dir}/marker`);
  }

  pinned(name: string): string {
    return new RegExp(`^${name}=(.*)$`, "m").exec(Deno.readTextFileSync(`${ROOT}tools/env.sh`))![1];
  }

  write(path: string, text: string): void {
    Deno.mkdirSync(dirname(`${this.dir}/${path}`), { recursive: true });
    Deno.writeTextFileSync(`${this.dir}/${path}`, text, { mode: 0o755 });
  }

  async run(script: string, env: Record<string, string>): Promise<{ code: number; err: string }> {
    const command = new Deno.Command("/bin/bash", {
      args: ["-c", script],
      cwd: this.dir,
      env,
      stdin: "null",
    });
    const { code, stderr } = await command.output();
    return { code, err: new TextDecoder().decode(stderr) };
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.dir, { recursive: true });
  }
}

Deno.test("a download of Deno runs only if it has the pinned checksum", async () => {
  using checkout = new Checkout();
  const { dir } = checkout;
  checkout.write("package/deno", checkout.marking);
  // Stand-ins for the network: npm packs the script, and no current Deno is installed.
  checkout.write("bin/npm", `#!/bin/sh\ntar -czf "$3/deno-1.tgz" -C ${dir} package\n`);
  checkout.write("bin/deno", "#!/bin/sh\n");
  const env = { PATH: `${dir}/bin:/usr/bin:/bin` };
  const refused = await checkout.run("tools/setup.sh build", env);
  assert.match(refused.err, /cannot use the download of Deno: its SHA-256 is \w{64}, not \w{64}/);
  assert.deepEqual([refused.code, checkout.hasRun, existsSync(`${dir}/.tools/bin/deno`)], [1, false, false]);
  const pin = `sed -i "s/deno_sha256=.*/deno_sha256=$(sha256sum <package/deno | cut -c1-64)/" tools/env.sh`;
  const { code, err } = await checkout.run(`${pin} && tools/setup.sh build`, env);
  assert.deepEqual([code, checkout.hasRun], [0, true], err);
});

Deno.test("the build runs no bundler without a checksum", async () => {
  using checkout = new Checkout();
  const arch = Deno.build.arch === "x86_64" ? "x64" : "arm64";
  checkout.write(`cache/${checkout.pinned("esbuild_folder")}/esbuild-linux-${arch}`, checkout.marking);
  checkout.write("main.ts", "");
  const env = {
    DENO_DIR: `${checkout.dir}/cache`,
    PATH: `${dirname(Deno.execPath())}:/usr/bin:/bin`,
    DENORT_BIN: "",
  };
  assert.match(
    (await checkout.run("HYPERCORE_BUILD=pack tools/build.sh", env)).err,
    /cannot use .*esbuild.*: its SHA-256/,
  );
  assert.equal(checkout.hasRun, false);
  // The checked file is the one that Deno runs.
  await checkout.run("deno bundle main.ts", env);
  assert.equal(checkout.hasRun, true);
});

Deno.test("only a compilation asks for Deno's base runtime, and says if it cannot get it", async () => {
  using checkout = new Checkout();
  // Stand-in for a Deno without a network.
  checkout.write("bin/deno", `#!/bin/sh\n[ "$1" != compile ] || : >${checkout.dir}/marker\nexit 1\n`);
  const env = { PATH: `${checkout.dir}/bin:/usr/bin:/bin`, DENORT_BIN: "" };
  await checkout.run("tools/build.sh", env);
  const misnamed = await checkout.run("DENORT_BIN=absent HYPERCORE_BUILD=compile tools/build.sh", env);
  assert.match(misnamed.err, /DENORT_BIN names absent, which is not a file/);
  assert.equal(checkout.hasRun, false);
  const { code, err } = await checkout.run("HYPERCORE_BUILD=compile tools/build.sh", env);
  assert.match(err, /Deno cannot get its base runtime.* set DENORT_BIN .* or run 'make'/);
  assert.deepEqual([code, checkout.hasRun, existsSync(`${checkout.dir}/hypercore`)], [1, true, false]);
});

Deno.test("the build does not change the lock file", () => {
  const bundles = Deno.readTextFileSync(`${ROOT}tools/build.sh`).match(/^ *deno bundle .*/gm)!;
  assert.deepEqual(bundles.filter((line) => !line.includes(" --frozen ")), []);
});

/** Runs the set-up of the demo beside installed packages, with an apt that would remove `conflicting`. Returns the call that installs. */
async function setUpBeside(checkout: Checkout, { installed = "", conflicting = "" }) {
  const { dir } = checkout;
  const programs = {
    "id": "echo 0",
    "dpkg-query": `case " ${installed} " in *" $4 "*) echo installed ;; esac`,
    "dpkg-deb": 'mkdir -p "$3/usr/bin" && : >"$3/usr/bin/busybox"',
    "apt-get": `case "$*" in
      *--simulate*) for name in ${conflicting}; do echo "Remv $name [1]"; done ;;
      *install*) echo "$*" >${dir}/installation ;;
    esac`,
  };
  for (const [name, script] of Object.entries(programs)) {
    checkout.write(`bin/${name}`, `#!/bin/sh\n${script}\n`);
  }
  checkout.write("bin/deno", checkout.marking);
  checkout.write("installation", "");
  const script = `sed -i 's|/usr/sbin|${dir}|' tools/setup.sh && tools/setup.sh demo`;
  const result = await checkout.run(script, { PATH: `${dir}/bin:/usr/bin:/bin` });
  return { ...result, installation: Deno.readTextFileSync(`${dir}/installation`) };
}

Deno.test("the set-up keeps Docker's containerd and the machine's BusyBox", async () => {
  using checkout = new Checkout();
  assert.match((await setUpBeside(checkout, {})).installation, / containerd runc .* busybox-static /);
  const { code, err, installation } = await setUpBeside(checkout, { installed: "containerd.io busybox" });
  assert.equal(code, 0, err);
  assert.match(installation, / --no-remove .* nftables /);
  assert.doesNotMatch(installation, /containerd|runc|busybox/);
  assert.ok(existsSync(`${checkout.dir}/.tools/busybox`));
});

Deno.test("the set-up installs nothing if that would remove a package", async () => {
  using checkout = new Checkout();
  const { code, err, installation } = await setUpBeside(checkout, { conflicting: "moby-runc moby-engine" });
  assert.match(err, /apt would remove moby-runc moby-engine; use a virtual machine/);
  assert.deepEqual([code, installation], [1, ""]);
});

Deno.test("a Mac is told that it needs Linux, and how to get one", async () => {
  using checkout = new Checkout();
  checkout.write("bin/uname", '#!/bin/sh\n[ "$1" = -m ] && echo arm64 || echo Darwin\n');
  const { code, err } = await checkout.run("tools/setup.sh build", {
    PATH: `${checkout.dir}/bin:/usr/bin:/bin`,
  });
  assert.equal(code, 1);
  assert.match(err, /on Linux, and this is Darwin\. Use a server or a virtual machine/);
});

Deno.test("a compiled executable loads no cached code, which Deno would take from a directory of all users", () => {
  const compilations = Deno.readTextFileSync(`${ROOT}tools/build.sh`).match(
    / deno compile .*"\$\{flags\[@\]\}".*/g,
  )!;
  assert.deepEqual(compilations.filter((line) => !line.includes(" --no-code-cache ")), []);
});
