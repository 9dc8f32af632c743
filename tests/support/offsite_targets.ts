import { globSync } from "node:fs";
import { userInfo } from "node:os";
import { runCommand } from "../../runtime/lib/command.ts";
import { freePort } from "./free_port.ts";
import type { TestHost } from "./host.ts";
import { startSshd } from "./sshd.ts";
import { DEADLINE_MS, until } from "./until.ts";

/** A server for offsite backups. Disposal stops it and deletes its files. */
export interface TestTarget extends AsyncDisposable {
  url: string;
  /** Flags of `offsite set` and `recover` with the files of its credentials. */
  flags: string[];
  /** A part of its credentials, which must appear in no output. */
  secret: string;
  /** Directory with its files. */
  dir: string;
  /** Ends the server, so that the target is unreachable. */
  stop(): Promise<void>;
}

export interface TestTargetOptions {
  /** Host on which an SFTP server listens at port 22 of `address`; a free port on loopback by default. */
  on?: { host: TestHost; address: string };
}

type Setup = TestTargetOptions & { dir: string; serve: (program: string, args: string[]) => void };
type Access = Pick<TestTarget, "url" | "flags" | "secret">;

const KINDS: Record<string, (setup: Setup) => Promise<Access>> = { folder, sftp, s3, rest };

/** Starts a target: "folder", "sftp" with OpenSSH, "s3" with Garage, or "rest" with rclone. The programs must be on the PATH. */
export async function startTarget(kind: string, options: TestTargetOptions = {}): Promise<TestTarget> {
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ prefix: "hc-target-" });
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  await Deno.mkdir(`${dir}/backups`);
  const server = stack.use(new AsyncDisposableStack());
  const serve = (program: string, args: string[]) => {
    const streams = { stdin: "null", stdout: "null", stderr: "null" } as const;
    const child = options.on?.host.spawn(program, args, streams) ??
      new Deno.Command(program, { args, ...streams }).spawn();
    server.defer(async () => {
      child.kill("SIGKILL");
      await child.status;
    });
  };
  const access = await KINDS[kind]({ ...options, dir, serve });
  const owned = stack.move();
  const stop = async () => {
    if (kind === "folder") await Deno.rename(`${dir}/backups`, `${dir}/unmounted`);
    await server.disposeAsync();
  };
  return { ...access, dir, stop, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

/** Returns the paths of the files with the data of a restic repository, the largest first. */
export function dataFiles(repository: string): string[] {
  return globSync(`${repository}/data/*/*`).sort((a, b) => Deno.statSync(b).size - Deno.statSync(a).size);
}

function folder({ dir }: Setup): Promise<Access> {
  return Promise.resolve({ url: `${dir}/backups`, flags: [], secret: crypto.randomUUID() });
}

async function sftp({ dir, serve, on }: Setup): Promise<Access> {
  const { username } = userInfo();
  const [address, port] = on === undefined ? ["127.0.0.1", freePort()] : [on.address, 22];
  const settings = [
    `ListenAddress ${address}:${port}`,
    "Subsystem sftp internal-sftp",
    "ForceCommand internal-sftp",
  ];
  await startSshd(dir, { settings, serve });
  const url = on === undefined
    ? `sftp://${username}@${address}:${port}/${dir}/backups`
    : `sftp:${username}@${address}:${dir}/backups`;
  const secret = (await Deno.readTextFile(`${dir}/key`)).split("\n")[4];
  return { url, flags: ["--ssh-key", `${dir}/key`], secret };
}

async function s3({ dir, serve }: Setup): Promise<Access> {
  const [rpc, port] = [freePort(), freePort()];
  const settings = [
    `metadata_dir = "${dir}/metadata"`,
    `data_dir = "${dir}/backups"`,
    "replication_factor = 1",
    `rpc_bind_addr = "127.0.0.1:${rpc}"`,
    `rpc_public_addr = "127.0.0.1:${rpc}"`,
    `rpc_secret = "${crypto.getRandomValues(new Uint8Array(32)).toHex()}"`,
    "[s3_api]",
    's3_region = "garage"',
    `api_bind_addr = "127.0.0.1:${port}"`,
  ];
  await Deno.writeTextFile(`${dir}/garage.toml`, `${settings.join("\n")}\n`);
  const garage = (...args: string[]) => run("garage", "-c", `${dir}/garage.toml`, ...args);
  serve("garage", ["-c", `${dir}/garage.toml`, "server"]);
  const [node] = await until(
    "Garage runs",
    async () => /^[0-9a-f]{16}/m.exec(await garage("status").catch(() => "")),
  );
  await garage("layout", "assign", "-z", "zone", "-c", "1G", node);
  await garage("layout", "apply", "--version", "1");
  await garage("bucket", "create", "backups");
  const [, id, secret] = /Key ID: +(\w+)[^]*Secret key: +(\w+)/.exec(
    await garage("key", "create", "client"),
  )!;
  await garage("bucket", "allow", "--read", "--write", "--key", "client", "backups");
  const lines = `AWS_ACCESS_KEY_ID=${id}\nAWS_SECRET_ACCESS_KEY=${secret}\nAWS_DEFAULT_REGION=garage\n`;
  return { url: `s3:http://127.0.0.1:${port}/backups/cluster`, flags: await credentials(dir, lines), secret };
}

async function rest({ dir, serve }: Setup): Promise<Access> {
  const [address, secret] = [`127.0.0.1:${freePort()}`, `${crypto.randomUUID()}/@$&`];
  serve("rclone", [
    "serve",
    "restic",
    "--addr",
    address,
    "--user",
    "ann",
    "--pass",
    secret,
    `${dir}/backups`,
  ]);
  await until(
    "rclone listens",
    () => fetch(`http://${address}/`).then((answer) => answer.bytes(), () => undefined),
  );
  const lines = `RESTIC_REST_USERNAME=ann\nRESTIC_REST_PASSWORD='${secret}'\n`;
  return {
    url: `rest:http://${address}/cluster`,
    flags: await credentials(dir, lines),
    secret: secret.slice(0, 36),
  };
}

async function credentials(dir: string, lines: string): Promise<string[]> {
  await Deno.writeTextFile(`${dir}/credentials`, lines);
  return ["--credentials", `${dir}/credentials`];
}

async function run(program: string, ...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await runCommand({ program, args, timeoutMs: DEADLINE_MS });
  if (code !== 0) throw new Error(`${program} ended with ${code}: ${stderr}`);
  return stdout;
}
